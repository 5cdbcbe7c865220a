"""Recording of a node's protocol state while a web UI is polling it."""

import time
from collections import deque
from typing import Any, Final

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.observability.recording.protocol_state import ProtocolSampler, ProtocolState
from paxos_twisted.server.peers.manager import PeerManager

SAMPLES_PER_POLL: Final = 20
"""The number of sends after each poll that trigger a sample. After that, only a new round or leader does."""

ROWS_MAX: Final = 200
"""The maximum number of states to buffer between polls. The oldest are dropped first."""

IDLE_TIMEOUT_NS: Final = 5_000_000_000
"""Time without a poll after which recording stops."""


class StateRecorder:
    """Samples an engine when it sends messages. No hook is installed until the first poll."""

    def __init__(self, engine: Engine, links: PeerManager) -> None:
        self._engine = engine
        self._links = links
        self._sampler = ProtocolSampler()
        self._rows: deque[tuple[int, ProtocolState]] = deque(maxlen=ROWS_MAX)
        self._polled_ns: int | None = None
        self._samples_left = 0
        self._leadership: tuple[int, NodeId] | None = None

    def poll(self, now_ns: int) -> list[tuple[int, ProtocolState]]:
        """Return (monotonic time, state) for the changes since the last poll and for the current state."""
        rows = [*self._rows, *((now_ns, state) for state in self._sampler.sample(self._engine, force=True))]
        self._rows.clear()
        if self._polled_ns is None:
            self._links.send_hooks.append(self._on_send)
        self._polled_ns = now_ns
        self._samples_left = SAMPLES_PER_POLL
        return rows

    def stop_if_idle(self, now_ns: int) -> None:
        """Remove the hook if polling has ended."""
        if self._polled_ns is not None and now_ns - self._polled_ns > IDLE_TIMEOUT_NS:
            self._polled_ns = None
            self._links.send_hooks.remove(self._on_send)

    def _on_send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        leadership = self._engine.round, self._engine.leader
        if self._samples_left > 0 or leadership != self._leadership:
            self._samples_left -= 1
            self._leadership = leadership
            self._rows.extend((time.monotonic_ns(), state) for state in self._sampler.sample(self._engine))
