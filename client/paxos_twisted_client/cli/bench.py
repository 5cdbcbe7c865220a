"""The bench: clients that send random operations, and what they measured."""

import subprocess
import time
from array import array
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from twisted.internet.defer import Deferred

from paxos_twisted.apps.cli import ClientSide
from paxos_twisted.transport.interfaces import Clock, DelayedCall
from paxos_twisted_client.cli.statistics import GapMeter
from paxos_twisted_client.connection import NS
from paxos_twisted_client.history import HistoryWriter
from paxos_twisted_client.pool import Pool, Step
from paxos_twisted_client.session import OK, REFUSED, Request, WindowFullError


@dataclass(frozen=True, slots=True)
class BenchPlan:
    """What to do."""

    requests: int
    """Per client."""
    clients: int = 1
    outstanding: int = 1
    """Requests of one client that are unanswered at the same time; 1 is the lab's synchronous client."""
    rate: float | None = None
    """Requests per second over all clients, sent at their time whether or not answers come (open loop)."""
    batch: int = 1
    """Operations of one request; more than 1: requests are series, and counts and times are those of series."""
    seed: int = 0
    target: str = "first"
    """Which nodes the clients begin with, see `paxos_twisted_client.node_selection`."""
    spread: int = 1
    """Sessions of one client, each with a pool of its own, among which its requests go in turns."""
    workload: Mapping[str, Any] = field(default_factory=dict)
    """The application's own options, see `ClientSide.workload_of`."""


@dataclass(slots=True)
class Mark:
    """A command to run once that many requests have been answered."""

    at: int
    command: str
    time_ns: int | None = None
    """When it was started."""
    process: "subprocess.Popen[bytes] | None" = field(default=None, repr=False)


class BenchClient:
    """One client and what it has seen."""

    def __init__(self, bench: "Bench", process: int, pools: Sequence[Pool]) -> None:
        self.process = process
        self.pools = pools
        # A session has one series under way.
        self.sessions = [
            pool.session() for pool in pools for _ in range(bench.plan.outstanding if bench.is_series else 1)
        ]
        self.rtts_ns = array("q")  # of answered requests, in the order of the answers
        self.gap = GapMeter()
        self.sent = 0
        self.under_way = 0  # of those sent, requests that have not ended
        self.reads = 0  # answered, and no slot was taken
        self.rejected = 0  # answered, but the application said no
        self.refused = 0
        self.unknown = 0
        self._bench = bench
        draw = bench.side.workload(bench.plan.seed, process, bench.plan.workload).next
        batch = range(bench.plan.batch)
        self._draw: Callable[[], Any] = (lambda: tuple([draw() for _ in batch])) if bench.is_series else draw
        self._callback = self._on_done  # bound once, not for each request
        self._kept_op: Any = None  # drawn, but not taken by its session

    @property
    def answered(self) -> int:
        """Requests that a node answered."""
        return len(self.rtts_ns)

    @property
    def ended(self) -> int:
        """Requests that have ended, whatever the end."""
        return self.sent - self.under_way

    def steps_since(self, time_ns: int) -> Sequence[Step]:
        """What the client has done since then to find the leader."""
        return [step for pool in self.pools for step in pool.steps_since(time_ns)]

    def add(self, started_ns: int) -> bool:
        """Have one more request under way, if that is possible now."""
        if not self.under_way:
            self.gap.begin(started_ns)
        if not self._submit(started_ns):
            return False
        self.under_way += 1
        return True

    def fill(self) -> None:
        """Closed loop: have the planned number of requests under way, unless an old one holds the window up."""
        bench = self._bench
        while self.under_way < bench.plan.outstanding and self.sent < bench.quota and self.add(bench.now_ns()):
            pass

    def _submit(self, started_ns: int | None = None) -> bool:
        """Send the next operation; False: not now, as old requests hold up the window of the session whose turn it is.

        Requests go in turns, strictly: what one node cannot take waits, as the plan is to load all alike.
        """
        sessions = self.sessions
        op = self._draw() if self._kept_op is None else self._kept_op
        try:
            request = sessions[self.sent % len(sessions)].submit(op, self._callback, started_ns)
        except WindowFullError:
            self._kept_op = op
            return False
        self._kept_op = None
        self.sent += 1
        history = self._bench.history
        if history is not None:
            # The bytes leave at the end of this turn at the earliest: the line is true although it is written now.
            history.invoked(self.process, request, self._bench.now_ns())
        return True

    def _on_done(self, request: Request) -> None:
        bench = self._bench
        if request.outcome == OK:
            finished_ns = request.finished_ns
            self.rtts_ns.append(finished_ns - request.started_ns)
            self.gap.answered(finished_ns, request.sent_ns)
            if request.command is None:
                self.reads += 1
            if count := bench.count_rejections(request.op, request.result):
                self.rejected += count
        else:
            self._on_failure(request)
        for watch in bench.watchers:
            watch(self, request)
        if self.sent >= bench.quota or not self._submit():
            self.under_way -= 1  # else the next request has taken its place
        if self.under_way < bench.plan.outstanding:
            self._on_fewer(request)

    def _on_fewer(self, request: Request) -> None:
        """Fewer requests are under way than planned, as `request` has ended."""
        bench = self._bench
        if not self.under_way and request.outcome == OK:
            self.gap.end()
        if self.ended == bench.plan.requests:
            bench.on_client_done()
        self.fill()  # unless an old request still holds the window up

    def _on_failure(self, request: Request) -> None:
        self.gap.failed(request.finished_ns)
        if request.outcome == REFUSED:
            self.refused += 1
        elif not self._bench.stopped_ns:  # else it was under way at the end, which is nobody's failure, see `stop`
            self.unknown += 1
        # Replace the session if the cluster has forgotten it.
        for index, session in enumerate(self.sessions):
            if session.is_expired and session.client == request.client:
                self.sessions[index] = self.pools[index * len(self.pools) // len(self.sessions)].renew(session)


class Bench:
    """Runs a plan. `finished` fires once, when every request has ended or `stop` was called."""

    def __init__(
        self,
        reactor: Clock,
        pools: Sequence[Pool],
        plan: BenchPlan,
        *,
        side: ClientSide,
        history: HistoryWriter | None = None,
        marks: Sequence[Mark] = (),
        run: Callable[[str], "subprocess.Popen[bytes]"] | None = None,
    ) -> None:
        """Each client takes the next `plan.spread` pools, from the first again behind the last: pools of its own, or
        the same for all."""
        self.plan = plan
        self.total = plan.requests * plan.clients
        """Requests of all clients."""
        self.is_series = plan.batch > 1
        self.side = side
        self.pools = pools
        self.now_ns = pools[0].now_ns
        self.history = history
        self.marks = sorted(marks, key=lambda mark: mark.at)
        self.clients = [BenchClient(self, index, self._pools_of(index)) for index in range(plan.clients)]
        self.watchers: list[Callable[[BenchClient, Request], object]] = []
        """Called with each request that has ended."""
        self.quota = 0 if plan.rate else plan.requests
        """Requests that each client sends by itself, as others end. None in an open loop, and when the bench stops."""
        self.started_ns = 0
        self.stopped_ns = 0
        self.cpu_s = 0.0
        self.unwritten: list[str] = []
        """Sentences about files that were wanted and cannot be written."""
        self.finished: Deferred[None] = Deferred()
        self._reactor = reactor
        self._run = run or run_shell
        self._next_mark = 0
        self._counted = 0  # answers, for the marks
        self._clients_left = plan.clients
        self._tick: DelayedCall | None = None
        self._is_started = False
        self._is_stopped = False
        if history is not None:
            self.watchers.append(self._write_history)
            # Later, as it fails while a request is being sent or has just ended.
            history.on_failure = lambda: reactor.callLater(0, self.stop)
        if marks:
            self.watchers.append(self._count_for_marks)

    @property
    def answered(self) -> int:
        """Requests that a node answered."""
        return sum(client.answered for client in self.clients)

    @property
    def ended(self) -> int:
        """Requests that have ended, whatever the end."""
        return sum(client.ended for client in self.clients)

    @property
    def seconds(self) -> float:
        """How long it ran, or has run."""
        return ((self.stopped_ns if self._is_stopped else self.now_ns()) - self.started_ns) / NS

    def start(self) -> None:
        """Send the first requests."""
        self._is_started = True
        self.started_ns = self.now_ns()
        self.cpu_s = -time.process_time()
        self._run_marks()
        if self.plan.rate is not None:
            self._send_due()
            return
        for client in self.clients:
            client.fill()

    def stop(self) -> None:
        """Send no more. What is unanswered stays out of the report, as unanswered."""
        if self._is_stopped:
            return
        self._is_stopped = True
        self.quota = 0
        self.stopped_ns = self.now_ns()
        if not self._is_started:
            self.started_ns = self.stopped_ns
            self.cpu_s = -time.process_time()
        self.cpu_s += time.process_time()
        if self._tick is not None:
            self._tick.cancel()
            self._tick = None
        self.finished.callback(None)

    def count_rejections(self, op: Any, result: Any) -> int:
        """Count the operations in a request that the application rejected."""
        is_rejected = self.side.is_rejected
        return sum(map(is_rejected, op, result)) if self.is_series else is_rejected(op, result)

    def on_client_done(self) -> None:
        """All requests of a client have ended."""
        self._clients_left -= 1
        if not self._clients_left:
            self.stop()

    def _pools_of(self, index: int) -> list[Pool]:
        first, spread = index * self.plan.spread, self.plan.spread
        return [self.pools[number % len(self.pools)] for number in range(first, first + spread)]

    def _send_due(self) -> None:
        """Open loop: request i of client c is due at (i * clients + c) / rate seconds."""
        self._tick = None
        assert self.plan.rate is not None
        period_ns = NS / self.plan.rate
        now_ns = self.now_ns()
        next_ns: int | None = None
        for index, client in enumerate(self.clients):
            while client.sent < self.plan.requests:
                due_ns = self.started_ns + int((client.sent * self.plan.clients + index) * period_ns)
                if due_ns > now_ns:
                    next_ns = due_ns if next_ns is None else min(next_ns, due_ns)
                    break
                if not client.add(due_ns):
                    next_ns = now_ns  # it stays due, and its time runs
                    break
        if next_ns is not None:
            wait_s = max((next_ns - self.now_ns()) / NS, 0.001)
            self._tick = self._reactor.callLater(wait_s, self._send_due)

    def _write_history(self, client: BenchClient, request: Request) -> None:
        assert self.history is not None
        self.history.ended(client.process, request, client.steps_since(request.started_ns))

    def _count_for_marks(self, client: BenchClient, request: Request) -> None:
        if request.outcome == OK:
            self._counted += 1
            self._run_marks()

    def _run_marks(self) -> None:
        """Run the commands whose count has been reached."""
        while self._next_mark < len(self.marks) and self.marks[self._next_mark].at == self._counted:
            mark = self.marks[self._next_mark]
            self._next_mark += 1
            mark.time_ns = self.now_ns()
            mark.process = self._run(mark.command)


def run_shell(command: str) -> "subprocess.Popen[bytes]":
    """Start a shell command without waiting for it. What it prints goes to stderr: stdout is for our data."""
    arguments: Any = {"stdin": subprocess.DEVNULL, "stdout": 2}
    return subprocess.Popen(command, shell=True, **arguments)
