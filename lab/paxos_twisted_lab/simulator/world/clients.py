"""Simulated clients that run the production client library, with think time, retries and crashes.

Their requests and outcomes are recorded in a `paxos_twisted.checker` history.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import cycle
from typing import Any, Final, cast

import msgspec
from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.incarnation import extract_start_ms
from paxos_twisted.common.principal import USER, Principal
from paxos_twisted.common.types import ClientId, NodeId, ReconnectCause
from paxos_twisted.protocol.client import ANY_STALENESS, FINAL_REJECTIONS
from paxos_twisted.protocol.frames import FrameReader
from paxos_twisted_client.adapters.twisted import make_reactor_io
from paxos_twisted_client.core.discovery_log import ReconnectEvent
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import FAILED, OK, Request
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_lab.simulator.devices.sockets import SimEndpoint
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.environment import SimEnvironment

PROXY_ADDRESS: Final = Address("proxy", 7100)

GENERATION_ATTEMPTS_MAX: Final = 1000
"""Number of attempts to draw a read or a write. The application may have only one of the two kinds."""


class SimClient:
    """A client process that uses one session at a time and restarts after a crash."""

    def __init__(self, index: int, env: SimEnvironment, profile: WorkloadProfile, name: str = "") -> None:
        self.index = index
        self.name = name
        """The authenticated user's name, or "" for the operator."""
        self.profile = profile
        self.sent_count = self.reply_count = 0
        self.served_count = 0
        """The number of requests that succeeded or that the state machine rejected, for example because of a quota."""
        self.redirects = 0
        self.pending = 0
        """The number of requests in flight."""
        self.replies: list[tuple[ClientId, int, Any]] = []
        """(client, seq, result) for each successful request except stale reads. Used to check durability."""
        self.generate_keyed: Callable[[], tuple[Any, str]] | None = None
        """A source of operations with idempotency keys, which replaces the application's generator."""
        self.on_move: Callable[[ReconnectEvent], object] = lambda move: None
        """Called when the client switches to another node."""
        self._env = env
        self._rng = env.make_rng(f"client {index}")
        self._remaining = profile.requests
        application = env.spec.workload.make_application()
        self._is_read = application.is_read
        self._dial = dial(env, index, name, profile.proxy_to)
        self._start_process()

    def start(self, delay_ms: int) -> None:
        """Start sending requests after `delay_ms`."""
        for _ in range(self.profile.outstanding):
            self._env.scheduler.after(delay_ms + int(self._rng.random() * 5), self._send_next)

    def send_now(self) -> None:
        """Send a request without waiting for the random start delay."""
        self._send_next()

    def stop(self) -> None:
        """Stop sending new requests, and let those in flight finish."""
        self._remaining = 0

    def close(self) -> None:
        """Stop, and abandon the requests in flight."""
        self.stop()
        self._pool.close()

    def prefer_node(self, node: NodeId) -> None:
        """Direct future requests to `node`."""
        self._pool.switch_to(parse_address(self._env.spec.addresses[node]))

    @property
    def client(self) -> ClientId:
        """The ID of the current session."""
        return self._session.client

    @property
    def is_done(self) -> bool:
        """Whether all requests have been sent and have completed."""
        return not self._remaining and not self.pending

    def _start_process(self) -> None:
        env = self._env
        profile = self.profile
        rand = self._rng.random
        addresses = [parse_address(env.spec.addresses[node]) for node in env.spec.ids]
        self._rng.shuffle(addresses)
        read_s = profile.timeout_ms / 1000
        request_s = 0.05 + 0.95 * rand() if rand() < profile.short_timeout_share else max(10.0, 2 * read_s)
        if (wan := env.spec.wan) is not None:  # The profiles are written for a local network.
            read_s += 2 * wan.round_trip_ms / 1000
            request_s *= 1 + (wan.round_trip_ms + wan.transfer_ms(100)) / 100
        self._max_staleness_ms = self._choose_staleness()
        self._reads = profile.reads
        if profile.allow_stale_reads and self._max_staleness_ms is not None and rand() < 0.5:
            self._reads = True  # Only read: a write would redirect the client to the leader.
        self._pool = Pool(
            [PROXY_ADDRESS] if profile.proxy_to else addresses,
            cluster=env.spec.name,
            application=env.spec.workload.name,
            timeouts=Timeouts(read_s=read_s, request_s=request_s),
            max_staleness_ms=self._max_staleness_ms,
            io=make_reactor_io(
                cast(IReactorTime, env.clock),
                rng=self._rng,
                now_ns=env.clock.now_ns,
                endpoint=self._dial,
            ),
        )
        self._pool.on_reconnect = self._on_move
        self._session = self._pool.open_session()

    def _choose_staleness(self) -> int | None:
        """Choose the maximum staleness of reads. Read-only clients use 0, which lets any node serve them."""
        rand = self._rng.random
        uses_read_index = self._env.spec.uses_read_index
        if self.profile.reads and uses_read_index:
            return 0
        if not (self.profile.allow_stale_reads and uses_read_index):
            return None
        return (None, None, None, 0, int(rand() * 500), ANY_STALENESS)[int(rand() * 6)]

    # Requests

    def _send_next(self) -> None:
        if not self._remaining:
            return
        if self._session.is_expired:
            self._session = self._pool.renew(self._session)
        # Session IDs embed the user ID, which the client learns in the handshake.
        if self.name and self._pool.current is None:
            self._pool.connect()
            self._env.scheduler.after(20, self._send_next)
            return
        self._remaining -= 1
        op, key = (self._generate_op(), None) if self.generate_keyed is None else self.generate_keyed()
        # Stale reads are not linearizable, so the history omits them.
        is_stale = bool(self._max_staleness_ms) and self._is_read(op)
        self.pending += 1
        self.sent_count += 1
        request = self._session.submit(op, partial(self._on_completed, is_stale=is_stale), idempotency_key=key)
        if not is_stale:
            self._env.history.invoke(request.client, request.client, request.seq, op, request.started_ns)
        self._env.tracer.log(lambda: f"client {self.index} sends {request.client}/{request.seq}: {op!r}")

    def _generate_op(self) -> Any:
        profile = self.profile
        rand = self._rng.random
        generate = self._env.spec.workload.generate
        for _ in range(GENERATION_ATTEMPTS_MAX):
            op = generate(rand, profile, self.index)
            if self._reads in (None, self._is_read(op)):
                break
        return op

    def _on_completed(self, request: Request, *, is_stale: bool) -> None:
        self.pending -= 1
        self.served_count += request.outcome == OK or request.reason in FINAL_REJECTIONS
        env = self._env
        client = request.client
        seq = request.seq
        end_ns = request.finished_ns
        env.tracer.log(
            lambda: f"client {self.index}: {client}/{seq} is {request.outcome} {request.reason} {request.result!r}"
        )
        if is_stale:
            pass
        elif request.outcome == OK:
            self.reply_count += 1
            self.replies.append((client, seq, request.result))
            env.history.ok(client, client, seq, request.result, end_ns)
        elif request.outcome == FAILED:
            env.history.fail(client, client, seq, request.reason, end_ns)
        else:
            env.history.unknown(client, client, seq, request.reason, end_ns)
        env.scheduler.after(int(self._rng.random() * self.profile.think_ms), self._send_next)

    # Client crashes

    def _on_move(self, move: ReconnectEvent) -> None:
        self.on_move(move)
        self.redirects += move.cause == ReconnectCause.REDIRECT
        # An arbitrarily stale first read can come from another cluster's disk. If that cluster is newer, the client
        # rightly refuses this one until it is restarted. Only foreign disks have a creation time.
        is_misled = self._max_staleness_ms == ANY_STALENESS and extract_start_ms(self._pool.incarnations.latest) > 0
        if self._rng.random() < self.profile.restart_share or is_misled:
            self._env.scheduler.after(0, partial(self._crash, self._pool))

    def _crash(self, pool: Pool) -> None:
        """Simulate a client crash and restart, which abandons the current session."""
        if pool is self._pool:
            pool.close()
            self._start_process()


def dial(
    env: SimEnvironment, client_index: int, name: str = "", proxy_to: Sequence[int] = ()
) -> Callable[[Address], SimEndpoint]:
    """Return an endpoint factory through which one client's connection pool reaches the simulated nodes.

    With `proxy_to`, `PROXY_ADDRESS` leads to each of those nodes in turn, and all other addresses drop packets.
    """
    backends = cycle(env.make_rng(f"proxy {client_index}").sample(proxy_to, len(proxy_to)))
    nodes = {address: node for node, address in env.spec.addresses.items()}

    def make_endpoint(address: Address) -> SimEndpoint:
        is_hidden = bool(proxy_to) and address != PROXY_ADDRESS
        node = NodeId(next(backends)) if address == PROXY_ADDRESS else nodes[str(address)]
        host = env.hosts[node]
        route = (client_index, node)

        def on_send(direction: str, data: bytes) -> None:
            if direction == "->":
                for payload in FrameReader(len(data)).feed(data):
                    env.membership.invariants.on_frame(payload)
            if env.tracer.on_text is not None:
                messages = [msgspec.msgpack.decode(payload) for payload in FrameReader(len(data)).feed(data)]
                env.tracer.log(lambda: f"client {client_index} {direction} node {node}: {messages!r}")

        return SimEndpoint(
            env.scheduler,
            env.client_rng,
            host,
            is_cut=lambda: is_hidden or route in env.unreachable or not host.is_powered,
            is_reverse_cut=lambda: route in env.unreachable,
            on_send=on_send,
            principal=Principal(env.spec.name, USER, name, env.scheduler.now_ms) if name else None,
        )

    return make_endpoint
