"""Message traces of simulation runs, in the format of `paxosctl watch`."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.events import Event
from paxos_twisted.observability.event_log import NodeEvent, to_node_event
from paxos_twisted.observability.trace_formatter import TraceFormatter
from paxos_twisted.observability.trace_types import FAULT, READ, TraceLine, Transition
from paxos_twisted.statemachine.replicated_state import ReplicatedState

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import SimCluster


class MessageTrace:
    """Producer of trace lines for the messages, decisions, events and faults of all simulated nodes."""

    def __init__(self, cluster: "SimCluster", emit: Callable[[TraceLine], object]) -> None:
        self._emit = emit

        def now_ns() -> int:
            return cluster.scheduler.now_ms * 1_000_000

        self._now_ns = now_ns
        # This state is used only to decode and describe commands.
        self._is_ordered = cluster.adapter.has_leader
        state = ReplicatedState(cluster.workload.make_application(), 1, is_ordered=self._is_ordered)
        self._formatters = {node: TraceFormatter(node, state, now_ns, emit) for node in cluster.ids}

    def on_send(self, node: NodeId, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Trace an outgoing message."""
        self._formatters[node].on_send(receivers, message)

    def on_applied(self, node: NodeId, slot: Slot, commands: Sequence[Any]) -> None:
        """Trace applied commands, if the engine has a totally ordered log."""
        if self._is_ordered:
            self._formatters[node].on_applied(slot, commands)

    def on_event(self, node: NodeId, event: Event) -> None:
        """Trace an engine event."""
        node_event = to_node_event(event)
        if node_event is not None:
            self._formatters[node].on_event(node_event)

    def on_link(self, node: NodeId, peer: NodeId, state: str) -> None:
        """Trace a link state change."""
        self._formatters[node].on_event(NodeEvent(0, f"link_{state}", peer))

    def on_fault(
        self, node: NodeId, description: str, transition: Transition | None = None, *, kind: str = FAULT, peer: int = -1
    ) -> None:
        """Trace a fault or an operator action."""
        self._emit(TraceLine(self._now_ns(), node, kind, description, peer=peer, transition=transition))

    def on_read(self, node: NodeId, slot: Slot, *names: str) -> None:
        """Trace a served read. `names` are the labels by which a violation can refer to it."""
        self._emit(TraceLine(self._now_ns(), node, READ, f"serves a read from its state at slot {slot}", clients=names))
