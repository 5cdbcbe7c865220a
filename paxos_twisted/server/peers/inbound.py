"""Decoding, validation and delivery of the messages on inbound peer connections."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, get_args

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.server.net.connection_limits import RejectionLog
from paxos_twisted.server.net.framing import FrameConnection
from paxos_twisted.server.peers.faults import FaultLayer


class PeerInbox:
    """The path from the frames of all peers to the receiver of their messages.

    Args:
        node: This node's ID.
        peers: The IDs of the other nodes.
        message_type: The union of all peer messages, which are tagged msgspec structs.
        receive: Called with (sender, message) for each message. It must not raise.
    """

    def __init__(
        self, node: NodeId, peers: Iterable[NodeId], message_type: Any, receive: Callable[[NodeId, Any], None]
    ) -> None:
        self.message_types: tuple[type[Any], ...] = get_args(message_type) or (message_type,)
        self.received = {peer: dict.fromkeys(self.message_types, 0) for peer in peers}
        """Number of messages received, by peer and type."""
        self.faults: FaultLayer | None = None
        self.hooks: list[Callable[[NodeId, Any], None]] = []
        """Callbacks that observe (sender, message) before delivery. They must not raise."""
        self._node = node
        self._receive = receive
        self._decode = msgspec.msgpack.Decoder(message_type).decode
        self._types_with_sender = frozenset(cls for cls in self.message_types if "sender" in cls.__struct_fields__)
        self._is_closed = False

    def close(self) -> None:
        """Discard all further messages."""
        self._is_closed = True

    def deliver(self, sender: NodeId, frames: Iterator[bytes]) -> str:
        """Deliver messages up to the first protocol error, and return its description or an empty string."""
        received = self.received[sender]
        for payload in frames:
            try:
                message = self._decode(payload)
            except Exception as error:  # Any decoding error is a protocol error.
                return f"node {sender} sent an invalid message: {error}"
            message_type = type(message)
            if message_type in self._types_with_sender and message.sender != sender:
                return f"node {sender} sent a {message_type.__name__} that claims to be from node {message.sender}"
            received[message_type] += 1
            if self._is_closed or (self.faults is not None and self.faults.drops_inbound(sender, self._node, message)):
                continue
            for hook in self.hooks:
                hook(sender, message)
            self._receive(sender, message)
        return ""


class PeerStream:
    """Frame handler for an inbound peer connection."""

    def __init__(self, connection: FrameConnection, node: NodeId, inbox: PeerInbox, rejections: RejectionLog) -> None:
        self.connection = connection
        self._node = node
        self._inbox = inbox
        self._rejections = rejections

    def on_connection_made(self) -> None:
        """Do nothing, because this handler is installed on an established connection."""

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Deliver messages, and close the connection after an invalid one."""
        if error := self._inbox.deliver(self._node, frames):
            self._fail(error)

    def on_framing_error(self, detail: str) -> None:
        """Close the connection after malformed input."""
        self._fail(f"framing error from node {self._node}: {detail}")

    def on_blocked(self, is_blocked: bool) -> None:
        """Ignore backpressure, because only the handshake reply is sent on this connection."""

    def on_connection_lost(self) -> None:
        """Do nothing, because the outbound link reports peer failures."""

    def _fail(self, detail: str) -> None:
        self._rejections.record("peer", "frame", detail)
        self.connection.abort()
