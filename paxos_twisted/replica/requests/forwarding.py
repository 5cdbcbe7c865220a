"""Forwarding of client commands from a follower to the leader, for clients that cannot reach the leader.

::

    client         follower (Forwarder)          leader (ForwardReceiver)
      │ ─ Command ─> │ ────── ForwardedRun ───────> │   fair queue, admission budget, proposal
      │              │ <──── the decided log ────── │
      │ <─ OpReply ─ │   applies the command

Commands travel unchanged. The session ID names the user, so the state machine checks the caller's permissions and
discards duplicates as it does for any command. Results are not relayed: the follower computes them when it applies the
log, so its state includes every write that it has acknowledged.

The follower does not retransmit. If it loses track of a command, it replies `OutcomeUnknown`, as a deposed leader does.
It reports that a command was not applied only if it never sent the command or the leader rejected that very attempt.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Any, Final

import msgspec

from paxos_twisted.common.limits import CHEAP_REQUEST_COST_MAX, CHEAP_RESERVE_COST
from paxos_twisted.common.types import NO_CLIENT, NO_NODE, NO_ROUND, ClientId, NodeId
from paxos_twisted.consensus.engine import Engine, LinkState
from paxos_twisted.protocol.client import NoLeader, OutcomeUnknown, Reply, RequestRejected
from paxos_twisted.protocol.command import Command, Run, wrap_in_array
from paxos_twisted.protocol.forwarding import UNAVAILABLE, ForwardedRun, ForwardRejected
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.durability.join_guard import JoinGuard
from paxos_twisted.replica.interfaces import Network, ReplicaIO
from paxos_twisted.replica.requests.request_handler import RequestHandler
from paxos_twisted.replica.requests.retries import RetryFilter
from paxos_twisted.replica.status import RETRY_AFTER_MS
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.users import extract_user_id

FORWARD_TIMEOUT_MS: Final = 2000
"""Time, apart from the link's delay, after which a follower abandons a forwarded command that it has not applied."""

QUEUE_ROUND_TRIPS_MAX: Final = 32
"""Number of round trips for which progress of the log restarts that timer.

A command waits a round trip for each window ahead of it, and a retry would only lengthen that queue.
"""

QUEUED_BUDGETS_MAX: Final = 4
"""Maximum cost that the leader queues per follower, in admission budgets.

A follower forwards about one budget at a time, so only runs that it has abandoned can fill the queue.
"""

RECENT_RUNS_MAX: Final = 8192
"""Number of run IDs that the leader remembers in order to discard duplicated messages."""

RequestId = tuple[int, int]
"""A client ID and a sequence number."""


@dataclass(slots=True)
class _PendingRun:
    run_id: int
    user_id: int
    started_ms: int
    cost: int = 0
    is_filtered: bool = True
    requests: dict[RequestId, None] = field(default_factory=dict)
    """The unanswered requests whose latest attempt is in this run, as an ordered set."""


class Forwarder:
    """The follower's side of forwarding, which sends commands to the leader and tracks them until they are applied.

    Args:
        config: The replica's settings.
        engine: Provides the current leader and round.
        join_guard: Transport to the established peers.
        io: Provides the reply sink and the random source.
        counts: Incremented for each finished request, under "applied", "rejected" or "unknown".
    """

    def __init__(
        self, config: ReplicaConfig, engine: Engine, join_guard: JoinGuard, io: ReplicaIO, counts: dict[str, int]
    ) -> None:
        self.pending_cost = 0
        """Total cost of the unfinished runs. It is charged to this node's admission budget, which bounds it."""
        self._node = config.node
        self._run_cost_max = config.limits.inflight_cost
        self._engine = engine
        self._join_guard = join_guard
        self._clients = io.clients
        self._make_nonce = io.make_nonce
        self._counts = counts
        self._now_ms = 0
        self._applied_ms = 0
        self._last_run_id = 0
        self._leader = NO_NODE  # The destination of all pending runs.
        self._round = NO_ROUND
        self._runs: dict[int, _PendingRun] = {}  # By ID, oldest first.
        self._requests: dict[RequestId, _PendingRun] = {}
        self._unsent: _PendingRun | None = None
        self._unsent_bodies: list[Run] = []
        self._unsent_count = 0

    def submit(self, body: Run, commands: Sequence[Command[Any]], cost: int, *, is_filtered: bool) -> None:
        """Forward commands of one user, as in `ForwardedRun`. Call `flush` at the end of the turn."""
        self._check_leader()
        if problem := self._describe_problem():
            text = f"node {self._node} cannot forward requests: {problem}"
            for command in commands:
                self._clients.reply(command.client, NoLeader(command.client, command.seq, RETRY_AFTER_MS, text))
            return
        user_id = extract_user_id(commands[0].client)
        cost = max(1, min(cost, self._run_cost_max))
        run = self._unsent
        # Merging must not make cheap requests expensive, because a throttled leader admits only cheap ones.
        if run is None or run.user_id != user_id or run.cost + cost > CHEAP_REQUEST_COST_MAX:
            run = self._start_run(user_id)
        run.cost += cost
        run.is_filtered &= is_filtered
        self.pending_cost += cost
        self._unsent_bodies.append(body)
        self._unsent_count += len(commands)
        for command in commands:
            request = command.client, command.seq
            if self._requests.get(request, run) is not run:
                # The client has given up on the earlier attempt. If that attempt were still tracked, its late rejection
                # would tell the client that the command was not applied, while the leader may be deciding this one.
                self._finish(request, "unknown")
            self._requests[request] = run
            run.requests[request] = None

    def flush(self) -> None:
        """Send this turn's commands, and abandon those that went to a former leader."""
        self._send_run()
        self._check_leader()

    def on_applied(self, commands: Sequence[Command[Any] | None]) -> None:
        """Stop tracking the commands whose results the driver is delivering."""
        requests = self._requests
        self._applied_ms = self._now_ms
        for command in commands:
            if command is not None and (request := (command.client, command.seq)) in requests:
                self._finish(request, "applied")

    def on_rejected(self, message: ForwardRejected) -> None:
        """Pass a rejection on to the clients, unless they have retried since."""
        run = self._runs.get(message.run_id)
        if run is None:
            return
        for client, seq in [(message.client, message.seq)] if message.seq else list(run.requests):
            if (client, seq) in run.requests:
                self._finish((client, seq), "rejected")
                self._clients.reply(
                    client,
                    NoLeader(ClientId(client), seq, RETRY_AFTER_MS, message.text)
                    if message.reason == UNAVAILABLE
                    else RequestRejected(ClientId(client), seq, message.reason, message.text),
                )

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Abandon all commands if the connection to the leader is lost."""
        if node == self._leader and state is not LinkState.UP:
            self.abandon_all("lost its connection to the leader")

    def on_tick(self, now_ms: int) -> None:
        """Abandon overdue commands."""
        self._now_ms = now_ms
        for run in list(takewhile(self._is_overdue, self._runs.values())):
            self._abandon(run, "timed out")

    def abandon_all(self, cause: str) -> None:
        """Reply `OutcomeUnknown` to all pending commands. `cause` is a verb phrase whose subject is this node."""
        for run in list(self._runs.values()):
            self._abandon(run, cause)

    def _is_overdue(self, run: _PendingRun) -> bool:
        links = self._engine.links
        queue_ms = QUEUE_ROUND_TRIPS_MAX * links.round_trip_ms((self._leader,))
        since_ms = max(run.started_ms, min(self._applied_ms, run.started_ms + queue_ms))
        return links.is_overdue((self._leader,), self._now_ms - since_ms, FORWARD_TIMEOUT_MS)

    def _describe_problem(self) -> str:
        if not self._join_guard.is_participating:
            return self._join_guard.describe_problem()
        if self._leader in (NO_NODE, self._node):
            return self._engine.not_ready_reason or "no leader is known"
        if not self._join_guard.is_established(self._leader):
            return "it has no connection to the leader"
        return self._engine.not_ready_reason

    def _check_leader(self) -> None:
        leader = self._engine.leader
        rnd = self._engine.round
        if leader != self._leader or rnd != self._round:
            self.abandon_all("saw the leader change")
            self._leader = leader
            self._round = rnd

    def _start_run(self, user_id: int) -> _PendingRun:
        self._send_run()
        # The IDs start at a random value. If they started at 1 after each restart, a late rejection for the previous
        # process could match a new run, and its clients would be told that an applied command had failed.
        self._last_run_id = (self._last_run_id or int(self._make_nonce(), 16) << 30) + 1
        run = _PendingRun(self._last_run_id, user_id, self._now_ms)
        self._runs[run.run_id] = run
        self._unsent = run
        return run

    def _send_run(self) -> None:
        if (run := self._unsent) is not None:
            body = b"".join(self._unsent_bodies)
            message = ForwardedRun(
                self._node, run.run_id, run.user_id, body, self._unsent_count, run.cost, run.is_filtered
            )
            self._join_guard.send((self._leader,), message)
        self._unsent = None
        self._unsent_bodies = []
        self._unsent_count = 0

    def _abandon(self, run: _PendingRun, cause: str) -> None:
        # Suppose that the leader has received the run, and that the link fails before this node sees the decision. The
        # command takes effect all the same. A client that was told of a failure could send it again as a new request,
        # and it would be applied twice. A retry with the same `seq` is deduplicated [rule 14].
        text = f"node {self._node} {cause} after forwarding the request; retry it with the same seq"
        for client, seq in list(run.requests):
            self._finish((client, seq), "unknown")
            self._clients.reply(client, OutcomeUnknown(ClientId(client), seq, text))

    def _finish(self, request: RequestId, outcome: str) -> None:
        run = self._requests.pop(request)
        del run.requests[request]
        self._counts[outcome] += 1
        if not run.requests:
            del self._runs[run.run_id]
            self.pending_cost -= run.cost
            if run is self._unsent:
                self._unsent = None


class ForwardReceiver:
    """The leader's side of forwarding, which passes forwarded commands through admission control and proposes them.

    Args:
        config: The replica's settings.
        state: Decodes commands.
        network: Transport to peers.
        retries: Removes the commands that are already in the log.
        enqueue: Hands a run to admission control, which later calls `on_admitted`.
        make_handler: Builds a request handler that sends its replies to the given function.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        state: ReplicatedState,
        network: Network,
        *,
        retries: RetryFilter,
        enqueue: Callable[[ForwardedRun], None],
        make_handler: Callable[[Callable[[int, Reply], None]], RequestHandler],
    ) -> None:
        self._node = config.node
        self._queued_cost_max = QUEUED_BUDGETS_MAX * (config.limits.inflight_cost + CHEAP_RESERVE_COST)
        self._state = state
        self._network = network
        self._retries = retries
        self._enqueue = enqueue
        self._rejections: list[Reply] = []
        self._handler = make_handler(lambda _, reply: self._rejections.append(reply))
        self._recent: OrderedDict[tuple[NodeId, int], None] = OrderedDict()
        self._queued: set[tuple[NodeId, int]] = set()
        self._queued_cost: Counter[NodeId] = Counter()

    def on_run(self, run: ForwardedRun) -> None:
        """Queue a run for admission, or reject it if its sender has too many queued."""
        key = run.sender, run.run_id
        # The network may duplicate a run. If one copy were proposed and the other rejected, for example because the
        # queue has filled up in between, the follower would report a failure for a command that takes effect.
        if key in self._recent or key in self._queued:
            return
        self._recent[key] = None
        if len(self._recent) > RECENT_RUNS_MAX:
            self._recent.popitem(last=False)
        if self._queued_cost[run.sender] >= self._queued_cost_max:
            self._reject(run, "overloaded", f"node {self._node} has too many forwarded requests queued")
            return
        self._queued.add(key)
        self._queued_cost[run.sender] += run.cost
        self._enqueue(run)

    def on_admitted(self, run: ForwardedRun, *, is_serving: bool) -> None:
        """Propose an admitted run, and report the commands that cannot be proposed to its sender."""
        key = run.sender, run.run_id
        # A run that is not listed arrived in an earlier epoch. When that epoch ended, the follower may have told its
        # clients that their commands were not applied. Proposing the run now would make that reply false.
        if key not in self._queued:
            return
        self._queued.remove(key)
        self._queued_cost[run.sender] -= run.cost
        if not is_serving:
            self._reject(run, UNAVAILABLE, f"the request was forwarded to node {self._node}, which no longer leads")
            return
        try:
            # A command that cannot be decoded must not reach the log. Once decided, it would stop every node.
            commands = self._decode(run)
        except (ValueError, msgspec.DecodeError, RecursionError) as error:
            self._reject(run, UNAVAILABLE, f"node {self._node} cannot accept the forwarded request: {error}")
            return
        # A retry that is dropped here gets its reply when the follower applies the first copy. That works only if the
        # follower has checked that it has yet to do so. Otherwise the client would wait for a slot that has passed.
        body, remaining = (
            self._retries.filter(run.body, commands, should_reply=False) if run.is_filtered else (run.body, commands)
        )
        if remaining:
            self._handler.on_requests(body, remaining, run.cost)
        for reply in self._rejections:
            assert isinstance(reply, RequestRejected | NoLeader)
            reason = reply.reason if isinstance(reply, RequestRejected) else UNAVAILABLE
            self._reject(run, reason, reply.text, (reply.client, reply.seq))
        self._rejections.clear()

    def _decode(self, run: ForwardedRun) -> list[Any]:
        commands: list[Any] = self._state.decoder.decode(wrap_in_array(run.body, run.count))
        for command in commands:
            if command is None or command.client == NO_CLIENT or extract_user_id(command.client) != run.user_id:
                raise ValueError(f"it is not a command of user {run.user_id}")
        return commands

    def _reject(self, run: ForwardedRun, reason: str, text: str, request: RequestId = (0, 0)) -> None:
        self._network.send((run.sender,), ForwardRejected(self._node, run.run_id, reason, text, *request))
