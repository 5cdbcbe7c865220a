"""A load generator that runs production clients and records every operation.

It uses the client library in the same way as `bankclient --bench`. In addition, it can run indefinitely, pause and
resume, and return the history recorded since the previous pause.
"""

import tempfile
from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IDelayedCall

from paxos_twisted.admin.consistency_check import LEADERLESS_ENGINES
from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
from paxos_twisted.apps.registry import APPLICATIONS, BUILTIN_APPS
from paxos_twisted.checker.failover.loaders import ClientTimeline, load_timelines
from paxos_twisted.checker.history import History, HistoryError, read_history
from paxos_twisted.common.types import ReconnectCause
from paxos_twisted_client.adapters.twisted import close_pool, make_reactor_io
from paxos_twisted_client.cli.benchmark.statistics import GapMeter, summarize
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import FAILED, OK, Request
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.node_selection import FIRST, ROUND_ROBIN, make_address_orders
from paxos_twisted_lab.harness.backend import Backend, RemoteHistory
from paxos_twisted_lab.harness.windowed_checker import AnyHistory, AnyOperation, append_operations

AUDIT_ATTEMPTS: Final = 5
"""Maximum number of attempts for each audit read. Each attempt has the normal request timeout."""

MULTI_KEY_FRACTION: Final = 0.05
"""Fraction of operations that access several keys. Higher values make the linearizability check slow."""

REQUEST_TIMEOUT_S: Final = 60.0
"""Time after which a client abandons a request."""

NS_PER_MS: Final = 1_000_000


class LoadError(Exception):
    """An audit read failed after all retries."""


class ClientLink(NamedTuple):
    """The message loss between clients and nodes, and the timeout that detects it."""

    loss: float = 0.0
    """The fraction of messages to drop."""
    read_timeout_s: float | None = None
    """The time to wait for an unresponsive node, or None for the client's default."""


RELIABLE_LINK: Final = ClientLink()


class Load:
    """A group of clients, each with its own connection.

    Args:
        backend: The cluster to connect to.
        keys: The number of accounts, keys, rooms or auctions. A small number increases contention.
        clients: The number of clients.
        rng: The source of all randomness.
        outstanding: The maximum pipeline depth. Client i keeps `1 + i % outstanding` requests in flight.
        requests: The number of requests per client, or None for no limit.
        think_s: The mean delay between a reply and the next request, or 0 for none.
        link: The behavior of the clients' connections.
        generator: The source of operations, or None for the application's default mix.
        is_disposable: Whether the cluster was created for this test. Otherwise, it may hold real data.
    """

    def __init__(  # noqa: PLR0913 - independent keyword options
        self,
        backend: Backend,
        *,
        keys: int,
        clients: int,
        rng: Random,
        outstanding: int = 1,
        requests: int | None = None,
        think_s: float = 0.0,
        link: ClientLink = RELIABLE_LINK,
        generator: OpGenerator | None = None,
        is_disposable: bool = False,
    ) -> None:
        self.backend = backend
        app = APPLICATIONS[backend.config.shared.application]
        self.generator = generator or app.make_generator()
        # A disposable cluster also gets listings and removals. The full mix of etcd can be checked only by the
        # simulator, and the same may hold for a custom application.
        has_full_mix = is_disposable and app.name in BUILTIN_APPS
        self.profile = WorkloadProfile(
            accounts=keys, transfer_share=MULTI_KEY_FRACTION, preserves_data=not has_full_mix
        )
        self.requests = requests
        self.think_s = think_s
        self.rng = rng
        self.completed = 0
        """Number of successful requests. This and the other counters are cumulative."""
        self.rejected = 0
        self.unknown = 0
        self.verification_reads = 0
        """Number of requests that `audit` has sent."""
        self.reads = 0
        """Number of successful reads that bypassed the log."""
        self.read_retries = 0
        """Number of read retries. Reads are not deduplicated, so each retry may be executed."""
        self.is_paused = True
        self.history: AnyHistory = History()
        """Operations recorded since the last call to `take_history`."""
        self.remote_timelines: list[ClientTimeline] = []
        """Timelines of clients on other hosts. See `merge_remote_history`."""
        self.observers: list[Callable[[_Client, Request], object]] = []
        """Callbacks for each completed request."""
        self.read_types = app.state_machine().read_types
        timeouts = Timeouts(request_s=REQUEST_TIMEOUT_S, read_s=link.read_timeout_s or Timeouts().read_s)
        shared = backend.config.shared
        addresses = [node.address for node in backend.config.nodes]
        # With a leaderless engine, spread the clients across the nodes.
        address_lists = make_address_orders(ROUND_ROBIN if shared.engine in LEADERLESS_ENGINES else FIRST, addresses)
        self.clients = [
            _Client(
                self,
                index,
                Pool(
                    address_lists[index % len(address_lists)],
                    cluster=shared.cluster,
                    application=app.name,
                    timeouts=timeouts,
                    identity=backend.identity,
                    io=make_reactor_io(
                        backend.clock,
                        loss=link.loss,
                        rng=Random(rng.getrandbits(64)),
                        now_ns=backend.now_ns,
                        endpoint=backend.dial,
                    ),
                ),
                1 + index % outstanding,
            )
            for index in range(clients)
        ]

    @property
    def is_done(self) -> bool:
        """Whether every client has finished all of its requests."""
        return all(client.issued == self.requests and not client.in_flight for client in self.clients)

    @property
    def is_at_limit(self) -> bool:
        """Whether a client has sent all the requests that it may send. See `reserve_requests`."""
        return any(client.issued == client.limit for client in self.clients)

    @property
    def active_clients(self) -> int:
        """The number of local and remote clients that have sent requests other than verification reads."""
        return sum(client.issued > 0 for client in self.clients) + len(self.remote_timelines)

    @property
    def timelines(self) -> list[ClientTimeline]:
        """The timeline of each client since the last call to `clear_timelines`."""
        return [*(client.timeline for client in self.clients), *self.remote_timelines]

    def run(self) -> None:
        """Start or resume the clients."""
        self.is_paused = False
        for client in self.clients:
            client.fill_pipeline()

    def pause(self) -> Deferred[None]:
        """Stop sending new requests, and return a Deferred that fires when none are in flight."""
        self.is_paused = True
        return DeferredList([client.when_idle() for client in self.clients]).addCallback(lambda _: None)

    @contextmanager
    def reserve_requests(self) -> Iterator[None]:
        """Let each client use only a quarter of its remaining requests, so that a finite load outlasts the block."""
        for client in self.clients:
            client.limit = self.requests and client.issued + (self.requests - client.issued) // 4
        try:
            yield
        finally:
            for client in self.clients:
                is_held, client.limit = client.issued == client.limit, self.requests
                if is_held and not self.is_paused:
                    client.fill_pipeline()

    async def audit(self) -> list[AnyOperation]:
        """Read the whole state while the clients are paused, and return the recorded read operations.

        A request with an unknown outcome could still take effect much later. Each client with such a request therefore
        first sends another request in the same session. It acknowledges all earlier requests, so the session table
        rejects any late copy, and the state that the audit reads is final.

        Raises:
            LoadError: A read failed.
        """
        assert self.is_paused
        generator = self.generator
        make_reads = generator.make_reserved_reads if self.profile.preserves_data else generator.make_final_reads
        read_ops = make_reads(self.profile.accounts)
        for client in self.clients:
            if client.in_doubt and read_ops:
                await client.execute_with_retries(read_ops[0])
                client.in_doubt = False
        operations: list[AnyOperation] = []
        for index, op in enumerate(read_ops):
            request = await self.clients[index % len(self.clients)].execute_with_retries(op)
            operation = self.history.find(request.client, request.seq)
            assert operation is not None
            operations.append(operation)
        return operations

    def merge_remote_history(self, remote: RemoteHistory) -> None:
        """Merge the history of a client on another host.

        Raises:
            LoadError: The history is malformed or incomplete.
        """
        model = APPLICATIONS[self.backend.config.shared.application].make_model()
        with tempfile.NamedTemporaryFile() as file:
            file.writelines(remote.lines)
            file.flush()
            try:
                history = read_history([Path(file.name)], model)
            except HistoryError as error:
                raise LoadError(f"the history from {remote.host} is invalid: {error}") from error
        if history.incomplete_sources:  # The merged history would pass for a whole one.
            raise LoadError(f"the history from {remote.host} is incomplete")
        for operation in history.operations:  # Widen each interval by the clock uncertainty.
            operation.call -= self.backend.uncertainty_ns
            operation.end = None if operation.end is None else operation.end + self.backend.uncertainty_ns
        append_operations(self.history, history.operations)
        (timeline,) = load_timelines(line.decode() for line in remote.lines)
        timeline.client = remote.host
        self.remote_timelines.append(timeline)
        self.completed += history.count("ok")
        self.rejected += history.count("fail")
        self.unknown += history.count("unknown") + history.count("open")
        self.reads += remote.reads

    def take_history(self) -> AnyHistory:
        """Return the history and start a new one. The clients must be paused and idle."""
        assert self.is_paused
        history, self.history = self.history, History()
        return history

    def clear_timelines(self) -> None:
        """Discard the clients' timelines. The clients must be paused."""
        assert self.is_paused
        for client in self.clients:
            client.timeline = ClientTimeline(client.name)

    def longest_wait_ms(self, from_ns: int, until_ns: int) -> float:
        """Return the full length of the longest wait for a reply that ended in the interval."""
        waits = (timeline.find_longest_outage(from_ns, until_ns) for timeline in self.timelines)
        return max((wait.duration_ns for wait in waits if wait is not None), default=0) / NS_PER_MS

    def count_replies(self) -> list[int]:
        """Return the number of replies that each client has received."""
        return [len(client.rtts_ns) for client in self.clients]

    def all_served_since(self, reply_counts: Sequence[int]) -> bool:
        """Return whether every client is done or has completed a request sent after the `count_replies` snapshot."""
        pairs = zip(self.clients, reply_counts, strict=True)
        return all(client.is_done or len(client.rtts_ns) > count + client.outstanding for client, count in pairs)

    def statistics(self) -> list[dict[str, Any]]:
        """Return latency statistics in milliseconds: one row per client, followed by a row for all clients."""
        samples = [(client.name, client.rtts_ns, client.max_gap_ns) for client in self.clients if client.issued]
        for timeline in self.remote_timelines:
            outage = timeline.find_longest_outage(0, self.backend.now_ns())
            samples.append(
                (
                    timeline.client,
                    array("q", (rtt_ns for _, rtt_ns in timeline.replies)),
                    outage.duration_ns if outage else 0,
                )
            )
        all_rtts_ns = [rtt_ns for _, rtts_ns, _ in samples for rtt_ns in rtts_ns]
        max_gap_ns = max((max_gap_ns for _, _, max_gap_ns in samples), default=0)
        return [_build_statistics_row(*sample) for sample in [*samples, ("total", all_rtts_ns, max_gap_ns)]]

    def reconnects(self) -> dict[str, int]:
        """Return the number of reconnections by cause."""
        totals = {cause: sum(client.pool.log.reconnects[cause] for client in self.clients) for cause in ReconnectCause}
        return {cause: count for cause, count in totals.items() if count}

    async def close(self) -> None:
        """Stop the clients and close their connections."""
        self.is_paused = True
        for client in self.clients:
            client.cancel()
        for client in self.clients:
            await close_pool(client.pool)


class _Client:
    def __init__(self, load: Load, process: int, pool: Pool, outstanding: int) -> None:
        self.pool = pool
        self.pools: Sequence[Pool] = (pool,)
        self.gap = GapMeter()
        self.outstanding = outstanding
        self.name = str(process + 1)
        self.timeline = ClientTimeline(self.name)
        self.rtts_ns = array("q")
        """Round-trip times of successful requests, excluding audit reads."""
        self.max_gap_ns = 0
        self.issued = 0
        self.limit = load.requests
        """The value of `issued` at which the client stops, or None."""
        self.in_flight = 0
        self.in_doubt = False
        self._load = load
        self._process = process
        self._session = pool.open_session()
        self._think_timers: set[IDelayedCall] = set()
        self._idle_waiters: list[Deferred[None]] = []

    @property
    def is_done(self) -> bool:
        return self.issued == self._load.requests and not self.in_flight

    def fill_pipeline(self) -> None:
        for _ in range(self.outstanding - self.in_flight - len(self._think_timers)):
            self._send_next()

    def cancel(self) -> None:
        for call in self._think_timers:
            call.cancel()
        self._think_timers.clear()

    def when_idle(self) -> Deferred[None]:
        self.cancel()
        done: Deferred[None] = Deferred()
        self._idle_waiters.append(done)
        self._check_idle()
        return done

    async def execute_with_retries(self, op: Any) -> Request:
        for _ in range(AUDIT_ATTEMPTS):
            done: Deferred[Request] = Deferred()
            self._submit(op, done)
            request = await done
            if request.outcome == OK:
                return request
        raise LoadError(f"audit read {op} failed: {request.text or request.reason}")

    def _send_next(self) -> None:
        load = self._load
        if self.issued != self.limit:
            self.issued += 1
            self._submit(load.generator.generate(load.rng.random, load.profile, self._process))

    def _submit(self, op: Any, done: Deferred[Request] | None = None) -> None:
        self.in_flight += 1
        self._load.verification_reads += done is not None

        def on_done(request: Request) -> None:
            self._on_done(request, is_audit=done is not None)
            if done is not None:
                done.callback(request)

        request = self._session.submit(op, on_done)
        self.gap.start_waiting(request.started_ns)
        if done is None:  # Verification reads are not part of the load.
            self.timeline.on_invoke((request.client, request.seq), request.started_ns)
        self._load.history.invoke(self._process, request.client, request.seq, op, request.started_ns)

    def _on_done(self, request: Request, *, is_audit: bool) -> None:
        load = self._load
        self.in_flight -= 1
        self._record(request)
        if not is_audit:
            self._record_timing(request)
        if request.outcome == OK:
            self.gap.on_reply(request.finished_ns)
            if not self.in_flight:
                self.gap.end()
            load.completed += 1
            load.reads += request.command is None
            if type(request.op) in load.read_types:
                load.read_retries += max(0, request.attempts - 1)
        else:
            self.gap.on_failure(request.finished_ns)
            if request.outcome == FAILED:
                load.rejected += 1
            else:
                load.unknown += 1
                self.in_doubt = True
            if self._session.is_expired and request.client == self._session.client:
                # Late requests from the old session are rejected as expired.
                self._session = self.pool.renew(self._session)
        for observer in load.observers:
            observer(self, request)
        if load.is_paused:
            self._check_idle()
        elif load.think_s:
            self._schedule_next()
        else:
            self.fill_pipeline()

    def _record(self, request: Request) -> None:
        """Record a completion in the history."""
        history = self._load.history
        now_ns = request.finished_ns
        key = (self._process, request.client, request.seq)
        if request.outcome == OK:
            history.ok(*key, request.result, now_ns)
        elif request.outcome == FAILED:
            history.fail(*key, request.reason, now_ns)
        else:
            history.unknown(*key, request.reason, now_ns)

    def _record_timing(self, request: Request) -> None:
        key = (request.client, request.seq)
        now_ns = request.finished_ns
        is_ok = request.outcome == OK
        steps = self.pool.log.steps_since(request.started_ns)
        waited_ns = self.timeline.on_complete(key, now_ns, is_ok=is_ok, sent_ns=request.sent_ns, steps=steps)
        if is_ok:
            self.rtts_ns.append(now_ns - request.started_ns)
            self.max_gap_ns = max(self.max_gap_ns, waited_ns)

    def _schedule_next(self) -> None:
        load = self._load

        def on_timer() -> None:
            self._think_timers.discard(call)
            self._send_next()

        call = load.backend.clock.callLater(load.rng.expovariate(1 / load.think_s), on_timer)
        self._think_timers.add(call)

    def _check_idle(self) -> None:
        if not self.in_flight:
            waiters, self._idle_waiters = self._idle_waiters, []
            for done in waiters:
                done.callback(None)


def _build_statistics_row(name: str, rtts_ns: Sequence[int], max_gap_ns: int) -> dict[str, Any]:
    summary = summarize(rtts_ns)
    return {
        "client": name,
        "count": summary.count,
        "mean": summary.mean / NS_PER_MS,
        "min": summary.minimum / NS_PER_MS,
        "max": summary.maximum / NS_PER_MS,
        "median": summary.median / NS_PER_MS,
        "stdev": summary.deviation / NS_PER_MS,
        "p99": summary.percentile_99 / NS_PER_MS,
        "gap_ms": max_gap_ns / NS_PER_MS,
    }
