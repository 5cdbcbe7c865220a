"""The recoveries that a replica drives: asks the questions of each `Recovery`, takes the answers, gives way to others.
[EP* Fig. 3; rule 69]"""

from collections.abc import Callable
from random import Random

from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceId, covers
from paxos_twisted.consensus.epaxos.journal import Journal
from paxos_twisted.consensus.epaxos.messages import (
    COMMITTED,
    Accept,
    AcceptReply,
    Preempted,
    Prepare,
    PrepareReply,
    Validate,
    ValidateReply,
    Waiting,
)
from paxos_twisted.consensus.epaxos.outbox import Voice
from paxos_twisted.consensus.epaxos.overdue import Watch
from paxos_twisted.consensus.epaxos.recovery import Phase, Recovery, Value
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.events import InstanceRecovered, RecoveryStarted
from paxos_twisted.protocol.command import NOOP

ATTEMPTS_MAX = 6
"""A recovery without an end after so many repetitions begins again, in a higher ballot."""


class Recoveries:
    """All recoveries of one replica.

    Args:
        node, members: this node, and the node of each replica number.
        rng: jitter of back-offs.
        counters: what happened, for metrics.
        on_decided: called when a recovery has found the decision about an instance.
    """

    def __init__(
        self,
        node: NodeId,
        members: tuple[NodeId, ...],
        *,
        acceptor: Acceptor,
        journal: Journal,
        voice: Voice,
        watch: Watch,
        settings: Settings,
        rng: Random,
        counters: dict[str, int],
        on_decided: Callable[[Instance], None],
    ) -> None:
        self.node = node
        self.members = members
        self.others = tuple(member for member in members if member != node)
        self.open: dict[InstanceId, Recovery] = {}
        """By instance."""
        self._acceptor = acceptor
        self._grid = acceptor.grid
        self._journal = journal
        self._voice = voice
        self._watch = watch
        self._settings = settings
        self._rng = rng
        self._counters = counters
        self._on_decided = on_decided
        self._leap = rng.getrandbits(24) if voice.is_silent else 0
        """Ballots that we may have used and do not remember must not be used again: with a loss behind us we take one
        somewhere in the next 16 million."""
        self._ballot_hints: dict[InstanceId, int] = {}  # ballots that others have joined
        self._waiting_votes: dict[InstanceId, int] = {}  # recoveries of others that wait, with their |R|

    # What the replica tells

    def forget(self, instance: InstanceId) -> None:
        """It is decided: there is nothing to recover."""
        self._waiting_votes.pop(instance, None)
        self._ballot_hints.pop(instance, None)
        self.open.pop(instance, None)

    def on_decided(self, instance: InstanceId) -> None:
        """Whoever waits for it may go on."""
        for recovery in list(self.open.values()):
            if instance in recovery.blockers:
                self._check_blockers(recovery)

    def press_on(self) -> None:
        """Repeat what was not answered in time."""
        now_ms = self._acceptor.now_ms
        for recovery in [one for one in self.open.values() if now_ms >= one.deadline_ms]:
            self._repeat(recovery)

    def defer(self, instance: InstanceId, ballot: int) -> None:
        """Somebody else recovers the instance: do not get in the way."""
        recovery = self.open.get(instance)
        if recovery is not None and recovery.ballot < ballot:
            self._give_up(recovery)

    def on_preempted(self, hint: Preempted) -> None:
        """A hint: a ballot of ours cannot win any more."""
        recovery = self.open.get((hint.replica, hint.slot))
        if recovery is not None and recovery.ballot == hint.ballot < hint.joined:
            self._give_up(recovery)
            self.see_ballot(hint)

    def on_accept_reply(self, reply: AcceptReply) -> None:
        """A vote for a value that we have found."""
        recovery = self.open.get((reply.replica, reply.slot))
        if recovery is not None and recovery.ballot == reply.ballot and recovery.on_accept_reply(reply.sender):
            self._continue(recovery)

    def see_ballot(self, hint: Preempted) -> None:
        """Somebody has joined this ballot: aim above it, later."""
        instance = self._grid.at(hint.replica, hint.slot, self._acceptor.now_ms)
        self._ballot_hints[instance.id] = max(self._ballot_hints.get(instance.id, 0), hint.joined)
        self._watch.postpone(instance.id, self._acceptor.now_ms + self._back_off(1))

    def begin(self, instance: Instance, attempt: int = 0) -> None:
        """Take a ballot of our own, above all that we know of, and ask everybody. [rule 69]"""
        known = max(instance.bal, self._ballot_hints.get(instance.id, 0))
        ballot = (known // ROUND_STRIDE + 1 + self._leap) * ROUND_STRIDE + self.node
        noop = Value(NOOP, 1, (NO_SLOT,) * len(self.members), 0)
        recovery = Recovery(
            instance,
            self.members[instance.replica],
            ballot,
            self.members,
            noop,
            self._acceptor.now_ms,
            self._back_off(attempt),
            attempt,
        )
        self.open[instance.id] = recovery
        self._counters["recoveries"] += 1
        self._voice.out.events.append(RecoveryStarted(instance.replica, instance.slot, ballot))
        prepare = Prepare(self.node, instance.replica, instance.slot, ballot)
        own = self._acceptor.handle_prepare(prepare)
        assert isinstance(own, PrepareReply)
        self._journal.write_changed()
        self._voice.send_after(self.others, prepare)
        self._voice.when_durable(self.on_prepare_reply, own)

    def on_prepare_reply(self, reply: PrepareReply) -> None:
        """What somebody knows of an instance."""
        recovery = self.open.get((reply.replica, reply.slot))
        if recovery is None or recovery.ballot != reply.ballot:
            return
        if not recovery.is_current:
            self._give_up(recovery)
        elif recovery.on_prepare_reply(reply):
            self._continue(recovery)

    def on_validate_reply(self, reply: ValidateReply) -> None:
        """What speaks against an instance, as far as somebody knows."""
        recovery = self.open.get((reply.replica, reply.slot))
        if recovery is None or recovery.ballot != reply.ballot:
            return
        if not recovery.is_current:
            self._give_up(recovery)
        elif recovery.on_validate_reply(reply):
            self._continue(recovery)

    def on_waiting(self, waiting: Waiting) -> None:
        """Somebody else's recovery waits for what speaks against its instance."""
        here = (waiting.replica, waiting.slot)
        if self._grid.is_committed(*here):
            return
        self._waiting_votes[here] = max(self._waiting_votes.get(here, 0), waiting.votes)
        for recovery in list(self.open.values()):
            if recovery.is_current and recovery.on_waiting(here, waiting.votes):
                self._continue(recovery)

    def _continue(self, recovery: Recovery) -> None:
        """The phase has changed: ask the next question."""
        instance = recovery.instance
        replica, slot = instance.id
        recovery.deadline_ms = self._acceptor.now_ms + recovery.wait_ms
        match recovery.phase:
            case Phase.VALIDATE:
                validate = self._validate(recovery)
                own = self._acceptor.handle_validate(validate)
                self._journal.write_changed()
                self._voice.send(tuple(node for node in recovery.quorum if node != self.node), validate)
                if isinstance(own, ValidateReply):
                    self._voice.when_durable(self.on_validate_reply, own)
            case Phase.WAIT:
                self._voice.send(self.others, Waiting(self.node, replica, slot, recovery.votes))
                for other_replica, other_slot in recovery.blockers:  # they must be decided, too
                    column = self._grid.columns[other_replica]
                    column.top = max(column.top, other_slot)
                self._check_blockers(recovery)
                for other, votes in list(self._waiting_votes.items()):
                    if recovery.on_waiting(other, votes):
                        self._continue(recovery)
                        return
            case Phase.ACCEPT:
                accept = self._accept(recovery)
                vote = self._acceptor.handle_accept(accept)
                self._journal.write_changed()
                self._voice.send(self.others, accept)
                if isinstance(vote, AcceptReply):
                    self._voice.when_durable(self._on_own_accept, recovery)
            case Phase.DONE:
                self._finish(recovery)
            case Phase.PREPARE:
                pass

    def _on_own_accept(self, recovery: Recovery) -> None:
        is_mine = self.open.get(recovery.instance.id) is recovery and recovery.is_current
        if is_mine and recovery.on_accept_reply(self.node):
            self._continue(recovery)

    def _validate(self, recovery: Recovery) -> Validate:
        vote, instance = recovery.candidate, recovery.instance
        assert vote is not None
        return Validate(
            self.node, instance.replica, instance.slot, recovery.ballot, vote.init_deps, vote.init_seq, vote.body,
            vote.count,
        )  # fmt: skip

    def _accept(self, recovery: Recovery) -> Accept:
        value, instance = recovery.value, recovery.instance
        assert value is not None
        return Accept(
            self.node, instance.replica, instance.slot, recovery.ballot, value.deps, value.seq, value.body, value.count
        )

    def _finish(self, recovery: Recovery) -> None:
        instance, value = recovery.instance, recovery.value
        assert value is not None
        is_noop = value.body == NOOP
        self._counters["recovered_noop" if is_noop else "recovered"] += 1
        self._voice.out.events.append(
            InstanceRecovered(instance.replica, instance.slot, "noop" if is_noop else "commands")
        )
        if instance.status < COMMITTED:
            self._acceptor.commit(instance, value.deps, value.seq, is_noop)
            self._voice.send(self.others, self._acceptor.decision(instance))
            self._on_decided(instance)

    def _check_blockers(self, recovery: Recovery) -> None:
        """Something that a recovery waits for may be decided."""
        here = recovery.instance.id
        if recovery.phase is not Phase.WAIT or not recovery.is_current:
            return
        all_committed = True
        for replica, slot in recovery.blockers:
            blocker = self._grid.get(replica, slot)
            if blocker is None or blocker.status < COMMITTED:
                # An executed one that is forgotten here was executed without this instance, or this one would be, too.
                if self._grid.is_executed(replica, slot) and recovery.on_blocker_committed(False, False):
                    self._continue(recovery)
                    return
                all_committed = False
            elif not blocker.is_noop and not covers(blocker.deps, *here):
                if recovery.on_blocker_committed(False, False):
                    self._continue(recovery)
                return
        if all_committed and recovery.on_blocker_committed(True, True):
            self._continue(recovery)

    def _repeat(self, recovery: Recovery) -> None:
        """A question was not answered in time: ask again; after a few times begin anew, with other answers."""
        recovery.wait_ms = min(2 * recovery.wait_ms, self._settings.delay_ms)
        recovery.deadline_ms = self._acceptor.now_ms + recovery.wait_ms
        recovery.attempt += 1
        if not recovery.is_current:
            self._give_up(recovery)
            return
        if recovery.attempt > ATTEMPTS_MAX and recovery.phase is not Phase.ACCEPT:
            self._give_up(recovery)
            return
        replica, slot = recovery.instance.id
        silent = tuple(node for node in recovery.silent() if node != self.node)
        if recovery.phase in (Phase.PREPARE, Phase.WAIT):
            self._voice.send_after(silent, Prepare(self.node, replica, slot, recovery.ballot))
        if recovery.phase is Phase.WAIT:
            self._voice.send(self.others, Waiting(self.node, replica, slot, recovery.votes))
        elif recovery.phase is Phase.VALIDATE:
            self._voice.send(silent, self._validate(recovery))
        elif recovery.phase is Phase.ACCEPT:
            self._voice.send(silent, self._accept(recovery))

    def _give_up(self, recovery: Recovery) -> None:
        """Leave the instance alone for a while. Whatever was accepted stays accepted."""
        here = recovery.instance.id
        if self.open.get(here) is recovery:
            del self.open[here]
        self._counters["recoveries_failed"] += 1
        self._watch.postpone(here, self._acceptor.now_ms + self._back_off(1))

    def _back_off(self, attempt: int) -> int:
        wait = min(self._settings.answer_ms << min(attempt, 4), self._settings.delay_ms)
        return wait + self._rng.randrange(wait // 2 + 1)
