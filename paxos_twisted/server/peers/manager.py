"""Peer networking, with one outbound and one inbound connection per peer.

Messages flow only from the dialing side. This keeps them in FIFO order, and the handshake identifies their sender.

Each epoch has its own `PeerManager` and its own connections. The handshake rejects peers in any other epoch, so a
message never crosses an epoch boundary.
"""

import random
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final, get_args

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import DIAL_TIMEOUT_S, LIMITS, PEER_SILENCE_S, REDIAL_MAX_S
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.consensus.node_metadata import LISTENING
from paxos_twisted.protocol.handshake import PeerHello, PeerWelcome, Rejected
from paxos_twisted.server.connections import Connections
from paxos_twisted.server.framing import FrameConnection, notice_silence
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.server.peers.delay_queue import HeldMessages
from paxos_twisted.server.peers.faults import FaultLayer
from paxos_twisted.server.peers.link import PeerLink
from paxos_twisted.transport.transport import Sockets

LISTEN_S: Final = DIAL_TIMEOUT_S + REDIAL_MAX_S
"""Time within which any existing member that expects this node will have dialed it."""

_log = Logger()


class PeerLinks:
    """The connections to and from all peers. Implements the driver's `Network` interface.

    Args:
        local_node: The properties to announce and check in handshakes.
        addresses: The address of every other node.
        message_type: The union of all peer messages, which are tagged msgspec structs.
        sockets: The factory for outbound connections.
        connections: The node's connection registry.
        receive: Called with (sender, message) for each incoming message. It must not raise.
        on_link: Called with (peer, state) when an outbound link changes state. It must not raise.
        rng: The source of backoff jitter.
    """

    def __init__(
        self,
        *,
        local: LocalNode,
        addresses: Mapping[NodeId, Address],
        message_type: Any,
        sockets: Sockets,
        connections: Connections,
        receive: Callable[[NodeId, Any], None],
        on_link: Callable[[NodeId, LinkState], None],
        rng: random.Random,
    ) -> None:
        self.local = local
        self.on_newer_epoch: Callable[[], None] = lambda: None
        self._epoch_heard = local.epoch
        self._stranger = NO_NODE, 0.0  # (node, expiry) for a non-member that dialed from a later epoch.
        self._listened_s = connections.clock.seconds() + LISTEN_S
        self._is_stopped = False
        self.kinds: tuple[type[Any], ...] = get_args(message_type) or (message_type,)
        new_link = partial(
            PeerLink, local=local, sockets=sockets, connections=connections, rng=rng, on_link=on_link, kinds=self.kinds
        )
        self.links = {peer: new_link(peer=peer, address=address) for peer, address in sorted(addresses.items())}
        self.streams: dict[NodeId, PeerStream] = {}
        """The inbound connections, by peer."""
        self.received: dict[NodeId, dict[type[Any], int]] = {peer: dict.fromkeys(self.kinds, 0) for peer in self.links}
        self.faults: FaultLayer | None = None
        """The active fault layer, if any. Use `set_faults` to change it."""
        self.on_send: list[Callable[[tuple[NodeId, ...], Any], None]] = []
        """Callbacks that receive (receivers, message) for each outgoing message. They must not raise."""
        self.receive = receive
        self.decode = msgspec.msgpack.Decoder(message_type).decode
        self.have_sender = frozenset(kind for kind in self.kinds if "sender" in kind.__struct_fields__)
        self.connections = connections
        self._bytes_of_past_streams = dict.fromkeys(self.links, 0)
        self._refusals: dict[NodeId, str] = {}
        self._encode = msgspec.msgpack.Encoder().encode
        self._injected = 0  # Messages dropped by previous fault layers.
        self._held: HeldMessages[tuple[PeerLink, bytes, type[Any]]] = HeldMessages(
            connections.clock, lambda item: item[0].send(item[1], item[2])
        )

    # Sending

    def start(self) -> None:
        """Dial all peers."""
        for link in self.links.values():
            link.start()

    def stop(self) -> None:
        """Stop dialing and delivering messages, and close all connections after flushing pending writes."""
        self._is_stopped = True
        self.receive = lambda sender, message: None  # The receiver may be about to switch epochs.
        self._held.clear()
        for link in self.links.values():
            link.stop()
        for stream in list(self.streams.values()):
            stream.connection.finish()

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Encode a message once and queue it for each receiver. Delivery is best effort."""
        payload = self._encode(message)
        kind = type(message)
        for tell in self.on_send:
            tell(receivers, message)
        # The limits should rule this out; a lost message is better than a crash.
        if len(payload) > LIMITS.frame_bytes:
            _log.error("a {kind} of {size} bytes is not sent", kind=kind.__name__, size=len(payload))
            return
        if self.faults is not None:
            self._send_with_faults(self.faults, receivers, message, payload)
            return
        for node in receivers:
            self.links[node].send(payload, kind)

    def set_faults(self, faults: FaultLayer | None) -> None:
        """Install or remove the fault layer, and immediately send the messages that the previous one delayed."""
        if self.faults is not None:
            self._injected += self.faults.dropped
        self.faults = faults
        self._held.release_all()

    def dropped(self) -> dict[str, int]:
        """Return the number of dropped messages by reason."""
        total = {"injected": self._injected + (self.faults.dropped if self.faults else 0)}
        for link in self.links.values():
            for reason, count in link.dropped.items():
                total[reason] = total.get(reason, 0) + count
        return total

    def now_ms(self) -> int:
        """Return the current time on the clock that a `FaultLayer` must be created with."""
        return self._held.now_ms()

    def _send_with_faults(
        self, faults: FaultLayer, receivers: tuple[NodeId, ...], message: Any, payload: bytes
    ) -> None:
        kind = type(message)
        self._held.release_due()
        now_ms = self._held.now_ms()
        for node in receivers:
            link = self.links[node]
            for delay_ms in faults.plan(self.local.node, node, message, now_ms):
                if not delay_ms:
                    link.send(payload, kind)
                elif not self._held.hold(now_ms + delay_ms, (link, payload, kind)):
                    link.dropped["overflow"] += 1

    # Receiving

    def welcome(self, connection: FrameConnection, hello: PeerHello) -> "PeerStream | None":
        """Complete a peer's handshake and return its stream, or reject the connection and return None."""
        node = hello.sender
        rejected = self.local.check_peer(hello, connection.who)
        if self._is_stopped:
            connection.abort()
            return None
        if rejected is not None:
            self._reject(connection, node, rejected)
            if rejected.reason == "epoch":
                self._hear_of(hello.epoch)
                (known, until_s), now_s = self._stranger, self.connections.clock.seconds()
                if node not in self.links and hello.epoch > self.local.epoch and (node == known or now_s >= until_s):
                    self._stranger = node, now_s + 3 * REDIAL_MAX_S
            return None
        self._refusals.pop(node, None)
        old = self.streams.get(node)
        if old is not None:
            # The peer has abandoned its old connection, even if it still looks open here. Data left on it would arrive
            # after newer messages.
            old.connection.abort()
            old.on_lost()
        connection.reader.bytes_max = LIMITS.frame_bytes
        notice_silence(connection, PEER_SILENCE_S)
        connection.send(self._encode(PeerWelcome(self.local.format, self.local.node)))
        stream = PeerStream(self, connection, node)
        self.streams[node] = stream
        # Replies travel on the outbound link, which may be backing off for up to a second after the peer's crash.
        # Redial now so that replies, such as those to pre-votes, are not dropped.
        self.links[node].hurry()
        return stream

    def _hear_of(self, epoch: int) -> None:
        if epoch > self._epoch_heard:
            self._epoch_heard = epoch
            self.on_newer_epoch()

    def forget(self, stream: "PeerStream") -> None:
        """Unregister a closed inbound connection."""
        if self.streams.get(stream.node) is stream:
            del self.streams[stream.node]
            self._bytes_of_past_streams[stream.node] += stream.connection.bytes_in

    def bytes_received(self, node: NodeId) -> int:
        """Return the total bytes received from a peer on inbound connections."""
        stream = self.streams.get(node)
        return self._bytes_of_past_streams[node] + (stream.connection.bytes_in if stream else 0)

    @property
    def is_in_other_epoch(self) -> bool:
        """Whether a peer rejected this node because their epochs or forced recovery IDs differ."""
        return any(link.reason in ("epoch", "rescue") for link in self.links.values())

    def rival(self, *, began_empty: bool) -> str:
        """Describe a running cluster that should serve clients instead of this one, or return an empty string.

        Args:
            bootstrapped_empty: Whether this cluster was bootstrapped without a backup. If so, its nodes may be members
                of an older cluster that lost their disks.
        """
        for node, link in self.links.items():
            if link.reason == "rescue":
                return f"node {node} says: {link.rejection}"
        if not began_empty or self.local.epoch:
            return ""
        if self.is_in_other_epoch or 2 * sum(link.is_up for link in self.links.values()) < len(self.links):
            return ""  # This node has only missed a membership change.
        return self._word_on_stranger()

    def obstacle(self) -> str:
        """Return the reason a new cluster cannot bootstrap yet, or an empty string.

        A stale configuration may omit members of an existing cluster, so the node first waits for them to dial.
        """
        return self._word_on_stranger() or (LISTENING if self.connections.clock.seconds() < self._listened_s else "")

    def _word_on_stranger(self) -> str:
        node, until_s = self._stranger
        if self.connections.clock.seconds() >= until_s:
            return ""
        return (
            f"node {node} has data of this cluster that this node lacks. If this node's disk is new, empty it, start "
            "the node with the newest file, and type: paxosctl members set. If a majority of the disks is lost, type: "
            f"paxosctl rescue {node}. To begin without that data, stop node {node}"
        )

    def rejections(self) -> list[str]:
        """Return a description of each current handshake rejection, outbound ones first."""
        out = [f"no link to node {node}: {link.rejection}" for node, link in self.links.items() if link.rejection]
        return out + [f"node {node} is rejected: {text}" for node, text in sorted(self._refusals.items())]

    def _reject(self, connection: FrameConnection, node: NodeId, rejected: Rejected) -> None:
        connection.finish(self._encode(rejected))
        if node not in self.links:  # Track only members, to bound memory.
            self.connections.count("peer", rejected.reason, f"{connection.address}: {rejected.text}")
            return
        key = ("peer", rejected.reason)
        self.connections.rejected[key] = self.connections.rejected.get(key, 0) + 1
        if self._refusals.get(node) != rejected.text:
            self._refusals[node] = rejected.text
            # Members enter an epoch at different times. The dialing node logs an error if the mismatch persists.
            emit = _log.info if rejected.reason == "epoch" else _log.error
            emit("rejected node {node} at {at}: {text}", node=node, at=connection.address, text=rejected.text)


class PeerStream:
    """Frame handler for an inbound peer connection."""

    def __init__(self, links: PeerLinks, connection: FrameConnection, node: NodeId) -> None:
        self.connection = connection
        self.node = node
        self._links = links

    def on_made(self) -> None:
        """Do nothing, because this handler is installed on an established connection."""

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Decode, validate and deliver messages."""
        links, node = self._links, self.node
        decode, receive, have_sender = links.decode, links.receive, links.have_sender
        received = links.received[node]
        for payload in frames:
            try:
                message = decode(payload)
            except Exception as error:  # Any decoding error is a protocol error.
                self._fail(f"node {node} sent a frame that is no message: {error}")
                return
            kind = type(message)
            if kind in have_sender and message.sender != node:
                self._fail(f"node {node} sent a {kind.__name__} in the name of node {message.sender}")
                return
            received[kind] += 1
            if links.faults is not None and links.faults.cuts(node, links.local.node, message):
                continue
            receive(node, message)

    def on_bad_stream(self, text: str) -> None:
        """Close the connection after malformed input."""
        self._fail(f"node {self.node} sent {text}")

    def on_blocked(self, is_blocked: bool) -> None:
        """Ignore backpressure, because only the handshake reply is sent on this connection."""

    def on_lost(self) -> None:
        """Unregister the stream. Peer failures are reported by the outbound link."""
        self._links.forget(self)

    def _fail(self, text: str) -> None:
        self._links.connections.count("peer", "frame", text)
        self.connection.abort()
