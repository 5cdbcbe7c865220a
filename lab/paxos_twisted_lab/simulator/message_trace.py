"""A simulated run in the sentences in which `paxosctl watch` tells a live one."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.events import Event
from paxos_twisted.observability.event_log import Happening, happening_of
from paxos_twisted.observability.trace_formatter import Narrator
from paxos_twisted.observability.trace_types import FAULT, READ, Line
from paxos_twisted.statemachine.replicated_state import ReplicatedState

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster


class Story:
    """Tells what all nodes say, decide and go through, and what is done to them."""

    def __init__(self, cluster: "Cluster", tell: Callable[[Line], object]) -> None:
        self._tell = tell

        def now_ns() -> int:
            return cluster.scheduler.now_ms * 1_000_000

        self._now_ns = now_ns
        # No node's own state: it only knows how commands are read.
        self._is_ordered = cluster.subject.has_leader
        state = ReplicatedState(cluster.workload.application(), 1, is_ordered=self._is_ordered)
        self._narrators = {node: Narrator(node, state, now_ns, tell) for node in cluster.ids}

    def sent(self, node: NodeId, receivers: tuple[NodeId, ...], message: Any) -> None:
        """A message leaves."""
        self._narrators[node].sent(receivers, message)

    def applied(self, node: NodeId, slot: Slot, commands: Sequence[Any]) -> None:
        """Commands were decided, and are applied."""
        if self._is_ordered:
            self._narrators[node].applied(slot, commands)

    def happened(self, node: NodeId, event: Event) -> None:
        """An engine tells something."""
        happening = happening_of(event)
        if happening is not None:
            self._narrators[node].happened(happening)

    def linked(self, node: NodeId, peer: NodeId, state: str) -> None:
        """The stream to a peer has changed."""
        self._narrators[node].happened(Happening(0, f"link_{state}", peer))

    def struck(self, node: NodeId, what: str, kind: str = FAULT) -> None:
        """Something is done to a node."""
        self._tell(Line(self._now_ns(), node, kind, what))

    def read(self, node: NodeId, slot: Slot, *names: str) -> None:
        """A read is answered. `names`: what a violation would call it."""
        self._tell(Line(self._now_ns(), node, READ, f"answers a read with its state after slot {slot}", clients=names))
