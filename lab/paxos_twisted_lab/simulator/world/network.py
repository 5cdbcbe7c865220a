"""The simulated peer network, with one stream per direction between any two nodes, as in the real transport.

Messages pass through the wire codec. Each stream is FIFO, so a delay holds up later messages too. The production
message fault layer (`paxos_twisted.server.peers.faults`) operates above the streams. Below them, a cut link drops or
holds all traffic in one direction. On a `Wan`, streams also have a bandwidth, a bounded queue and a longer delay.

A node learns only what TCP would report about a peer:

* If the peer's process crashes, the link is LOST after a one-way delay, and the first reconnection attempt is
  REFUSED. A process that has not been connected to the peer in its current epoch is told nothing.
* If the peer's host loses power or the link is cut, nothing is reported until the connection times out or the rebooted
  host resets it. The link is then LOST, and UP after reconnecting.
* If the peer's process is paused, nothing is reported.
* Nothing reports that a peer has started or that a link has healed. A node finds out when it next dials, which it does
  at once if the peer has connected to it.
"""

import random
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Protocol

import msgspec

from paxos_twisted.common.limits import PEER_BUFFER_BYTES_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.server.peers.faults import FaultLayer
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.devices.scheduler import Scheduler
from paxos_twisted_lab.simulator.devices.wan import Path, Site, Wan
from paxos_twisted_lab.simulator.world.recorder import Recorder

RECONNECT_MS = 20
"""The initial reconnection backoff, which doubles up to `RECONNECT_MS_MAX`."""

RECONNECT_MS_MAX = 320

CONNECTION_TIMEOUT_MS = 1500
"""The time after which an unresponsive connection is closed."""

HANDSHAKE_ROUND_TRIPS = 3
"""The round trips that connecting takes on a `Wan`: for TCP, TLS and the peer handshake."""

LAN_MBIT_PER_S = 10_000
"""The bandwidth of a local link that has been given a delay."""


class Host(Protocol):
    """The interface that the network requires of a node."""

    node: NodeId
    is_running: bool
    """Whether the process exists. It may be paused."""
    is_paused: bool
    is_powered: bool
    """Whether the host is powered on, so that its kernel responds."""
    boot: int
    """A counter that increases with each process start."""

    def receive(self, src: NodeId, payload: bytes) -> None:
        """Handle an encoded message from `src`."""
        ...

    def on_link_changed(self, peer: NodeId, state: LinkState) -> None:
        """Handle a state change of the link to `peer`."""
        ...

    def accepts_peer(self, peer: Any) -> bool:
        """Return whether a handshake from `peer` would succeed."""
        ...


class Link:
    """The stream from `src` to `dst`."""

    __slots__ = (
        "backoff_ms",
        "bytes_received",
        "cut",
        "dial_generation",
        "dst",
        "dst_boot",
        "held",
        "is_up",
        "last_arrival_ms",
        "path",
        "reported_state",
        "src",
        "timer_generation",
    )

    def __init__(self, src: Host, dst: Host, path: Path | None) -> None:
        self.src = src
        self.dst = dst
        self.path = path
        """The stream's bandwidth and delay, or None on a local network."""
        self.bytes_received = 0
        """The total size of the segments that have reached `dst`."""
        self.is_up = False
        self.reported_state: LinkState | None = None
        """The last state that `src` was notified of in its current epoch."""
        self.dst_boot = 0
        self.last_arrival_ms = 0
        """The arrival time of the last message that was sent in order."""
        self.cut: str | None = None
        """None if intact, "drop" to lose messages, or "hold" to deliver them on healing, as TCP would."""
        self.held: list[bytes] = []
        self.backoff_ms = RECONNECT_MS
        self.timer_generation = 0
        """The generation of the latest connection timer. Timers of earlier generations are ignored."""
        self.dial_generation = -1
        """The generation of the timer that ends the latest handshake."""

    def close(self) -> None:
        """Mark the link as down, and discard the messages that it has not transmitted."""
        self.is_up = False
        if self.path is not None:
            self.path.clear()


class MessageFilter(Protocol):
    """A callback with which a scenario drops or delays individual messages."""

    def __call__(self, src: NodeId, dst: NodeId, message: Any) -> int | None:
        """Return 0 to deliver normally, a delay in milliseconds to deliver out of order, or None to drop."""
        ...


class SimNetwork:
    """The links between all simulated nodes."""

    def __init__(
        self,
        scheduler: Scheduler,
        rng: random.Random,
        latency_ms: tuple[int, int],
        frame_bytes: int,
        on_trace: Callable[[str], None] | None = None,
        recorder: Recorder | None = None,
        *,
        wan: Wan | None = None,
    ) -> None:
        self._wan = wan
        self.scheduler = scheduler
        self._frame_bytes = frame_bytes
        self._random = rng.random
        self.latency_ms = latency_ms[0]
        self._spread = latency_ms[1] - latency_ms[0] + 1
        self.links: dict[tuple[NodeId, NodeId], Link] = {}
        self.hosts: dict[NodeId, Host] = {}
        self.faults: FaultLayer | None = None
        self.filter: MessageFilter | None = None
        self.tamper: Callable[[NodeId, NodeId, Any], Any] | None = None
        """A hook that replaces messages in transit, to simulate a faulty peer."""
        self.intercept: Callable[[Link, Any, bytes], bool] | None = None
        """A hook that returns True to hold a message until `release` is called. Used for manual delivery in lessons."""
        self.on_trace = on_trace
        self.recorder = recorder
        self.sent = 0
        self.dropped = 0
        self._encode = msgspec.msgpack.Encoder().encode

    def add_hosts(self, hosts: Mapping[NodeId, Host]) -> None:
        """Create the links between all hosts. Call this only once."""
        self.hosts.update(hosts)
        for src in hosts.values():
            for dst in hosts.values():
                if src is not dst:
                    path = None if self._wan is None else self._wan.make_path(self.scheduler, src.node, dst.node)
                    self.links[src.node, dst.node] = Link(src, dst, path)

    # Messages

    def send(self, src: NodeId, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Send `message` to each receiver. As in the real transport, it is dropped on links that are down."""
        payload = self._encode(message)
        if len(payload) > self._frame_bytes:
            raise InvariantError(
                "bounded-memory",
                f"a {len(payload)}-byte {type(message).__name__} from node {src} exceeds the frame limit",
            )
        for dst in receivers:
            if self.tamper is None:
                self._send_payload(src, dst, message, payload)
            else:
                replacement = self.tamper(src, dst, message)
                self._send_payload(src, dst, replacement, self._encode(replacement))

    def _send_payload(self, src: NodeId, dst: NodeId, message: Any, payload: bytes) -> None:
        link = self.links[src, dst]
        self.sent += 1
        if self.recorder is not None:
            payload = self.recorder.on_send(src, dst, message, payload)
        extra_delay_ms = 0 if self.filter is None else self.filter(src, dst, message)
        if not link.is_up or extra_delay_ms is None:
            self.dropped += 1
            if self.on_trace is not None:
                self.on_trace(f"{src}->{dst} lost {message!r}")
            return
        if self.on_trace is not None:
            self.on_trace(f"{src}->{dst} send {message!r}")
        if self.intercept is not None and self.intercept(link, message, payload):
            return
        if extra_delay_ms:
            delay_ms = self._choose_latency(link) + extra_delay_ms
            self.scheduler.after(delay_ms, partial(self._deliver, link, len(payload), payload, 0))
        elif self.faults is None:
            self._send_in_order(link, payload)
        else:
            self._send_with_faults(link, self.faults.plan(src, dst, message, self.scheduler.now_ms), payload)

    def release(self, link: Link, payload: bytes) -> None:
        """Deliver a message that `intercept` held. Neither node may have restarted in the meantime."""
        self._send_in_order(link, payload)

    def _choose_latency(self, link: Link) -> int:
        return self.latency_ms + int(self._random() * self._spread) + (link.path.delay_ms if link.path else 0)

    def _send_in_order(self, link: Link, payload: bytes) -> None:
        if link.path is None:
            self._propagate(link, len(payload), payload)
        elif not link.path.send(payload, partial(self._propagate, link)):
            self.dropped += 1
            if self.on_trace is not None:
                self.on_trace(f"{link.src.node}->{link.dst.node} dropped the message above, because its queue is full")

    def _propagate(self, link: Link, size: int, payload: bytes | None) -> None:
        """Schedule the arrival of `size` bytes, which complete `payload` unless it is None."""
        link.last_arrival_ms = max(self.scheduler.now_ms + self._choose_latency(link), link.last_arrival_ms)
        self.scheduler.at(link.last_arrival_ms, partial(self._deliver, link, size, payload, link.dst_boot))

    def _send_with_faults(self, link: Link, delays: tuple[int, ...], payload: bytes) -> None:
        if not delays:
            self.dropped += 1
            if self.on_trace is not None:
                self.on_trace(f"{link.src.node}->{link.dst.node} dropped the message above")
        for delay_ms in delays:
            if delay_ms:
                self.scheduler.after(delay_ms, partial(self._send_delayed, link, payload, link.src.boot))
            else:
                self._send_in_order(link, payload)

    def _send_delayed(self, link: Link, payload: bytes, boot: int) -> None:
        """Send a message that the fault layer delayed, unless the link or the sending process has gone down."""
        if link.is_up and link.src.is_running and link.src.boot == boot:
            self._send_in_order(link, payload)
        else:
            self.dropped += 1

    def _deliver(self, link: Link, size: int, payload: bytes | None, boot: int) -> None:
        """Deliver a message to the given boot. A filter-delayed message uses 0, which matches any."""
        dst = link.dst
        if payload is None:
            link.bytes_received += size if link.cut is None and boot == dst.boot else 0
        elif link.cut is not None:
            if link.cut == "hold":
                link.held.append(payload)
            else:
                self.dropped += 1
        elif not dst.is_running or (boot and boot != dst.boot):
            self.dropped += 1
            if link.is_up and dst.is_running and link.dst_boot != dst.boot:
                self._reset_soon(link)
        else:
            link.bytes_received += size
            if self.recorder is not None:
                self.recorder.on_delivered(payload)
            dst.receive(link.src.node, payload)

    def set_delay(self, src: NodeId, dst: NodeId, delay_ms: int) -> None:
        """Set the propagation delay of one direction of a link, which also slows down its later handshakes."""
        link = self.links[src, dst]
        if link.path is None:
            link.path = Path(self.scheduler, Site(delay_ms, LAN_MBIT_PER_S), 1, PEER_BUFFER_BYTES_MAX)
        link.path.delay_ms = delay_ms
        if self.on_trace is not None:
            self.on_trace(f"{src}->{dst} has a delay of {delay_ms} ms")

    # Partitions

    def cut(self, src: NodeId, dst: NodeId, mode: str = "drop") -> None:
        """Cut one direction of a link. Neither node is notified until the connection times out."""
        link = self.links[src, dst]
        link.cut = mode
        if self.recorder is not None:
            self.recorder.on_link(src, dst, is_up=False)
        if link.is_up:
            self._set_timer(link, CONNECTION_TIMEOUT_MS, self._on_timeout)

    def heal(self, src: NodeId, dst: NodeId) -> None:
        """Heal one direction of a link, and deliver any held messages in order."""
        link = self.links[src, dst]
        if link.cut is None:
            return
        link.cut = None
        if self.recorder is not None:
            self.recorder.on_link(src, dst, is_up=True)
        held, link.held = link.held, []
        for payload in held:
            self._propagate(link, len(payload), payload)

    def is_cut(self, src: NodeId, dst: NodeId) -> bool:
        """Return whether the link from `src` to `dst` is cut."""
        return self.links[src, dst].cut is not None

    # Connections

    def on_started(self, node: NodeId) -> None:
        """Schedule the connections from a node that has just started."""
        for (src, _), link in self.links.items():
            if src == node:
                link.is_up = False
                link.reported_state = None
                link.backoff_ms = RECONNECT_MS
                self._set_timer(link, 1, self._connect)

    def on_stopped(self, node: NodeId) -> None:
        """Close a stopped node's links. Peers notice promptly only if its host still has power."""
        is_powered = self.hosts[node].is_powered
        for (src, dst), link in self.links.items():
            if src == node:
                link.close()
                link.timer_generation += 1
            elif dst == node and link.is_up:
                if is_powered:
                    self._set_timer(link, self._choose_latency(link), self._on_connection_lost)
                else:
                    self._set_timer(link, CONNECTION_TIMEOUT_MS, self._on_timeout)

    def _reset_soon(self, link: Link) -> None:
        """Let a rebooted host reset a connection that it no longer knows. Later resets do not postpone the first."""
        self.scheduler.after(self.latency_ms, partial(self._on_connection_lost, link, link.timer_generation))

    def _set_timer(self, link: Link, delay_ms: int, action: Callable[[Link, int], None]) -> None:
        link.timer_generation += 1
        self.scheduler.after(delay_ms, partial(action, link, link.timer_generation))

    def _is_path_open(self, link: Link) -> bool:
        forward = link
        reverse = self.links[link.dst.node, link.src.node]
        return forward.cut is None and reverse.cut is None and link.dst.is_powered

    def _on_connection_lost(self, link: Link, generation: int) -> None:
        if generation != link.timer_generation or not link.src.is_running:
            return
        if not self._is_path_open(link):
            self._set_timer(link, CONNECTION_TIMEOUT_MS, self._on_timeout)
            return
        if link.is_up:
            link.close()
            self._notify(link, LinkState.LOST)
        self._set_timer(link, RECONNECT_MS // 4, self._connect)

    def _on_timeout(self, link: Link, generation: int) -> None:
        if generation != link.timer_generation or not link.src.is_running:
            return
        if self._is_path_open(link) and link.dst.is_running and link.dst.boot == link.dst_boot:
            return  # The link healed before the timeout, so the connection survives.
        if link.is_up:
            link.close()
            self._notify(link, LinkState.LOST)
        self._set_timer(link, RECONNECT_MS, self._connect)

    def _connect(self, link: Link, generation: int) -> None:
        if generation != link.timer_generation or link.is_up or not link.src.is_running:
            return
        if link.path is not None and link.path.delay_ms and generation != link.dial_generation:
            round_trips = HANDSHAKE_ROUND_TRIPS if link.dst.is_running else 1
            self._set_timer(link, round_trips * 2 * link.path.delay_ms, self._connect)
            link.dial_generation = link.timer_generation
            return
        link.backoff_ms = min(2 * link.backoff_ms, RECONNECT_MS_MAX)
        if self._is_path_open(link):
            if not link.dst.is_running:
                if link.reported_state is LinkState.LOST:
                    self._notify(link, LinkState.REFUSED)
            elif not link.dst.is_paused and link.dst.accepts_peer(link.src):
                link.is_up = True
                link.dst_boot = link.dst.boot
                link.backoff_ms = RECONNECT_MS
                reverse = self.links[link.dst.node, link.src.node]
                if not reverse.is_up and reverse.dial_generation != reverse.timer_generation:
                    self._set_timer(reverse, self.latency_ms, self._connect)
                self._notify(link, LinkState.UP)
                return
        self._set_timer(link, link.backoff_ms, self._connect)

    def _notify(self, link: Link, state: LinkState) -> None:
        if self.on_trace is not None:
            self.on_trace(f"{link.src.node}->{link.dst.node} link {state.value}")
        link.reported_state = state
        link.src.on_link_changed(link.dst.node, state)
