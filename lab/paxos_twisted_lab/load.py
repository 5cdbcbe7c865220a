"""A load generator that runs production clients and records every operation.

It uses the client library in the same way as `bankclient --bench`. In addition, it can run indefinitely, pause and
resume, and return the history recorded since the previous pause.
"""

from array import array
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList

from paxos_twisted.admin.consistency_check import LEADERLESS
from paxos_twisted.apps.generator import Habits
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.failover.loaders import Calls, calls_of_history
from paxos_twisted.checker.history import History, read_history
from paxos_twisted.transport.interfaces import DelayedCall
from paxos_twisted_client.cli.statistics import GapMeter, summarize
from paxos_twisted_client.connection import CAUSES
from paxos_twisted_client.node_selection import FIRST, ROUND_ROBIN, starts
from paxos_twisted_client.pool import Pool
from paxos_twisted_client.session import OK, REFUSED, Request
from paxos_twisted_client.timeouts import Patience
from paxos_twisted_lab.backend import World
from paxos_twisted_lab.windowed_checker import AnyHistory, AnyOperation, append

AUDIT_ATTEMPTS: Final = 5
"""Maximum number of attempts for each audit read. Each attempt has the normal request timeout."""

MANY_KEYS_SHARE: Final = 0.05
"""Fraction of operations that access several keys. Higher values make the linearizability check slow."""

REQUEST_S: Final = 60.0
"""Time after which a client abandons a request."""

MS: Final = 1_000_000


class LoadError(Exception):
    """An audit read failed after all retries."""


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
        loss: The fraction of messages between clients and nodes to drop.
        read_timeout_s: The time to wait for an unresponsive node, or None for the client's default.
    """

    def __init__(
        self,
        world: World,
        *,
        keys: int,
        clients: int,
        rng: Random,
        outstanding: int = 1,
        requests: int | None = None,
        think_s: float = 0.0,
        loss: float = 0.0,
        read_s: float | None = None,
    ) -> None:
        self.world = world
        app = APPLICATIONS[world.config.shared.application]
        self.users = app.users()
        self.habits = Habits(accounts=keys, transfer_share=MANY_KEYS_SHARE)
        self.requests = requests
        self.think_s = think_s
        self.rng = rng
        self.answered = 0
        """Number of successful requests. This and the other counters are cumulative."""
        self.refused = 0
        self.unknown = 0
        self.reads = 0
        """Number of successful reads that bypassed the log."""
        self.rereads = 0
        """Number of read retries. Reads are not deduplicated, so each retry may be executed."""
        self.is_resting = True
        self.history: AnyHistory = History()
        """Operations recorded since the last call to `take_history`."""
        self.guests: Sequence[Calls] = ()
        """Timelines of clients on other hosts. See `merge_remote_history`."""
        self.watchers: list[Callable[[_Client, Request], object]] = []
        """Callbacks for each completed request."""
        self.read_types = app.state_machine().read_types
        patience = Patience(request_s=REQUEST_S, read_s=read_s or Patience().read_s)
        shared, addresses = world.config.shared, [node.address for node in world.config.nodes]
        # With a leaderless engine, spread the clients across the nodes.
        orders = starts(ROUND_ROBIN if shared.engine in LEADERLESS else FIRST, addresses)
        self.clients = [
            _Client(
                self,
                index,
                Pool(
                    world.clock,
                    orders[index % len(orders)],
                    cluster=shared.cluster,
                    application=app.name,
                    patience=patience,
                    loss=loss,
                    rng=Random(rng.getrandbits(64)),
                    now_ns=world.now_ns,
                    endpoint=world.dial,
                    identity=world.identity,
                ),
                1 + index % outstanding,
            )
            for index in range(clients)
        ]

    @property
    def is_done(self) -> bool:
        """Whether every client has finished all of its requests."""
        return all(client.made == self.requests and not client.under_way for client in self.clients)

    @property
    def calls(self) -> list[Calls]:
        """The timeline of each client since the last call to `clear_timelines`."""
        return [*(client.calls for client in self.clients), *self.guests]

    def run(self) -> None:
        """Start or resume the clients."""
        self.is_resting = False
        for client in self.clients:
            client.go_on()

    def rest(self) -> "Deferred[None]":
        """Stop sending new requests, and return a Deferred that fires when none are in flight."""
        self.is_resting = True
        return DeferredList([client.when_idle() for client in self.clients]).addCallback(lambda _: None)

    async def audit(self) -> list[AnyOperation]:
        """Read the whole state while the clients are paused, and return the recorded read operations.

        A request with an unknown outcome could still take effect much later. Each client with such a request therefore
        first sends another request in the same session. It acknowledges all earlier requests, so the session table
        rejects any late copy, and the state that the audit reads is final.

        Raises:
            LoadError: A read failed.
        """
        assert self.is_resting
        readings = self.users.readings(self.habits.accounts)
        for client in self.clients:
            if client.in_doubt:
                await client.ask_until_answered(readings[0])
                client.in_doubt = False
        found: list[AnyOperation] = []
        for index, op in enumerate(readings):
            request = await self.clients[index % len(self.clients)].ask_until_answered(op)
            operation = self.history.find(request.client, request.seq)
            assert operation is not None
            found.append(operation)
        return found

    def join(self, path: Path, reads: int) -> None:
        """Merge a history from clients on other hosts. `reads` is the number of requests that bypassed the log."""
        history = read_history([path], APPLICATIONS[self.world.config.shared.application].rules())
        for one in history.operations:  # Widen each interval by the clock uncertainty.
            one.call -= self.world.uncertainty_ns
            one.end = None if one.end is None else one.end + self.world.uncertainty_ns
        append(self.history, history.operations)
        self.guests = calls_of_history(path.read_bytes().splitlines())
        self.answered += history.count("ok")
        self.refused += history.count("fail")
        self.unknown += history.count("unknown") + history.count("open")
        self.reads += reads

    def take(self) -> AnyHistory:
        """Return the history and start a new one. The clients must be paused and idle."""
        assert self.is_resting
        taken, self.history = self.history, History()
        return taken

    def forget(self) -> None:
        """Discard the clients' timelines. The clients must be paused."""
        assert self.is_resting
        for client in self.clients:
            client.calls = Calls(client.name)

    def longest_wait_ms(self, from_ns: int) -> float:
        """Return the longest time that any client waited for a reply, counting only time after `from_ns`."""
        now_ns = self.world.now_ns()
        waits = [call.longest_wait(from_ns, now_ns) for call in self.calls]
        return max((wait.end_ns - max(wait.start_ns, from_ns) for wait in waits if wait is not None), default=0) / MS

    def answers(self) -> list[int]:
        """Return the number of replies that each client has received."""
        return [len(client.rtts_ns) for client in self.clients]

    def all_served_since(self, before: Sequence[int]) -> bool:
        """Return whether every client is done or has completed a request sent after the `count_replies` snapshot."""
        pairs = zip(self.clients, before, strict=True)
        return all(client.is_done or len(client.rtts_ns) > answers + client.outstanding for client, answers in pairs)

    def statistics(self) -> list[dict[str, Any]]:
        """Return latency statistics in milliseconds: one row per client, followed by a row for all clients."""
        found = [(client.name, client.rtts_ns, client.longest_ns) for client in self.clients if client.made]
        for guest in self.guests:
            wait = guest.longest_wait(0, self.world.now_ns())
            found.append(
                (guest.client, array("q", (rtt_ns for _, rtt_ns in guest.answers)), wait.length_ns if wait else 0)
            )
        everything = [rtt_ns for _, rtts_ns, _ in found for rtt_ns in rtts_ns]
        longest_ns = max((longest_ns for _, _, longest_ns in found), default=0)
        return [_statistics(*one) for one in [*found, ("together", everything, longest_ns)]]

    def reconnects(self) -> dict[str, int]:
        """Return the number of reconnections by cause."""
        sums = {cause: sum(client.pool.reconnects[cause] for client in self.clients) for cause in CAUSES}
        return {cause: count for cause, count in sums.items() if count}

    async def close(self) -> None:
        """Stop the clients and close their connections."""
        self.is_resting = True
        for client in self.clients:
            client.cancel()
        for client in self.clients:
            await client.pool.close()


class _Client:
    def __init__(self, load: Load, process: int, pool: Pool, outstanding: int) -> None:
        self.pool = pool
        self.pools: Sequence[Pool] = (pool,)
        self.gap = GapMeter()
        self.outstanding = outstanding
        self.name = str(process + 1)
        self.calls = Calls(self.name)
        self.rtts_ns = array("q")
        """Round-trip times of successful requests, excluding audit reads."""
        self.longest_ns = 0
        self.made = 0
        self.under_way = 0
        self.in_doubt = False
        self._load = load
        self._process = process
        self._session = pool.session()
        self._thinking: set[DelayedCall] = set()
        self._idle: list[Deferred[None]] = []

    @property
    def is_done(self) -> bool:
        return self.made == self._load.requests and not self.under_way

    def go_on(self) -> None:
        for _ in range(self.outstanding - self.under_way - len(self._thinking)):
            self._ask()

    def cancel(self) -> None:
        for call in self._thinking:
            call.cancel()
        self._thinking.clear()

    def when_idle(self) -> "Deferred[None]":
        self.cancel()
        done: Deferred[None] = Deferred()
        self._idle.append(done)
        self._check_idle()
        return done

    async def ask_until_answered(self, op: Any) -> Request:
        for _ in range(AUDIT_ATTEMPTS):
            done: Deferred[Request] = Deferred()
            self._submit(op, done)
            request = await done
            if request.outcome == OK:
                return request
        raise LoadError(f"{op} could not be read: {request.text or request.reason}")

    def _ask(self) -> None:
        load = self._load
        if self.made != load.requests:
            self.made += 1
            self._submit(load.users.draw(load.rng.random, load.habits, self._process))

    def _submit(self, op: Any, done: "Deferred[Request] | None" = None) -> None:
        self.under_way += 1

        def on_done(request: Request) -> None:
            self._on_done(request, is_audit=done is not None)
            if done is not None:
                done.callback(request)

        request = self._session.submit(op, on_done)
        self.gap.begin(request.started_ns)
        self.calls.invoked((request.client, request.seq), request.started_ns)
        self._load.history.invoke(self._process, request.client, request.seq, op, request.started_ns)

    def _on_done(self, request: Request, *, is_audit: bool) -> None:
        load = self._load
        self.under_way -= 1
        waited_ns = self._record(request)
        if request.outcome == OK:
            self.gap.answered(request.finished_ns)
            if not self.under_way:
                self.gap.end()
            load.answered += 1
            load.reads += request.command is None
            if type(request.op) in load.read_types:
                load.rereads += max(0, request.attempts - 1)
            if not is_audit:
                self.rtts_ns.append(request.finished_ns - request.started_ns)
                self.longest_ns = max(self.longest_ns, waited_ns)
        else:
            self.gap.failed(request.finished_ns)
            if request.outcome == REFUSED:
                load.refused += 1
            else:
                load.unknown += 1
                self.in_doubt = True
            if self._session.is_expired and request.client == self._session.client:
                # Late requests from the old session are rejected as expired.
                self._session = self.pool.renew(self._session)
        for watcher in load.watchers:
            watcher(self, request)
        if load.is_resting:
            self._check_idle()
        elif load.think_s:
            self._think()
        else:
            self.go_on()

    def _record(self, request: Request) -> int:
        """Record a completion, and return how long the client had been waiting for any reply, in nanoseconds."""
        history, now_ns = self._load.history, request.finished_ns
        key = (self._process, request.client, request.seq)
        is_answer = request.outcome == OK
        if is_answer:
            history.ok(*key, request.result, now_ns)
        elif request.outcome == REFUSED:
            history.fail(*key, request.reason, now_ns)
        else:
            history.unknown(*key, request.reason, now_ns)
        steps = self.pool.steps_since(request.started_ns)
        return self.calls.ended(key[1:], now_ns, is_answer=is_answer, sent_ns=request.sent_ns, steps=steps)

    def _think(self) -> None:
        load = self._load

        def go_on() -> None:
            self._thinking.discard(call)
            self._ask()

        call = load.world.clock.callLater(load.rng.expovariate(1 / load.think_s), go_on)
        self._thinking.add(call)

    def _check_idle(self) -> None:
        if not self.under_way:
            idle, self._idle = self._idle, []
            for done in idle:
                done.callback(None)


def _statistics(name: str, rtts_ns: Sequence[int], longest_ns: int) -> dict[str, Any]:
    summary = summarize(rtts_ns)
    return {
        "client": name,
        "count": summary.count,
        "mean": summary.mean / MS,
        "min": summary.minimum / MS,
        "max": summary.maximum / MS,
        "median": summary.median / MS,
        "stdev": summary.deviation / MS,
        "p99": summary.percentile_99 / MS,
        "gap_ms": longest_ns / MS,
    }
