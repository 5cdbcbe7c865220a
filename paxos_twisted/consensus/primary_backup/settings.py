"""Settings of the primary-backup engine."""

from paxos_twisted.consensus.settings import Settings as ViewSettings

SAFE = "safe"
"""The mode in which a majority decides each view with Multi-Paxos."""

NO_PARTITIONS = "no-partitions"
"""The textbook mode, which assumes that an unresponsive node has crashed.

The first backup takes over without a vote. A single live node is enough, but a partition causes a split brain.
"""


class Settings(ViewSettings, frozen=True, kw_only=True):
    """Primary-backup settings. Only `mode` must be the same on all nodes.

    Among the inherited settings, `phase2_ms` is the retransmission timeout for updates, and `disk_slow_ms` limits how
    long a slow member may delay commits. `policy` is ignored, because the view log always uses sticky elections.
    """

    mode: str = SAFE
    """Either `SAFE` or `NO_PARTITIONS`."""
