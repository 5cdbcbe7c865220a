"""Settings of the primary-backup engine."""

from msgspec.structs import force_setattr

from paxos_twisted.common.types import Label
from paxos_twisted.consensus.settings import Settings as ViewSettings


class Mode(Label):
    """The way in which views are decided."""

    SAFE = "safe"
    """A majority decides each view with Multi-Paxos."""
    NO_PARTITIONS = "no-partitions"
    """The textbook mode, which assumes that an unresponsive node has crashed, and survives only crashes.

    The first backup takes over without a vote. A single live node is enough, but a partition causes a split brain.
    """


class Settings(ViewSettings, frozen=True, kw_only=True):
    """Primary-backup settings. Only `mode` must be the same on all nodes.

    Among the inherited settings, `phase2_ms` is the retransmission timeout for updates. `policy` is ignored, because
    the view log always uses sticky elections.

    Raises:
        ValueError: `mode` is neither a `Mode` nor the value of one.
    """

    mode: Mode = Mode.SAFE

    def __post_init__(self) -> None:
        super().__post_init__()
        force_setattr(self, "mode", Mode(self.mode))
