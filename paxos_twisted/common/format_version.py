"""The cluster format version, which covers logs, snapshots, peer messages and the behavior of `apply`.

A release that introduces a format keeps using the cluster's current one, so it can still be rolled back. Once all
members support the new format, `paxosctl upgrade finalize` switches to it. This starts a new epoch, so the format never
changes within a log.

To introduce a format, increment `LATEST_FORMAT`, branch on the version wherever behavior differs (it is available from
`StateMachine.format`, the `StoreHeader` and `LocalNode`), and keep the old behavior until `OLDEST_FORMAT` passes it.
Two restrictions apply:

- In a data directory, only log records may change their encoding. The other rows survive the upgrade, as does the
  latest snapshot until it is replaced.
- The state stays in memory across the upgrade, so `rebuild_indexes` must not depend on the format.

`paxos_twisted_lab.local.next_version` simulates such a release for tests.
"""

from typing import Final

from paxos_twisted import __version__

OLDEST_FORMAT: Final = 8
"""Oldest format that nodes can run. Older data directories and archives are refused and left unchanged."""

CONVERTIBLE_FORMATS: Final = (6, 7)
"""The older formats whose backups `paxos_twisted.cli.migration` converts. Their rows have the same encoding."""

LATEST_FORMAT: Final = 10
"""Format of newly created clusters. `paxos_twisted.statemachine.rules` lists how it differs from earlier ones."""


def describe_incompatibility(format_version: int) -> str:
    """Return the end of an error message if a format is unsupported, or "" if it is supported."""
    if format_version > LATEST_FORMAT:
        return (
            f"has format {format_version}, which is too new for version {__version__}; use the version that wrote "
            "it or a later one"
        )
    if format_version < OLDEST_FORMAT:
        return (
            f"has format {format_version}, which version {__version__} no longer supports. Migrate with a backup: take "
            "it with the old version, and restore it with this one. See `paxosctl guide operations migrate-from-040`"
        )
    return ""
