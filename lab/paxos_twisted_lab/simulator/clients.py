"""Simulated users: each runs the shipped client library, thinks, asks again, and sometimes dies.

What they asked and learnt goes into a history, in the format of `paxos_twisted.checker`.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.principal import USER, Who
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.protocol.client import ANY_AGE
from paxos_twisted.protocol.frames import FrameReader
from paxos_twisted_client.connection import REDIRECT
from paxos_twisted_client.pool import Move, Pool
from paxos_twisted_client.session import OK, REFUSED, Request
from paxos_twisted_client.timeouts import Patience
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.sockets import Endpoint

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster


class User:
    """Somebody at a client program: one session at a time; a new program after it has died."""

    def __init__(self, number: int, cluster: "Cluster", habits: Habits, name: str = "") -> None:
        self.number = number
        self.name = name
        """Of a user whose rights may change; empty: the operator."""
        self.habits = habits
        self.answered_count = 0
        self.redirects = 0
        self.pending = 0
        """Requests without an outcome."""
        self.answers: list[tuple[ClientId, int, Any]] = []
        """Everything this user was told as done, but for reads that may be old: DUR."""
        self._cluster = cluster
        self._rng = cluster.stream(f"client {number}")
        self._left = habits.requests
        application = cluster.workload.application()
        self._is_read = application.is_read
        self._series_type = application.series_type
        self._run_program()

    def start(self, delay_ms: int) -> None:
        """Begin with the first request(s) after `delay_ms`."""
        for _ in range(self.habits.outstanding):
            self._cluster.scheduler.after(delay_ms + int(self._rng.random() * 5), self._next)

    def stop(self) -> None:
        """Begin no further requests; finish the open ones."""
        self._left = 0

    def aim(self, node: NodeId) -> None:
        """Talk to this node from now on (a scenario wants it there)."""
        self._pool.prefer(parse_address(self._cluster.addresses[node]))

    @property
    def client(self) -> ClientId:
        """The session that is in use."""
        return self._session.client

    @property
    def is_done(self) -> bool:
        """All requests have their outcomes."""
        return not self._left and not self.pending

    def _run_program(self) -> None:
        cluster, habits, rand = self._cluster, self.habits, self._rng.random
        addresses = [parse_address(cluster.addresses[node]) for node in cluster.ids]
        self._rng.shuffle(addresses)
        read_s = habits.timeout_ms / 1000
        request_s = 0.05 + 0.95 * rand() if rand() < habits.hasty_share else max(10.0, 2 * read_s)
        self._age_ms = self._draw_age()
        self._reads = habits.reads
        if habits.takes_old and self._age_ms is not None and rand() < 0.5:
            self._reads = True  # whoever also writes ends up at the leader
        self._pool = Pool(
            cluster.clock,
            addresses,
            cluster=cluster.name,
            application=cluster.workload.name,
            patience=Patience(read_s=read_s, request_s=request_s),
            rng=self._rng,
            now_ns=cluster.clock.now_ns,
            endpoint=dial(cluster, self.number, self.name),
            on_move=self._on_move,
            age_ms=self._age_ms,
        )
        self._session = self._pool.session()

    def _draw_age(self) -> int | None:
        """How old reads may be. Those who only read ask any node."""
        rand, takes_reads = self._rng.random, self._cluster.takes_reads
        if self.habits.reads and takes_reads:
            return 0
        if not (self.habits.takes_old and takes_reads):
            return None
        return (None, None, None, 0, int(rand() * 500), ANY_AGE)[int(rand() * 6)]

    # ---- requests

    def _next(self) -> None:
        if not self._left:
            return
        if self._session.is_expired:
            self._session = self._pool.renew(self._session)
        if self.name and self._pool.current is None:  # ids of sessions hold a number that only nodes know
            self._pool.connect()
            self._cluster.scheduler.after(20, self._next)
            return
        self._left -= 1
        op = self._draw()
        is_old = bool(self._age_ms) and type(op) is not tuple and self._is_read(op)  # no place in the order
        self.pending += 1
        request = self._session.submit(op, partial(self._ended, is_old=is_old))
        if not is_old:
            self._cluster.history.invoke(request.client, request.client, request.seq, op, request.started_ns)
        self._cluster.note(lambda: f"user {self.number} asks {request.client}/{request.seq}: {op!r}")

    def _draw(self) -> Any:
        """One operation, or a series."""
        habits, rand, draw = self.habits, self._rng.random, self._cluster.workload.draw
        if self._reads is not None:
            while self._is_read(op := draw(rand, habits, self.number)) is not self._reads:
                pass
            return op
        if not habits.series_share or rand() >= habits.series_share:
            return draw(rand, habits, self.number)
        length = 2 + int(rand() * (habits.series_length_max - 1))
        return tuple([draw(rand, habits, self.number) for _ in range(length)])

    def _ended(self, request: Request, *, is_old: bool) -> None:
        self.pending -= 1
        cluster, client, seq, end_ns = self._cluster, request.client, request.seq, request.finished_ns
        cluster.note(
            lambda: f"user {self.number}: {client}/{seq} is {request.outcome} {request.reason} {request.result!r}"
        )
        if is_old:
            pass
        elif request.outcome == OK:
            self.answered_count += 1
            result = self._as_told(request)
            self.answers.append((client, seq, result))
            cluster.history.ok(client, client, seq, result, end_ns)
        elif request.outcome == REFUSED:
            cluster.history.fail(client, client, seq, request.reason, end_ns)
        else:
            cluster.history.unknown(client, client, seq, request.reason, end_ns)
        cluster.scheduler.after(int(self._rng.random() * self.habits.think_ms), self._next)

    def _as_told(self, request: Request) -> Any:
        """What the answer said, as the model has it: of a series, the encoded list of what there was to say."""
        if type(request.op) is not tuple:
            return request.result
        assert self._series_type is not None
        return msgspec.msgpack.encode([self._series_type.brief(result) for result in request.result])

    # ---- trouble

    def _on_move(self, move: Move) -> None:
        self.redirects += move.cause == REDIRECT
        if self._rng.random() < self.habits.give_up_share:
            self._cluster.scheduler.after(0, partial(self._die, self._pool))

    def _die(self, pool: Pool) -> None:
        """The program ends, and is started again: a new session that knows nothing of the old one."""
        if pool is self._pool:
            pool.close()
            self._run_program()


def dial(cluster: "Cluster", user: int, name: str = "") -> Callable[[Address], Endpoint]:
    """How the programs of a user reach nodes: `Pool(endpoint=…)`."""
    nodes = {address: node for node, address in cluster.addresses.items()}

    def endpoint(address: Address) -> Endpoint:
        node = nodes[str(address)]
        machine, way = cluster.nodes[node], (user, node)

        def note(arrow: str, data: bytes) -> None:
            if arrow == "->":
                for payload in FrameReader(len(data)).feed(data):
                    cluster.invariants.on_frame(payload)
            if cluster.trace is not None:
                messages = [msgspec.msgpack.decode(payload) for payload in FrameReader(len(data)).feed(data)]
                cluster.note(lambda: f"user {user} {arrow} node {node}: {messages!r}")

        return Endpoint(
            cluster.scheduler,
            cluster.client_rng,
            machine,
            is_cut=lambda: way in cluster.unreachable or not machine.is_powered,
            is_cut_back=lambda: way in cluster.unreachable,
            note=note,
            who=Who(cluster.name, USER, name, cluster.scheduler.now_ms) if name else None,
        )

    return endpoint
