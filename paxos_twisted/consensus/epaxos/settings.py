"""Settings of the EPaxos engine."""

from paxos_twisted.consensus.settings import ElectionMode
from paxos_twisted.consensus.settings import Settings as CommonSettings


class Settings(CommonSettings, frozen=True, kw_only=True):
    """EPaxos settings, which may differ between nodes.

    The inherited failure detector settings determine when a peer's instances are recovered. `catch_up_ms` is the delay
    before fetching an instance that a peer has executed. With `thrifty`, PreAccept and Accept go only to a quorum until
    a timeout occurs. `alpha` and `phase1_ms` are unused, because there is no leader. `phase2_ms` only affects when
    proposals count as stalled.
    """

    policy: ElectionMode = ElectionMode.LEADERLESS
    """A label for display only, since there is no leader election."""
    uses_ring_order: bool = False
    """Whether thrifty quorums consist of the next replicas by ID, as in the course lab, instead of the nearest ones."""
    uses_paper_attributes: bool = False
    """Whether `deps` and `seq` follow the paper until garbage collection of the conflict index starts."""
    retransmit_timeout_ms: int = 250
    """Base timeout after which a PreAccept or Accept is retransmitted to all peers."""
    recovery_timeout_ms: int = 1000
    """Age at which an unsuspected peer's uncommitted instance is fetched. It is recovered at twice this age."""
    execution_stall_timeout_ms: int = 1000
    """Time for which execution may be blocked before interfering proposals are throttled."""
