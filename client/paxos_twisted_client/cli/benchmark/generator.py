"""The load generator behind `--bench`, with closed-loop and open-loop modes."""

import subprocess
import time
from array import array
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from paxos_twisted.apps.cli import AppCli
from paxos_twisted_client.cli.benchmark.statistics import GapMeter
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.discovery_log import DiscoveryStep
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import FAILED, OK, Request, WindowFullError
from paxos_twisted_client.history import HistoryWriter

STALL_NOTICE_S: Final = 5
"""The time without any result after which a benchmark says why it is waiting. A failover takes much less."""
STALL_LIMIT_S: Final = 20
"""The time without any result after which a benchmark gives up, unless the request timeout is longer."""


@dataclass(frozen=True, slots=True)
class BenchPlan:
    """The parameters of a benchmark."""

    requests: int
    """The number of requests per client."""
    clients: int = 1
    outstanding: int = 1
    """The number of requests in flight per client. The course's synchronous client uses 1."""
    rate: float | None = None
    """The total requests per second, sent regardless of replies (open loop), or None for a closed loop."""
    seed: int = 0
    target: str = "first"
    """The node selection strategy; see `paxos_twisted_client.node_selection`."""
    pools_per_client: int = 1
    """The number of pools over which each client distributes its requests round-robin."""
    duration_s: float | None = None
    """The time after which to stop sending, even if requests remain, or None for no limit."""
    workload: Mapping[str, Any] = field(default_factory=dict)
    """Application-specific options from `AppCli.pop_workload_options`."""


@dataclass(slots=True)
class Trigger:
    """A shell command to run once `threshold` requests have returned a result."""

    threshold: int
    command: str
    time_ns: int | None = None
    """The time at which the command started, or None if it has not."""
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)


class BenchClient:
    """One load-generating client and its measurements."""

    def __init__(self, bench: Bench, process: int, pools: Sequence[Pool]) -> None:
        self.process = process
        self.pools = pools
        self.sessions = [pool.open_session() for pool in pools]
        self.rtts_ns = array("q")  # Round-trip times, in completion order.
        self.gap = GapMeter()
        self.sent = 0
        self.in_flight = 0
        self.reads = 0  # Completed reads that bypassed the log.
        self.rejected = 0  # Operations rejected by the application.
        self.failed = 0  # Requests that failed without being applied.
        self.unknown = 0  # Requests that may or may not have been applied.
        self.unsupported = 0  # Requests of either kind that the active version of the application does not have.
        self._bench = bench
        self._next_op = bench.app_cli.make_workload(bench.plan.seed, process, bench.plan.workload).next
        self._callback = self._on_done  # Avoid creating a bound method for each request.
        self._retry_op: Any = None  # Generated, but not submitted because the window was full.

    @property
    def answered(self) -> int:
        """The number of requests that returned a result."""
        return len(self.rtts_ns)

    @property
    def completed(self) -> int:
        """The number of completed requests, regardless of outcome."""
        return self.sent - self.in_flight

    def steps_since(self, time_ns: int) -> Sequence[DiscoveryStep]:
        """Return the leader discovery steps of all this client's pools since `time_ns`."""
        return [step for pool in self.pools for step in pool.log.steps_since(time_ns)]

    def start_request(self, started_ns: int) -> bool:
        """Start an additional request, or return False if the session's window is full."""
        if not self.in_flight:
            self.gap.start_waiting(started_ns)
        if not self._submit(started_ns):
            return False
        self.in_flight += 1
        return True

    def fill_window(self) -> None:
        """Start requests until the planned number is in flight, the window is full or all requests are sent."""
        bench = self._bench
        while (
            self.in_flight < bench.plan.outstanding
            and self.sent < bench.closed_loop_limit
            and self.start_request(bench.now_ns())
        ):
            pass

    def _submit(self, started_ns: int | None = None) -> bool:
        """Submit the next operation, or return False if the next session's window is full.

        Sessions are used in strict rotation, even if one is blocked, so that all nodes get the same load.
        """
        sessions = self.sessions
        op = self._next_op() if self._retry_op is None else self._retry_op
        try:
            request = sessions[self.sent % len(sessions)].submit(op, self._callback, started_ns)
        except WindowFullError:
            self._retry_op = op
            return False
        self._retry_op = None
        self.sent += 1
        history = self._bench.history
        if history is not None:
            # The request is not flushed before the end of this reactor turn, so this timestamp precedes the send.
            history.record_invocation(self.process, request, self._bench.now_ns())
        return True

    def _on_done(self, request: Request) -> None:
        bench = self._bench
        if request.outcome == OK:
            finished_ns = request.finished_ns
            self.rtts_ns.append(finished_ns - request.started_ns)
            self.gap.on_reply(finished_ns, request.sent_ns)
            if request.command is None:
                self.reads += 1
            if bench.app_cli.is_rejected(request.op, request.result):
                self.rejected += 1
        else:
            self._on_failure(request)
        for observer in bench.observers:
            observer(self, request)
        if self.sent >= bench.closed_loop_limit or not self._submit():
            self.in_flight -= 1  # No new request replaced this one.
        if self.in_flight < bench.plan.outstanding:
            self._on_window_open(request)

    def _on_window_open(self, request: Request) -> None:
        """Handle a completion that left fewer requests in flight than planned."""
        bench = self._bench
        if not self.in_flight and request.outcome == OK:
            self.gap.end()
        if self.completed == bench.plan.requests or (bench.is_out_of_time and not self.in_flight):
            bench.on_client_done()
        self.fill_window()

    def _on_failure(self, request: Request) -> None:
        self.gap.on_failure(request.finished_ns)
        if self._bench.stopped_ns:  # Requests interrupted by `Bench.stop` are not failures.
            return
        self._bench.last_failure = request
        if request.outcome == FAILED:
            self.failed += 1
        else:
            self.unknown += 1
        # The outcome of such a request is unknown if an earlier attempt was lost, as happens in a rolling restart.
        if request.reason == "unsupported":
            self.unsupported += 1
        # Replace the session if it has expired.
        for index, session in enumerate(self.sessions):
            if session.is_expired and session.client == request.client:
                self.sessions[index] = self.pools[index].renew(session)


class Bench:
    """A benchmark run. `finished` fires when all requests have completed, the run gives up, or `stop` is called."""

    def __init__(
        self,
        reactor: IReactorTime,
        pools: Sequence[Pool],
        plan: BenchPlan,
        *,
        app_cli: AppCli,
        history: HistoryWriter | None = None,
        triggers: Sequence[Trigger] = (),
        run_command: Callable[[str], subprocess.Popen[bytes]] | None = None,
        notify: Callable[[str], object] = lambda text: None,
    ) -> None:
        """Create the clients, assigning each the next `plan.pools_per_client` pools.

        The assignment wraps around, so clients share pools if there are too few. `notify` receives a message
        whenever the run stalls.
        """
        self.plan = plan
        self.is_out_of_time = False
        """Whether `plan.duration_s` has passed, so that only the requests in flight remain."""
        self.app_cli = app_cli
        self.pools = pools
        self.now_ns = pools[0].now_ns
        self.history = history
        self.triggers = sorted(triggers, key=lambda trigger: trigger.threshold)
        self.clients = [BenchClient(self, index, self._select_pools(index)) for index in range(plan.clients)]
        self.observers: list[Callable[[BenchClient, Request], object]] = []
        """Callbacks invoked with the client and the request on every completion."""
        self.closed_loop_limit = 0 if plan.rate else plan.requests
        """The number of requests that each client sends in a closed loop. It is 0 in an open loop and after `stop`."""
        self.started_ns = 0
        self.stopped_ns = 0
        self.cpu_s = 0.0
        self.write_errors: list[str] = []
        """Error messages for output files that could not be written."""
        self.last_failure: Request | None = None
        """The latest request that failed or has an unknown outcome."""
        self.give_up_reason = ""
        """Why the run stopped for lack of results, or "" if it did not."""
        self.finished: Deferred[None] = Deferred()
        self._reactor = reactor
        self._run_command = run_command or run_shell
        self._next_trigger = 0
        self._reply_count = 0  # Counted only if there are triggers.
        self._clients_left = plan.clients
        self._send_timer: IDelayedCall | None = None
        self._duration_timer: IDelayedCall | None = None
        self._progress_timer: IDelayedCall | None = None
        self._notify = notify
        self._stalled_s = 0
        self._is_started = False
        self._is_stopped = False
        if history is not None:
            self.observers.append(self._write_history)
            # Defer the stop, because a write fails in the middle of submitting or completing a request.
            history.on_failure = lambda: reactor.callLater(0, self.stop)
        if triggers:
            self.observers.append(self._count_reply)

    @property
    def total(self) -> int:
        """The planned number of requests across all clients. With a time limit, only those that were sent count."""
        if self.plan.duration_s is not None:
            return sum(client.sent for client in self.clients)
        return self.plan.requests * self.plan.clients

    @property
    def answered(self) -> int:
        """The number of requests that returned a result, across all clients."""
        return sum(client.answered for client in self.clients)

    @property
    def completed(self) -> int:
        """The number of completed requests across all clients, regardless of outcome."""
        return sum(client.completed for client in self.clients)

    @property
    def unfinished(self) -> int:
        """The number of planned requests that were not sent, or were still in flight when the run stopped.

        Closing the pools afterward completes the latter, so `completed` would count them although they have no outcome.
        """
        return self.total - sum(client.answered + client.failed + client.unknown for client in self.clients)

    @property
    def seconds(self) -> float:
        """The elapsed time so far, or the total duration once stopped."""
        return ((self.stopped_ns if self._is_stopped else self.now_ns()) - self.started_ns) / NS_PER_S

    @property
    def error(self) -> str:
        """Why the run gave up or its requests failed, or "" if neither happened."""
        return self.give_up_reason or (f"last failed request: {self.last_failure.text}" if self.last_failure else "")

    def start(self) -> None:
        """Send the first requests."""
        self._is_started = True
        self.started_ns = self.now_ns()
        self.cpu_s = -time.process_time()
        self._fire_triggers()
        self._schedule_progress_check()
        if self.plan.duration_s is not None:
            self._duration_timer = self._reactor.callLater(self.plan.duration_s, self._on_time_limit)
        if self.plan.rate is not None:
            self._send_due()
            return
        for client in self.clients:
            client.fill_window()

    def stop(self) -> None:
        """Stop sending and fire `finished`, without waiting for requests in flight."""
        if self._is_stopped:
            return
        self._is_stopped = True
        if self._progress_timer is not None:
            self._progress_timer.cancel()
        self._stop_sending()
        self.stopped_ns = self.now_ns()
        if not self._is_started:
            self.started_ns = self.stopped_ns
            self.cpu_s = -time.process_time()
        self.cpu_s += time.process_time()
        self.finished.callback(None)

    def _stop_sending(self) -> None:
        self.closed_loop_limit = 0
        for timer in self._send_timer, self._duration_timer:
            if timer is not None:
                timer.cancel()
        self._send_timer = self._duration_timer = None

    def _schedule_progress_check(self) -> None:
        self._progress_timer = self._reactor.callLater(1, self._check_progress, self.answered, self.completed)

    def _check_progress(self, answered_before: int, completed_before: int) -> None:
        """Count the seconds in which requests were pending or failed, since the last result of any client.

        Unlike elapsed time, this excludes the pauses of a slow open loop and of a suspended process.
        """
        self._schedule_progress_check()
        if self.answered > answered_before:
            self._stalled_s = 0
        elif sum(client.sent for client in self.clients) > completed_before:
            self._stalled_s += 1
            limit_s = max(STALL_LIMIT_S, self.pools[0].timeouts.request_s)
            if self._stalled_s > limit_s:
                self.give_up_reason = f"gave up after {limit_s:g} s without a result: {self._explain_stall()}"
                self.stop()
            elif self._stalled_s == STALL_NOTICE_S:
                self._notify(f"no result for {STALL_NOTICE_S} s, waiting up to {limit_s:g} s: {self._explain_stall()}")

    def _explain_stall(self) -> str:
        """Return the reason that a node gave for rejecting a request, or else the latest error for each node."""
        since_ns = self.now_ns() - (self._stalled_s + 1) * NS_PER_S
        failure = self.last_failure
        if failure is not None and failure.finished_ns >= since_ns and failure.reason != "timeout":
            return failure.text
        for client in self.clients:
            for pool, session in zip(client.pools, client.sessions, strict=True):
                if session.outstanding:
                    return session.rejection or pool.explain_delay(since_ns)
        return self.error

    def _on_time_limit(self) -> None:
        self._duration_timer = None
        self.is_out_of_time = True
        self._stop_sending()
        self._clients_left = sum(1 for client in self.clients if client.in_flight)
        if not self._clients_left:
            self.stop()

    def on_client_done(self) -> None:
        """Record that a client has finished, and stop after the last one."""
        self._clients_left -= 1
        if not self._clients_left:
            self.stop()

    def _select_pools(self, index: int) -> list[Pool]:
        first = index * self.plan.pools_per_client
        pools_per_client = self.plan.pools_per_client
        return [self.pools[position % len(self.pools)] for position in range(first, first + pools_per_client)]

    def _send_due(self) -> None:
        """Send the open-loop requests that are due.

        Request i of client c is due at (i * clients + c) / rate seconds.
        """
        self._send_timer = None
        assert self.plan.rate is not None
        period_ns = NS_PER_S / self.plan.rate
        now_ns = self.now_ns()
        next_ns: int | None = None
        for index, client in enumerate(self.clients):
            while client.sent < self.plan.requests:
                due_ns = self.started_ns + int((client.sent * self.plan.clients + index) * period_ns)
                if due_ns > now_ns:
                    next_ns = due_ns if next_ns is None else min(next_ns, due_ns)
                    break
                if not client.start_request(due_ns):
                    next_ns = now_ns  # Retry soon. Latency is still measured from the due time.
                    break
        if next_ns is not None:
            wait_s = max((next_ns - self.now_ns()) / NS_PER_S, 0.001)
            self._send_timer = self._reactor.callLater(wait_s, self._send_due)

    def _write_history(self, client: BenchClient, request: Request) -> None:
        assert self.history is not None
        self.history.record_completion(client.process, request, client.steps_since(request.started_ns))

    def _count_reply(self, client: BenchClient, request: Request) -> None:
        if request.outcome == OK:
            self._reply_count += 1
            self._fire_triggers()

    def _fire_triggers(self) -> None:
        """Start the commands whose threshold has been reached."""
        while (
            self._next_trigger < len(self.triggers) and self.triggers[self._next_trigger].threshold == self._reply_count
        ):
            trigger = self.triggers[self._next_trigger]
            self._next_trigger += 1
            trigger.time_ns = self.now_ns()
            trigger.process = self._run_command(trigger.command)


def run_shell(command: str) -> subprocess.Popen[bytes]:
    """Start a shell command in the background, with its output sent to stderr to keep the report clean."""
    stdio: Any = {"stdin": subprocess.DEVNULL, "stdout": 2}
    return subprocess.Popen(command, shell=True, **stdio)
