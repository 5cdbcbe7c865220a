"""Peer networking, with one outbound and one inbound connection per peer.

Messages flow only from the dialing side. This keeps them in FIFO order, and the handshake identifies their sender.

Each epoch has its own `PeerManager` and its own connections. The handshake rejects peers in any other epoch, so a
message never crosses an epoch boundary.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import DIAL_TIMEOUT_S, LIMITS, PEER_TCP_USER_TIMEOUT_S, REDIAL_MAX_S
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.consensus.node_metadata import BOOTSTRAP_WAIT_REASON
from paxos_twisted.protocol.handshake import HandshakeRejected, PeerHello, PeerWelcome
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import FrameConnection, set_dead_peer_timeout
from paxos_twisted.server.net.handshake import LocalNode, advise_non_member
from paxos_twisted.server.peers.delay_queue import DelayQueue
from paxos_twisted.server.peers.faults import FaultLayer, format_rule
from paxos_twisted.server.peers.inbound import PeerInbox, PeerStream
from paxos_twisted.server.peers.link import PeerLink
from paxos_twisted.transport.transport import SocketFactory

BOOTSTRAP_WAIT_S: Final = DIAL_TIMEOUT_S + REDIAL_MAX_S
"""Time within which any existing member that expects this node will have dialed it."""

REJECTION_TTL_S: Final = 5 * REDIAL_MAX_S
"""Time after which a rejected process that no longer dials counts as switched off."""

METERED_BYTES_MIN: Final = 1024
"""Size of the smallest message whose retransmission is counted. Smaller ones are many, but cannot fill a link."""

_log = Logger()


class PeerManager:
    """The connections to and from all peers. Implements the driver's `Network` interface.

    Args:
        local_node: The properties to announce and check in handshakes.
        addresses: The possible addresses of every other node, in the order in which to try them.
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
        local_node: LocalNode,
        addresses: Mapping[NodeId, Sequence[Address]],
        message_type: Any,
        sockets: SocketFactory,
        connections: ConnectionRegistry,
        receive: Callable[[NodeId, Any], None],
        on_link: Callable[[NodeId, LinkState], None],
        rng: random.Random,
    ) -> None:
        self.local_node = local_node
        self._newer_hello: PeerHello | None = None
        self._unknown_peer = NO_NODE, 0.0  # (node, expiry) for a non-member that dialed from a later epoch.
        self._bootstrap_after_s = connections.clock.seconds() + BOOTSTRAP_WAIT_S
        self._is_stopped = False
        self.inbox = PeerInbox(local_node.node, sorted(addresses), message_type, receive)
        self.message_types = self.inbox.message_types
        new_link = partial(
            PeerLink,
            local_node=local_node,
            sockets=sockets,
            connections=connections,
            rng=rng,
            on_link=on_link,
            message_types=self.message_types,
        )
        self.links = {peer: new_link(peer=peer, addresses=addresses[peer]) for peer in sorted(addresses)}
        self.streams: dict[NodeId, PeerStream] = {}
        """The latest inbound connection from each peer, which may have closed."""
        self.received = self.inbox.received
        self.faults: FaultLayer | None = None
        """The active fault layer, if any. Use `set_faults` to change it."""
        self.send_hooks: list[Callable[[tuple[NodeId, ...], Any], None]] = []
        """Callbacks that receive (receivers, message) for each outgoing message. They must not raise."""
        self.connections = connections
        self._closed_stream_bytes = dict.fromkeys(self.links, 0)
        self._sender_addresses: dict[NodeId, str] = {}  # The address in the handshake of each stream.
        self._inbound_rejections: dict[NodeId, str] = {}
        self._last_rejected_s: dict[NodeId, float] = {}
        self._encode = msgspec.msgpack.Encoder().encode
        self._past_injected_drops = 0  # Messages dropped by previous fault layers.
        self._delay_queue: DelayQueue[tuple[PeerLink, bytes, type[Any]]] = DelayQueue(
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
        self.inbox.close()  # The receiver may be about to switch epochs.
        self._delay_queue.clear()
        for link in self.links.values():
            link.stop()
        for stream in self.streams.values():
            stream.connection.finish()

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Encode a message once and queue it for each receiver. Delivery is best effort."""
        payload = self._encode(message)
        message_type = type(message)
        for hook in self.send_hooks:
            hook(receivers, message)
        # The limits should rule this out; a lost message is better than a crash.
        if len(payload) > LIMITS.frame_bytes:
            _log.error(
                "dropping oversized {kind} message ({size} bytes)", kind=message_type.__name__, size=len(payload)
            )
            return
        if len(payload) >= METERED_BYTES_MIN:
            self._meter_repeats(receivers, message)
        if self.faults is not None:
            self._send_with_faults(self.faults, receivers, message, payload)
            return
        for node in receivers:
            self.links[node].send(payload, message_type)

    def _meter_repeats(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        for data in msgspec.structs.astuple(message):
            if type(data) is bytes:
                for node in receivers:
                    if self.links[node].is_up:
                        self.links[node].repeats.record(data)

    def set_faults(self, faults: FaultLayer | None) -> None:
        """Install or remove the fault layer, and immediately send the messages that the previous one delayed."""
        if self.faults is not None:
            self._past_injected_drops += self.faults.dropped
        self.faults = self.inbox.faults = faults
        self._delay_queue.release_all()

    def format_faults(self) -> str:
        """Return the active fault rules in text form, or "" if there are none."""
        return "" if self.faults is None else "; ".join(map(format_rule, self.faults.rules))

    def drop_counts(self) -> dict[str, int]:
        """Return the number of dropped messages by reason."""
        total = {"injected": self._past_injected_drops + (self.faults.dropped if self.faults else 0)}
        for link in self.links.values():
            for reason, count in link.dropped.items():
                total[reason] = total.get(reason, 0) + count
        return total

    def now_ms(self) -> int:
        """Return the current time on the clock that a `FaultLayer` must be created with."""
        return self._delay_queue.now_ms()

    def _send_with_faults(
        self, faults: FaultLayer, receivers: tuple[NodeId, ...], message: Any, payload: bytes
    ) -> None:
        message_type = type(message)
        self._delay_queue.release_due()
        now_ms = self._delay_queue.now_ms()
        for node in receivers:
            link = self.links[node]
            for delay_ms in faults.plan(self.local_node.node, node, message, now_ms):
                if not delay_ms:
                    link.send(payload, message_type)
                elif not self._delay_queue.schedule(now_ms + delay_ms, (link, payload, message_type)):
                    link.dropped["overflow"] += 1

    # Receiving

    def accept_peer(self, connection: FrameConnection, hello: PeerHello) -> PeerStream | None:
        """Complete a peer's handshake and return its stream, or reject the connection and return None."""
        node = hello.sender
        rejection = self.local_node.check_peer(hello, connection.principal) or self._check_address(hello)
        if self._is_stopped:
            connection.abort()
            return None
        if rejection is not None:
            self._reject(connection, hello, rejection)
            if rejection.reason == "epoch" and hello.epoch > self.local_node.epoch:
                self._newer_hello = hello
                tracked_node, expires_s = self._unknown_peer
                now_s = self.connections.clock.seconds()
                if node not in self.links and (node == tracked_node or now_s >= expires_s):
                    self._unknown_peer = node, now_s + 3 * REDIAL_MAX_S
            return None
        self._inbound_rejections.pop(node, None)
        old_stream = self.streams.get(node)
        if old_stream is not None:
            # The peer has abandoned its old connection, even if it still looks open here. Data left on it would arrive
            # after newer messages.
            if old_stream.connection.is_open:
                old_stream.connection.abort()
            self._closed_stream_bytes[node] += old_stream.connection.bytes_in
        connection.reader.bytes_max = LIMITS.frame_bytes
        set_dead_peer_timeout(connection, PEER_TCP_USER_TIMEOUT_S)
        connection.send(self._encode(PeerWelcome(self.local_node.format_version, self.local_node.node)))
        stream = PeerStream(connection, node, self.inbox, self.connections.rejections)
        self.streams[node] = stream
        # Replies travel on the outbound link, which may be backing off for up to a second after the peer's crash.
        # Redial now so that replies, such as those to pre-votes, are not dropped.
        self._sender_addresses[node] = hello.address
        link = self.links[node]
        link.redial_now(next(address for address in link.addresses if str(address) == hello.address))
        return stream

    def _check_address(self, hello: PeerHello) -> HandshakeRejected | None:
        """Reject a copy of a member, which has the member's certificate but runs at another address."""
        node = hello.sender
        stream = self.streams.get(hello.sender)
        known = [str(address) for address in self.links[node].addresses]
        if hello.address not in known:
            fix = "restart all nodes with the same addresses, or run `paxosctl member apply`"
            return HandshakeRejected(
                "settings",
                f"node {node} has the address {escape_control_chars(hello.address)}, but node {self.local_node.node} "
                f"expects {' or '.join(known)}; {advise_non_member(hello.address, fix)}",
            )
        if stream is not None and stream.connection.is_open and self._sender_addresses[node] != hello.address:
            advice = advise_non_member(hello.address, "switch off the other one")
            detail = f"node {node} is already running at {self._sender_addresses[node]}; {advice}"
            return HandshakeRejected("node", detail)
        return None

    def take_newer_hello(self) -> PeerHello | None:
        """Return the latest authenticated handshake from a newer epoch since the last call, if any."""
        hello, self._newer_hello = self._newer_hello, None
        return hello

    def bytes_received(self, node: NodeId) -> int:
        """Return the total bytes received from a peer on inbound connections."""
        stream = self.streams.get(node)
        return self._closed_stream_bytes[node] + (stream.connection.bytes_in if stream else 0)

    def bytes_admitted(self, node: NodeId) -> int:
        """Return `bytes_received`, or 0 while an injected partition discards whatever the peer sends."""
        is_cut = self.faults is not None and self.faults.is_partitioned(node, self.local_node.node)
        return 0 if is_cut else self.bytes_received(node)

    @property
    def has_epoch_mismatch(self) -> bool:
        """Whether a peer rejected this node because their epochs or forced recovery IDs differ."""
        return any(link.rejection_code in ("epoch", "forced-recovery") for link in self.links.values())

    def conflicting_cluster(self, *, bootstrapped_empty: bool) -> str:
        """Describe a running cluster that should serve clients instead of this one, or return an empty string.

        Args:
            bootstrapped_empty: Whether this cluster was bootstrapped without a backup. If so, its nodes may be members
                of an older cluster that lost their disks.
        """
        for node, link in self.links.items():
            if link.rejection_code == "forced-recovery":
                return f"rejected by node {node}: {link.rejection}"
        if not bootstrapped_empty or self.local_node.epoch or self._unknown_peer[0] == NO_NODE:
            return ""
        if self.has_epoch_mismatch or 2 * sum(link.is_up for link in self.links.values()) < len(self.links):
            return ""  # This node has only missed a membership change.
        return self._describe_unknown_peer()

    def bootstrap_blocker(self) -> str:
        """Return the reason a new cluster cannot bootstrap yet, or an empty string.

        A stale configuration may omit members of an existing cluster, so the node first waits for them to dial.
        """
        return self._describe_unknown_peer() or (
            BOOTSTRAP_WAIT_REASON if self.connections.clock.seconds() < self._bootstrap_after_s else ""
        )

    def _describe_unknown_peer(self) -> str:
        node, expires_s = self._unknown_peer
        if self.connections.clock.seconds() >= expires_s:
            return ""
        return (
            f"node {node} has cluster data that this node lacks. If this node's disk was replaced, empty "
            "its data directory, start it with the current configuration and run `paxosctl member "
            f"apply`. If a majority of the disks is lost, run `paxosctl force-new-cluster {node}`. To "
            f"bootstrap without that data, stop node {node}"
        )

    def rejections(self) -> list[str]:
        """Return a description of each current handshake rejection, outbound ones first."""
        outbound = [f"no link to node {node}: {link.rejection}" for node, link in self.links.items() if link.rejection]
        return outbound + [
            f"rejected node {node}: {detail}"
            for node, detail in sorted(self._inbound_rejections.items())
            if not self._has_duplicate_left(node)
        ]

    def _has_duplicate_left(self, node: NodeId) -> bool:
        """Return whether the rejected process has stopped dialing, while another one is connected under its ID.

        A successful handshake clears a rejection, but the connected process has no reason to make one.
        """
        stream = self.streams.get(node)
        silence_s = self.connections.clock.seconds() - self._last_rejected_s[node]
        return stream is not None and stream.connection.is_open and silence_s > REJECTION_TTL_S

    def _reject(self, connection: FrameConnection, hello: PeerHello, rejection: HandshakeRejected) -> None:
        node = hello.sender
        connection.finish(self._encode(rejection))
        if node not in self.links:  # Track only members, to bound memory.
            self.connections.record_rejection("peer", rejection.reason, f"{connection.address}: {rejection.text}")
            return
        self.connections.record_rejection("peer", rejection.reason)
        self._last_rejected_s[node] = self.connections.clock.seconds()
        if self._inbound_rejections.get(node) != rejection.text:
            self._inbound_rejections[node] = rejection.text
            # Members enter an epoch at different times. The dialing node logs an error if the mismatch persists.
            emit = _log.error
            if rejection.reason == "epoch":
                is_lag = hello.epoch > self.local_node.epoch or self.local_node.is_at_member_address(hello)
                emit = _log.info if is_lag else _log.warn
            emit("rejected node {node} at {at}: {text}", node=node, at=connection.address, text=rejection.text)
