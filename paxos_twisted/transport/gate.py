"""The layer that holds back an inbound connection's input until it has authenticated.

    socket  →  write-through  →  gate  →  TLS, if enabled  →  the port's protocol

The layers above the gate are not even created until the `HandshakeScheduler` lets the connection start. Their deadlines
therefore do not include the time spent waiting.
"""
# mypy: disallow-untyped-calls=False
# twisted.protocols.policies is mostly unannotated.

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from twisted.internet.interfaces import IAddress, IDelayedCall
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure

from paxos_twisted.common.address import group_source
from paxos_twisted.common.limits import HANDSHAKE_TIMEOUT_S
from paxos_twisted.protocol.frames import HEADER_BYTES
from paxos_twisted.protocol.handshake import PeerHello
from paxos_twisted.security.tls_contexts import MEMBER_SERVER_NAME
from paxos_twisted.transport.handshake_scheduler import Handshake, HandshakeScheduler, Lane, Step
from paxos_twisted.transport.tls import HANDSHAKE_RECORD_TYPE

STEP_BYTES: Final = 2048
"""Input that is passed on in one step."""

READ_BYTES: Final = 4096
"""Size of a read before authentication. A connection buffers at most two, so thousands of them can wait."""


class Gate(NamedTuple):
    """The way into one port of a node."""

    scheduler: HandshakeScheduler
    """The node's scheduler."""
    lane: Lane
    """The port's own lane."""
    member_lane: Lane
    """The lane for other nodes. It is the port's own if they have no use for the port."""
    plaintext_lane: Lane
    """The lane for clients without TLS. On the HTTP port, it keeps health checks from waiting for TLS handshakes."""
    on_rejection: Callable[[str, str], None]
    """Called with (reason, detail) for each connection that the gate closes. The reason is "full" or "timeout"."""

    def select_lane(self, first_input: bytes | bytearray) -> Lane:
        """Return the lane for a connection that begins with `first_input`."""
        if claims_membership(first_input):
            return self.member_lane
        return self.lane if first_input.startswith(HANDSHAKE_RECORD_TYPE) else self.plaintext_lane


def claims_membership(first_input: bytes | bytearray) -> bool:
    """Return whether the first bytes of a connection say that it comes from another node.

    The source address would not tell, because clients often run on the members' hosts. The claim is not verified, and
    only selects the lane. An attacker who makes it needs dozens of addresses to fill that lane.
    """
    if first_input.startswith(HANDSHAKE_RECORD_TYPE):
        return MEMBER_SERVER_NAME.encode() in first_input
    # Without TLS, the first frame holds a MessagePack array, whose first element is the message's tag.
    tag_offset = HEADER_BYTES + 1
    is_frame = first_input.startswith(b"\0") and len(first_input) > tag_offset
    return is_frame and first_input[tag_offset] == PeerHello.__struct_config__.tag


class _GatedProtocol(ProtocolWrapper):
    """An inbound connection whose input is processed by the scheduler, until `set_authenticated` is called."""

    factory: Any
    transport: Any
    wrappedProtocol: Any

    def __init__(self, factory: GateFactory, peer: IAddress | None) -> None:
        super().__init__(factory, None)  # type: ignore[arg-type]
        self._peer = peer
        self._gate = factory.gate
        self._scheduler = factory.gate.scheduler
        self._handshake: Handshake | None = Handshake(
            group_source(getattr(peer, "host", "")), self._gate.lane, self._evict
        )
        self._input = bytearray()
        self._silence_timer: IDelayedCall | None = None
        self._is_paused_by_gate = False
        self._is_paused_by_protocol = False
        self._is_closed = False

    # Called by the layers above

    def set_authenticated(self) -> None:
        """Stop holding back input, because the client has presented valid credentials."""
        self._end_handshake()
        self.transport.set_read_size(None)

    def run_before_authentication(self, step: Step) -> None:
        """Queue work that the wrapped protocol has postponed, so that it is scheduled like the input."""
        if self._handshake is None:
            self._scheduler.clock.callLater(0, step)
        else:
            self._scheduler.run_later(self._handshake, step)

    def write(self, data: bytes) -> None:
        if self._handshake is not None and data:
            self._handshake.replied_at = self._scheduler.clock.seconds()
        self.transport.write(data)

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def pauseProducing(self) -> None:
        self._is_paused_by_protocol = True
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        self._is_paused_by_protocol = False
        if not self._is_paused_by_gate:
            self.transport.resumeProducing()

    # Called by the transport

    def makeConnection(self, transport: Any) -> None:
        """Start waiting. The inherited method, which connects the layers above, runs with the first step."""
        assert self._handshake is not None
        self.transport = transport
        transport.set_read_size(READ_BYTES)
        self.factory.registerProtocol(self)
        self._silence_timer = self._scheduler.clock.callLater(HANDSHAKE_TIMEOUT_S, self._on_silence)
        self._scheduler.admit(self._handshake)

    def dataReceived(self, data: bytes) -> None:
        if self._is_closed:
            return
        handshake = self._handshake
        if handshake is None and not self._input:
            self.wrappedProtocol.dataReceived(data)
            return
        self._input += data
        if not self._is_waiting_client_hello:
            self._is_paused_by_gate = True
            self.transport.pauseProducing()
        if handshake is None:  # The step that passes on the earlier input is about to run.
            return
        self._scheduler.run_later(handshake, self._pass_on_input)
        if handshake.started_at is None:
            self._cancel_silence_timer()
            self._scheduler.change_lane(handshake, self._gate.select_lane(self._input))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._stop()
        if self.wrappedProtocol is None:
            self.factory.unregisterProtocol(self)
        else:
            super().connectionLost(reason)

    # Input

    @property
    def _is_waiting_client_hello(self) -> bool:
        """Whether to keep reading, in order to notice a client that gives up before its handshake has cost anything.

        Any other input must be processed before the end of the stream is seen, since a client may send a complete
        request and then close its side.
        """
        is_tls = self._input.startswith(HANDSHAKE_RECORD_TYPE)
        return self.wrappedProtocol is None and is_tls and len(self._input) < READ_BYTES

    def _pass_on_input(self) -> bool:
        if not self._input:
            return False
        size = len(self._input) if self._handshake is None else STEP_BYTES
        data = bytes(self._input[:size])
        del self._input[:size]
        try:
            if self.wrappedProtocol is None:
                self.wrappedProtocol = self.factory.wrappedFactory.buildProtocol(self._peer)
                super().makeConnection(self.transport)
            self.wrappedProtocol.dataReceived(data)
        except Exception:  # Twisted closes a connection only for errors in its own callbacks.
            self.abortConnection()
            raise
        if self._is_paused_by_gate and not self._input:
            self._is_paused_by_gate = False
            if not self._is_paused_by_protocol:
                self.transport.resumeProducing()
        return bool(self._input)

    # Closing

    def abortConnection(self) -> None:
        self._stop()
        self.transport.abortConnection()

    def _evict(self) -> None:
        state = "waiting" if self.wrappedProtocol is None else "stalled"
        self._reject("full", f"evicted while {state}: too many connections have not authenticated")

    def _on_silence(self) -> None:
        self._reject("timeout", f"no data within {HANDSHAKE_TIMEOUT_S:g} s")

    def _reject(self, reason: str, detail: str) -> None:
        address = f"{getattr(self._peer, 'host', '?')}:{getattr(self._peer, 'port', '?')}"
        self._gate.on_rejection(reason, f"{address}: {detail}")
        self.abortConnection()

    def _stop(self) -> None:
        self._is_closed = True
        self._input.clear()
        self._cancel_silence_timer()
        self._end_handshake()

    def _end_handshake(self) -> None:
        handshake, self._handshake = self._handshake, None
        if handshake is not None:
            self._scheduler.end(handshake)

    def _cancel_silence_timer(self) -> None:
        timer, self._silence_timer = self._silence_timer, None
        if timer is not None and timer.active():
            timer.cancel()


class GateFactory(WrappingFactory[Any]):
    """Server factory that subjects another factory's connections to the node's `HandshakeScheduler`.

    The wrapped protocol must call `set_authenticated` on its transport when a client has presented valid credentials.
    """

    noisy = False

    def __init__(self, factory: Any, gate: Gate) -> None:
        super().__init__(factory)
        self.gate = gate

    def buildProtocol(self, addr: IAddress | None) -> _GatedProtocol:
        return _GatedProtocol(self, addr)

    def stopFactory(self) -> None:
        """Close the waiting connections when the port stops listening. The layers above do not know of them."""
        for connection in list(self.protocols):
            if connection.wrappedProtocol is None:
                connection.abortConnection()
