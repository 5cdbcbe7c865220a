"""The peer links: to every other node a stream that we dial, and from every other node the stream that it dialled.

Data flows only from the one who dialled: messages of one node to another never overtake each other, and who sent a
message is known from the handshake. `PeerLinks` is the `Network` of the driver.

Each epoch has its own `PeerLinks` and its own connections. The handshake rejects peers in any other epoch, so a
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
"""Whoever misses this node has dialled it by then."""

_log = Logger()


class PeerLinks:
    """Sends messages to peers and hands over theirs.

    Args:
        addresses: of every other node.
        message_type: the union of all messages between nodes (msgspec structs with tags).
        receive: takes (sender, message). Must not raise.
        on_link: takes what a dialled stream went through. Must not raise.
        rng: for the jitter of redials.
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
        self._stranger = NO_NODE, 0.0  # who is no member and has greeted from a later epoch; until when that counts
        self._listened_s = connections.clock.seconds() + LISTEN_S
        self._is_stopped = False
        self.kinds: tuple[type[Any], ...] = get_args(message_type) or (message_type,)
        """The message types."""
        new_link = partial(
            PeerLink, local=local, sockets=sockets, connections=connections, rng=rng, on_link=on_link, kinds=self.kinds
        )
        self.links = {peer: new_link(peer=peer, address=address) for peer, address in sorted(addresses.items())}
        self.streams: dict[NodeId, PeerStream] = {}
        """The streams that peers have dialled."""
        self.received: dict[NodeId, dict[type[Any], int]] = {peer: dict.fromkeys(self.kinds, 0) for peer in self.links}
        self.faults: FaultLayer | None = None
        """None, normally. Set it with `set_faults`."""
        self.on_send: list[Callable[[tuple[NodeId, ...], Any], None]] = []
        """Are told (receivers, message) of each message that leaves. Must not raise."""
        self.receive = receive
        self.decode = msgspec.msgpack.Decoder(message_type).decode
        self.have_sender = frozenset(kind for kind in self.kinds if "sender" in kind.__struct_fields__)
        self.connections = connections
        self._bytes_of_past_streams = dict.fromkeys(self.links, 0)
        self._refusals: dict[NodeId, str] = {}
        self._encode = msgspec.msgpack.Encoder().encode
        self._injected = 0  # messages dropped by fault layers that have been taken out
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
        self.receive = lambda sender, message: None  # whoever took them may be in the next epoch soon
        self._held.clear()
        for link in self.links.values():
            link.stop()
        for stream in list(self.streams.values()):
            stream.connection.finish()

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Send a message at the end of this turn, encoded once. It may be lost; it never arrives changed."""
        payload = self._encode(message)
        kind = type(message)
        for tell in self.on_send:
            tell(receivers, message)
        if len(payload) > LIMITS.frame_bytes:  # the limits are such that this cannot be; better lost than a dead node
            _log.error("a {kind} of {size} bytes is not sent", kind=kind.__name__, size=len(payload))
            return
        if self.faults is not None:
            self._send_with_faults(self.faults, receivers, message, payload)
            return
        for node in receivers:
            self.links[node].send(payload, kind)

    def set_faults(self, faults: FaultLayer | None) -> None:
        """Put the message-fault layer in, or take it out. Messages that the layer before it holds go out at once."""
        if self.faults is not None:
            self._injected += self.faults.dropped
        self.faults = faults
        self._held.release_all()

    def dropped(self) -> dict[str, int]:
        """Messages that were not sent, or not taken in, by reason."""
        total = {"injected": self._injected + (self.faults.dropped if self.faults else 0)}
        for link in self.links.values():
            for reason, count in link.dropped.items():
                total[reason] = total.get(reason, 0) + count
        return total

    def now_ms(self) -> int:
        """The time that a `FaultLayer` for `set_faults` has to start with."""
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
        """Take a peer's stream, or reject it and return None."""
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
            # The peer has dialled again: it gave the old stream up, even if we have not noticed its end yet. What is
            # still in there would come after newer messages.
            old.connection.abort()
            old.on_lost()
        connection.reader.bytes_max = LIMITS.frame_bytes
        notice_silence(connection, PEER_SILENCE_S)
        connection.send(self._encode(PeerWelcome(self.local.format, self.local.node)))
        stream = PeerStream(self, connection, node)
        self.streams[node] = stream
        # It hears us only on our stream to it. After a crash that would wait for its next turn to be dialled, up to a
        # second: for so long our answers to its questions ("would you follow me?") would be lost.
        self.links[node].hurry()
        return stream

    def _hear_of(self, epoch: int) -> None:
        if epoch > self._epoch_heard:
            self._epoch_heard = epoch
            self.on_newer_epoch()

    def forget(self, stream: "PeerStream") -> None:
        """A peer's stream has ended."""
        if self.streams.get(stream.node) is stream:
            del self.streams[stream.node]
            self._bytes_of_past_streams[stream.node] += stream.connection.bytes_in

    def bytes_received(self, node: NodeId) -> int:
        """Bytes that came from this peer on streams that it dialled."""
        stream = self.streams.get(node)
        return self._bytes_of_past_streams[node] + (stream.connection.bytes_in if stream else 0)

    @property
    def is_in_other_epoch(self) -> bool:
        """A peer has not heard of the same members as this node."""
        return any(link.reason in ("epoch", "rescue") for link in self.links.values())

    def rival(self, *, began_empty: bool) -> str:
        """Why clients belong to other nodes, as long as one of these runs; empty: they do not. `began_empty`: this
        cluster was not restored from a backup, so its nodes may only have lost their disks."""
        for node, link in self.links.items():
            if link.reason == "rescue":
                return f"node {node} says: {link.rejection}"
        if not began_empty or self.local.epoch:
            return ""
        if self.is_in_other_epoch or 2 * sum(link.is_up for link in self.links.values()) < len(self.links):
            return ""  # this node has only missed a change
        return self._word_on_stranger()

    def obstacle(self) -> str:
        """Why empty nodes may not begin a cluster now; empty: they may. Their file may be old, and lack members."""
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
        """Sentences for people: which peers reject us, or are rejected by us, and why."""
        out = [f"no link to node {node}: {link.rejection}" for node, link in self.links.items() if link.rejection]
        return out + [f"node {node} is rejected: {text}" for node, text in sorted(self._refusals.items())]

    def _reject(self, connection: FrameConnection, node: NodeId, rejected: Rejected) -> None:
        connection.finish(self._encode(rejected))
        if node not in self.links:  # whoever it is: only members are remembered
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
    """The role of a connection on which a peer sends us messages."""

    def __init__(self, links: PeerLinks, connection: FrameConnection, node: NodeId) -> None:
        self.connection = connection
        self.node = node
        self._links = links

    def on_made(self) -> None:
        """The connection was made before it had this role."""

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Take messages."""
        links, node = self._links, self.node
        decode, receive, have_sender = links.decode, links.receive, links.have_sender
        received = links.received[node]
        for payload in frames:
            try:
                message = decode(payload)
            except Exception as error:  # whatever a decoder may find to raise: it is the stream's fault, not ours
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
        """The stream is broken."""
        self._fail(f"node {self.node} sent {text}")

    def on_blocked(self, is_blocked: bool) -> None:
        """We send nothing here but the greeting."""

    def on_lost(self) -> None:
        """The peer will dial again. That it is gone, our own stream to it tells."""
        self._links.forget(self)

    def _fail(self, text: str) -> None:
        self._links.connections.count("peer", "frame", text)
        self.connection.abort()
