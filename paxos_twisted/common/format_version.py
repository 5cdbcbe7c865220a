"""The format of a cluster: of its logs, snapshots and messages, and of what `apply` does.

A new version of the program may bring a new format. It goes on in the one that it finds, so one can still go back to
the version before. `paxosctl members upgrade` lets the cluster go on in the new one, as soon as all members know it.
That begins a new epoch [docs/engines.md, "How members change"], so within a log the format never changes.

To change something: raise NEWEST, ask for the format wherever old and new differ (`Application.format`,
`storage.seal.Seal.about`, `net.greeting.LocalNode`), and keep the old way for as long as OLDEST says.
Of a data directory only the records of the log may be sealed in a new way: its other rows outlast the upgrade, and so
does the last snapshot, until the next one is taken. The state stays in memory: `derive` must not ask for the format.
`paxos_twisted_lab.next_version` pretends to be such a version.
"""

from typing import Final

from paxos_twisted import __version__

OLDEST: Final = 3
"""The oldest one that is still read."""

USERS: Final = 4
"""Brought users and their rights, see `paxos_twisted.statemachine.users`. That of 0.2.0, the first release."""

NEWEST: Final = 4


def problem_of(number: int) -> str:
    """Why this program cannot use what has format `number`, as the end of a sentence; empty: it can."""
    if number > NEWEST:
        return (
            f"has format {number}, which version {__version__} does not know: use the newer version that has written "
            "it, or a later one"
        )
    if number < OLDEST:
        return (
            f"has format {number}, which version {__version__} does not know any more: start the version that has "
            "written it, and upgrade one version after the other"
        )
    return ""
