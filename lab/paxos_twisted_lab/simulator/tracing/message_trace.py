"""Message traces of simulation runs, in the format of `paxosctl watch`."""

from collections.abc import Callable, Sequence
from typing import Any

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.events import Event
from paxos_twisted.observability.event_log import NodeEvent, to_node_event
from paxos_twisted.observability.traces.trace_formatter import TraceFormatter
from paxos_twisted.observability.traces.trace_types import CHANGE, FAULT, READ, TraceLine, Transition
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.devices.scheduler import Scheduler, VirtualClock
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.trace import Trace


class MessageTrace:
    """Producer of trace lines for the messages, decisions, events and faults of all simulated nodes."""

    def __init__(self, spec: ClusterSpec, now_ns: Callable[[], int], emit: Callable[[TraceLine], object]) -> None:
        self._emit = emit
        self._now_ns = now_ns
        # This state is used only to decode and describe commands.
        self._is_ordered = spec.adapter.has_leader
        state = ReplicatedState(spec.workload.make_application(), 1, is_ordered=self._is_ordered)
        self._formatters = {node: TraceFormatter(node, state, now_ns, emit) for node in spec.ids}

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


class Tracer:
    """The destination of a run's raw trace and message trace. Either may be disabled."""

    def __init__(self, spec: ClusterSpec, scheduler: Scheduler, trace: Trace | None = None) -> None:
        self._spec = spec
        self._clock = VirtualClock(scheduler)
        self.on_text: Callable[[str], None] | None = (
            None if trace is None else lambda text: trace.add(scheduler.now_ms, text)
        )
        """Adds a line to the raw trace, or None if that is disabled."""
        self.messages: MessageTrace | None = None
        if trace is not None and trace.on_line is not None:
            self.trace_messages(trace.on_line)

    def trace_messages(self, emit: Callable[[TraceLine], object]) -> None:
        """Send the message trace to `emit` from now on."""
        self.messages = MessageTrace(self._spec, self._clock.now_ns, emit)

    def log(self, text: Callable[[], str]) -> None:
        """Add a line to the raw trace. `text` is called only if tracing is enabled."""
        if self.on_text is not None:
            self.on_text(text())

    def on_fault(self, node: NodeId, description: str, transition: Transition | None = None) -> None:
        """Record a process fault in both the raw trace and the message trace."""
        self.log(lambda: f"node {node} {description}")
        if self.messages is not None:
            self.messages.on_fault(node, description, transition)

    def on_change(self, node: NodeId, description: str, transition: Transition | None = None) -> None:
        """Record a change to a node's disk, clock, users or messages in the message trace."""
        if self.messages is not None:
            self.messages.on_fault(node, description, transition, kind=CHANGE)
