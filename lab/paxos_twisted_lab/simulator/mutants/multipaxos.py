"""The mutants: ways to break Multi-Paxos, one rule each. How they are run: `paxos_twisted_lab.simulator.mutation`."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NO_ROUND, NodeId, Slot
from paxos_twisted.consensus.engine import Returned
from paxos_twisted.consensus.multipaxos import replica
from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.leader import Leading
from paxos_twisted.consensus.multipaxos.learner import Learner, Tally
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply, Learn, Prepare, Promise, Vote
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.multipaxos.restore import restore
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted.consensus.readiness import Readiness
from paxos_twisted.consensus.records import Promised, Voted
from paxos_twisted.protocol.client import Answer
from paxos_twisted.protocol.command import NOOP, Command, Series, array_of, split_run
from paxos_twisted.replica.catch_up_throttle import Laggards
from paxos_twisted.replica.cluster_clock import AgreedTime
from paxos_twisted.replica.request_handler import Reception
from paxos_twisted.statemachine import replicated_state
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.sessions import Sessions
from paxos_twisted_lab.simulator.mutation import mutant

# ---- persist, then promise


def _send_early(put: Any, kind: type) -> None:
    send_after = Outbox.send_after

    def mutated(self: Outbox, receivers: tuple[NodeId, ...], message: Any) -> None:
        if isinstance(message, kind):
            self.send(receivers, message)
        else:
            send_after(self, receivers, message)

    put(Outbox, "send_after", mutated)


@mutant("learn-before-durable", "A Learn leaves only when the vote it tells of is durable.")
def _learn_before_durable(put: Any) -> None:
    """Here a node says that it has voted before the vote is on its disk."""
    _send_early(put, Learn)


@mutant("promise-before-durable", "A Promise leaves only when the promised round is durable.")
def _promise_before_durable(put: Any) -> None:
    """Here a node sends its promise before that is on its disk."""
    _send_early(put, Promise)


@mutant("prepare-before-durable", "A Prepare leaves only when its round is durable at its owner.")
def _prepare_before_durable(put: Any) -> None:
    """Here a node asks for promises before its round is on its disk."""
    _send_early(put, Prepare)


@mutant("own-vote-before-durable", "A node's own vote counts only when it is durable.")
def _own_vote_before_durable(put: Any) -> None:
    """Here a leader counts its own vote before that is on its disk."""
    put(Outbox, "when_durable", lambda self, action, vote: action(vote))


# ---- restart


@mutant("round-reused", "After a restart a proposer starts above every round it may have used.", stress="crashes")
def _round_reused(put: Any) -> None:
    """Here a node that starts again may take a round that it has used before."""
    increase, prepare = Proposer.increase_crnd, Acceptor.handle_prepare

    def increased(self: Proposer, above: int = NO_ROUND) -> None:
        is_first = self.crnd == self.node  # of this incarnation
        increase(self, above)
        if is_first and above % ROUND_STRIDE == self.node:
            self.crnd = above

    def prepared(self: Acceptor, message: Prepare) -> Promise | None:
        if message.crnd == self.rnd:
            self.rnd -= 1
        return prepare(self, message)

    put(Proposer, "increase_crnd", increased)
    put(Acceptor, "handle_prepare", prepared)


@mutant("restart-forgets-promise", "A restart reads the promised round back.", stress="crashes")
def _restart_forgets_promise(put: Any) -> None:
    """Here a node that starts again has forgotten what it has promised."""

    def mutated(node: NodeId, entries: Sequence[Any], *rest: Any) -> Any:
        return restore(node, [entry for entry in entries if not isinstance(entry, Promised)], *rest)

    put(replica, "restore", mutated)


@mutant("restart-forgets-votes", "A restart reads the votes back.", stress="crashes")
def _restart_forgets_votes(put: Any) -> None:
    """Here a node that starts again has forgotten its votes."""

    def mutated(node: NodeId, entries: Sequence[Any], *rest: Any) -> Any:
        kept = [Promised(entry.rnd) if isinstance(entry, Voted) else entry for entry in entries]
        return restore(node, kept, *rest)

    put(replica, "restore", mutated)


@mutant("rotten-vote-is-no-vote", "A vote that cannot be read back is neither none nor a guess: silence.", 200, "rot")
def _rotten_vote_is_no_vote(put: Any) -> None:
    """Here a node skips a damaged record on its disk, as if it had never written it."""

    def mutated(node: NodeId, entries: Any, lost: Any, *rest: Any) -> Any:
        return restore(node, entries, [], *rest)

    put(replica, "restore", mutated)


# ---- acceptor


@mutant("accept-does-not-raise-round", "An Accept raises the promised round as a Prepare does.")
def _accept_does_not_raise_round(put: Any) -> None:
    """A vote in a round is a promise of that round, too. Here a node does not keep that in mind."""
    handle = Acceptor.handle_accept

    def mutated(self: Acceptor, accept: Accept) -> Learn | None:
        before = self.rnd
        learn = handle(self, accept)
        self.rnd = before
        return learn

    put(Acceptor, "handle_accept", mutated)


@mutant("accept-below-promise", "An acceptor votes for nothing below the round it has promised.")
def _accept_below_promise(put: Any) -> None:
    """Here a node votes in a low round, although it has promised a higher one."""
    on_accept = MultiPaxos._on_accept

    def mutated(self: MultiPaxos, accept: Accept) -> None:
        if accept.rnd < self.acceptor.rnd and self.role != "leader":
            self.acceptor.rnd = accept.rnd
        on_accept(self, accept)

    put(MultiPaxos, "_on_accept", mutated)


@mutant("promise-below-promise", "An acceptor promises only rounds higher than the one it has promised.")
def _promise_below_promise(put: Any) -> None:
    """Here a node promises a low round, although it has promised a higher one."""
    on_prepare = Leading.on_prepare

    def mutated(self: Leading, prepare: Prepare) -> None:
        acceptor = self.replica.acceptor
        if prepare.crnd <= acceptor.rnd and self.role == "follower":
            acceptor.rnd = prepare.crnd - 1
        on_prepare(self, prepare)

    put(Leading, "on_prepare", mutated)


@mutant("promise-omits-decided", "A promise lists the votes in decided slots, too.")
def _promise_omits_decided(put: Any) -> None:
    """Here a promise leaves out the votes in slots that the node knows to be decided."""
    on_prepare = Leading.on_prepare

    def mutated(self: Leading, prepare: Prepare) -> None:
        on_prepare(self, msgspec.structs.replace(prepare, slot=max(prepare.slot, self.replica.adu + 1)))

    put(Leading, "on_prepare", mutated)


@mutant(
    "truncated-looks-empty",
    "A promise tells from which slot on the acceptor remembers.",
    200,
    "snapshots",
    nodes=5,
    harm="A node has deleted an old vote, and its promise does not say so. The candidate takes that slot for empty,"
    " and may put another command there.",
)
def _truncated_looks_empty(put: Any) -> None:
    """Nodes delete old votes to save room. Here a promise does not say that some are gone."""
    send_after = Outbox.send_after

    def mutated(self: Outbox, receivers: tuple[NodeId, ...], message: Any) -> None:
        if isinstance(message, Promise):
            message = msgspec.structs.replace(message, first=0)
        send_after(self, receivers, message)

    put(Outbox, "send_after", mutated)
    put(Leading, "_is_far_behind", lambda self, slot: False)


# ---- proposer


def _note_with(put: Any, better: Callable[[int, int], bool]) -> None:
    """Patch which of two votes for one slot counts: `better(new, old)`."""

    def mutated(self: Proposer, newest: Any, vote: Vote) -> None:
        for slot, value in enumerate(split_run(vote.vval, vote.count), vote.slot):
            known = newest.at(slot)
            if slot > self.adu and (known is None or better(vote.vrnd, known.vrnd)):
                newest.put(Vote(slot, vote.vrnd, value))

    put(Proposer, "_note", mutated)


@mutant("any-vrnd", "Phase 1 takes the vote of the highest round, not just any.", 80, "limp")
def _any_vrnd(put: Any) -> None:
    """A new leader may hear of different votes for one slot. Here it takes the one that it hears last."""
    _note_with(put, lambda new, old: True)


@mutant("lowest-vrnd", "Phase 1 takes the vote of the highest round, not of the lowest.", 80, "limp")
def _lowest_vrnd(put: Any) -> None:
    """A new leader may hear of different votes for one slot. Here it takes the one of the lowest round."""
    _note_with(put, lambda new, old: new < old)


@mutant("promise-of-any-round", "Only promises of exactly the current round count.", 120, "late promises")
def _promise_of_any_round(put: Any) -> None:
    """Here a node that wants to lead also counts late promises for its earlier rounds."""
    handle = Proposer.handle_promise

    def mutated(self: Proposer, promise: Promise) -> list[Accept] | None:
        return handle(self, msgspec.structs.replace(promise, rnd=self.crnd))

    put(Proposer, "handle_promise", mutated)


@mutant("phase1-minority", "Phase 1 needs a majority.", 60, "limp")
def _phase1_minority(put: Any) -> None:
    """Here a node leads with one promise less than a majority. Of three nodes, its own is enough."""
    init = Proposer.__init__

    def mutated(self: Proposer, *args: Any, **options: Any) -> None:
        init(self, *args, **options)
        self.quorum_size -= 1

    put(Proposer, "__init__", mutated)


@mutant("phase1-binds-nothing", "What phase 1 finds voted for is proposed again.")
def _phase1_binds_nothing(put: Any) -> None:
    """Here a new leader ignores the votes that were cast before it, its own too."""
    put(Proposer, "_bind", lambda self: [])


@mutant(
    "no-noops",
    "Holes below the highest bound slot are filled with no-ops.",
    5,
    scenario="pipelined-hole",
    harm="Nobody proposes anything for the hole. No slot behind it can be applied, and clients wait for ever.",
)
def _no_noops(put: Any) -> None:
    """A new leader may find votes in a slot, and none in the slot before. Here it leaves that hole open."""
    bind = Proposer._bind
    put(Proposer, "_bind", lambda self: [a for a in bind(self) if a.values != NOOP * a.count])


@mutant("new-commands-too-low", "New commands begin above every slot that phase 1 has bound.")
def _new_commands_too_low(put: Any) -> None:
    """Here a new leader puts new commands into slots in which it has found votes."""
    handle = Proposer.handle_promise

    def mutated(self: Proposer, promise: Promise) -> list[Accept] | None:
        accepts = handle(self, promise)
        if accepts is not None:
            self._next = self.adu + 1
        return accepts

    put(Proposer, "handle_promise", mutated)


@mutant(
    "bound-bytes-forgotten",
    "What phase 1 has bound fills the window, so that all open votes fit one promise.",
    stress="frames",
    harm="More is open than fits into one message. The cluster never gets past these slots.",
)
def _bound_bytes_forgotten(put: Any) -> None:
    """A promise lists all open votes, so there must not be too many. Here each new leader adds more."""
    take = Proposer._take_commands

    def mutated(self: Proposer, accepts: list[Accept]) -> None:
        commands: list[Accept] = []
        take(self, commands)
        accepts += commands

    put(Proposer, "_take_commands", mutated)


# ---- learner


@mutant("learner-minority", "A decision needs the votes of a majority.")
def _learner_minority(put: Any) -> None:
    """Here a slot counts as decided with one vote less than a majority."""
    init = Learner.__init__

    def mutated(self: Learner, node: NodeId, nodes: int) -> None:
        init(self, node, nodes)
        self.quorum_size -= 1

    put(Learner, "__init__", mutated)


@mutant("learner-mixes-rounds", "Votes of different rounds never add up.", 5, scenario="mixed-round-learns")
def _learner_mixes_rounds(put: Any) -> None:
    """Here a leader adds up votes of different rounds."""

    def mutated(self: Learner, slot: int, count: int, rnd: int, values: bytes | None, sender: NodeId | None) -> Any:
        tally = self.tallies.at(slot)
        return merge(self, slot, count, rnd if tally is None or tally.values is None else tally.rnd, None, sender)

    merge = Learner._merge
    handle_accept = Learner.handle_accept

    def merged(self: Learner, slot: int, count: int, rnd: int, values: bytes | None, sender: NodeId | None) -> Any:
        if sender is None:
            return merge(self, slot, count, rnd, values, sender)
        return mutated(self, slot, count, rnd, values, sender)

    put(Learner, "_merge", merged)
    put(Learner, "handle_accept", handle_accept)


@mutant("learner-counts-twice", "A node's vote counts once, however often it is heard.", 60)
def _learner_counts_twice(put: Any) -> None:
    """Here a leader counts a vote again when it hears of it again, its own too."""

    class Bag(list[NodeId]):
        def add(self, node: NodeId) -> None:
            self.append(node)

    init = Tally.__init__

    def mutated(self: Tally, slot: int, count: int, rnd: int, values: bytes | None, voters: Any) -> None:
        init(self, slot, count, rnd, values, Bag(voters))  # type: ignore[arg-type]

    put(Tally, "__init__", mutated)


@mutant("catch-up-tells-votes", "Catch-up tells decided values only, never votes.", 60)
def _catch_up_tells_votes(put: Any) -> None:
    """A node that is behind asks another one what is decided. Here it is told mere votes, too."""
    on_request = MultiPaxos.on_catch_up_request

    def mutated(self: MultiPaxos, request: Any) -> None:
        if request.slot < self.log_first or self.acceptor.votes.get(request.slot) is None:
            on_request(self, request)
            return
        bodies, count = [], 0
        while (vote := self.acceptor.votes.get(request.slot + count)) is not None:
            bodies.append(vote.vval)
            count += vote.count
        reply = CatchUpReply(self.node, request.slot, count, b"".join(bodies), self.adu)
        self.outbox.send((request.sender,), reply)

    put(MultiPaxos, "on_catch_up_request", mutated)


@mutant(
    "apply-over-holes",
    "Slots are applied in order, without holes.",
)
def _apply_over_holes(put: Any) -> None:
    """Here a node applies a decided slot although one before it is still open."""

    def mutated(self: MultiPaxos, decisions: Any) -> None:
        for decision in decisions:
            self._apply(decision)
        self.proposer.advance(self.adu)

    put(MultiPaxos, "_decided", mutated)


# ---- sessions, snapshots, answers


@mutant("no-session-table", "A repeated request is answered from the session table and not executed again.")
def _no_session_table(put: Any) -> None:
    """A client without an answer asks again. Here the nodes do not remember what they have done for it."""
    find = Sessions.find

    def mutated(self: Sessions, command: Any) -> None:
        find(self, command)  # which unpacks the session

    put(Sessions, "find", mutated)


@mutant(
    "expired-session-forgotten",
    "A late request of an expired session is refused, not executed as a new one.",
    200,
    "sessions",
)
def _expired_session_forgotten(put: Any) -> None:
    """Nodes forget a client after some time. Here they take its repeated request for a new one."""
    find = Sessions.find

    def mutated(self: Sessions, command: Any) -> Any:
        return find(self, msgspec.structs.replace(command, birth=2**62))

    put(Sessions, "find", mutated)


@mutant("snapshot-without-sessions", "The session table is in the snapshot.", 60, "snapshots")
def _snapshot_without_sessions(put: Any) -> None:
    """A snapshot is a copy of a node's state. Here it lacks what clients were answered, so a repeated request looks
    new."""
    put(ReplicatedState, "tables", lambda self: dict(enumerate(self.application.tables())))


@mutant("series-forgotten", "What a series was told is kept, as of every request.", 80, "series")
def _series_forgotten(put: Any) -> None:
    """A series is one request with several operations. Here the nodes do not remember that they have done it."""
    find = Sessions.find

    def mutated(self: Sessions, one: Any) -> Any:
        outcome = find(self, one)
        return None if isinstance(one, Series) else outcome

    put(Sessions, "find", mutated)


@mutant(
    "series-in-halves",
    "A series is applied as a whole.",
    40,
    "series",
    harm="A node applies only half of a series. The other operations are lost.",
)
def _series_in_halves(put: Any) -> None:
    """A series is one request with several operations. Here a node stops in the middle of it."""
    apply_series = ReplicatedState._apply_series

    def mutated(self: ReplicatedState, slot: Slot, series: Series[Any]) -> Any:
        half = type(series.ops).of(list(series.ops)[: -(-len(series.ops) // 2)])
        return apply_series(self, slot, msgspec.structs.replace(series, ops=half))

    put(ReplicatedState, "_apply_series", mutated)


@mutant("install-lowers-round", "Installing a snapshot keeps the promised round.", 60, "snapshots")
def _install_lowers_round(put: Any) -> None:
    """A node that is far behind gets a snapshot, a copy of another node's state. Here it forgets its promise then."""
    on_installed = MultiPaxos.on_installed

    def mutated(self: MultiPaxos, slot: int) -> None:
        self.acceptor.rnd = NO_ROUND
        on_installed(self, slot)

    put(MultiPaxos, "on_installed", mutated)


@mutant(
    "deposed-answers-from-queue",
    "Clients are answered from applied slots only, never from a queue.",
    harm="A client is told that its command is done, although it was never decided.",
)
def _deposed_answers_from_queue(put: Any) -> None:
    """Here a node that cannot get a command decided answers the client all the same."""

    def mutated(self: Reception, returned: Returned) -> None:
        commands = self._driver.state.decoder.decode(array_of(returned.batch.body, returned.batch.count))
        for command in commands:
            if isinstance(command, Command):
                result = BankResult(command.op.account, 0)
                self._driver.clients.reply(command.client, Answer(command.client, command.seq, result))

    put(Reception, "hand_back", mutated)


@mutant(
    "proposed-called-refused",
    "Commands that stood in an Accept are handed back as unknown, not as refused.",
    stress="haste",
)
def _proposed_called_refused(put: Any) -> None:
    """Here a leader that is replaced tells clients that their commands have failed, although they may still be
    decided."""
    hand_back = Reception.hand_back

    def mutated(self: Reception, returned: Returned) -> None:
        hand_back(self, msgspec.structs.replace(returned, proposed=False))

    put(Reception, "hand_back", mutated)


@mutant(
    "own-date",
    "A date goes into the log only as most nodes believe it.",
    20,
    scenario="wrong-year",
    harm="The leader stamps a command with the wrong year. An auction would close at once, or never.",
)
def _own_date(put: Any) -> None:
    """The leader writes the date into commands. Here it believes its own clock, and does not ask the others."""
    put(AgreedTime, "hear", lambda self, node, own_ms: None)


@mutant(
    "date-that-jumps",
    "A clock on the wall that was set is not believed at once.",
    20,
    scenario="wrong-year",
    harm="The leader stamps a command with the wrong year. An auction would close at once, or never.",
)
def _date_that_jumps(put: Any) -> None:
    """The leader writes the date into commands. Here nodes believe a clock at once that somebody has set."""
    put(AgreedTime, "own_ms", property(lambda self: self._wall_ms()))


@mutant(
    "half-an-operation",
    "What an operation that failed has written is undone.",
    20,
    application="kv",
    harm="An operation has failed, but what it wrote until then is still there.",
)
def _half_an_operation(put: Any) -> None:
    """An operation may fail after it has changed something. Here that change is not undone."""
    put(replicated_state, "undo", list.clear)


@mutant(
    "quota-at-any-time",
    "Whether the state is full is decided at the same places of the log.",
    40,
    "quota",
    harm="One node refuses a command because the state is full, and another one does not.",
)
def _quota_at_any_time(put: Any) -> None:
    """The state has a size limit, and a full one refuses commands. Here each node measures it at other moments."""
    apply = ReplicatedState.apply

    def mutated(self: ReplicatedState, slot: Slot, commands: Any) -> list[Any]:
        self._weigh()  # each replica applies portions of its own
        return apply(self, slot, commands)

    put(ReplicatedState, "apply", mutated)


# ---- a node that comes back


@mutant(
    "newer-snapshot-while-fetched",
    "While somebody fetches a snapshot or the log behind it, both stay as they are.",
    3,
    scenario="multipaxos-arrives",
    harm="Each snapshot is replaced before the slow node has all of it. That node never catches up.",
)
def _newer_snapshot_while_fetched(put: Any) -> None:
    """A node that is far behind fetches a snapshot, a copy of another node's state. Here that one does not keep it long
    enough."""
    put(Laggards, "need_log", lambda self, log_bytes: False)


@mutant(
    "ready-without-majority",
    "A node is ready only when a majority has said how far it is.",
    10,
    scenario="multipaxos-arrives",
    harm="A node calls itself ready, although it lacks much that was decided long ago.",
)
def _ready_without_majority(put: Any) -> None:
    """A node calls itself ready when it has caught up. Here it does not ask how far the others are."""
    look = Readiness.look

    def mutated(self: Readiness, own: Any, told: Any, needed: int, now_ms: int) -> None:
        look(self, own, told, 0, now_ms)

    put(Readiness, "look", mutated)


@mutant(
    "laggard-keeps-all",
    "A node that lags votes for nothing new once it keeps much that it cannot apply.",
    10,
    scenario="multipaxos-arrives",
    harm="The node that lags keeps more and more votes that it cannot apply. Its memory has no bound.",
)
def _laggard_keeps_all(put: Any) -> None:
    """A node that is far behind cannot apply new commands yet. Here it keeps all of them in memory."""
    on_accept = MultiPaxos._on_accept

    def mutated(self: MultiPaxos, accept: Accept) -> None:
        self._ahead_bytes = -(2**40)
        on_accept(self, accept)

    put(MultiPaxos, "_on_accept", mutated)
