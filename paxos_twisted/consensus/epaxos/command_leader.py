"""The command leader: this replica's own instances, from the commands to the decision."""

from typing import TYPE_CHECKING

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.engine import Batch, Returned
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.interference import Access, Footprints
from paxos_twisted.consensus.epaxos.messages import COMMITTED, Accept, AcceptReply, PreAccept, PreAcceptReply
from paxos_twisted.consensus.epaxos.proposal import Proposal, Step
from paxos_twisted.consensus.epaxos.proposal_queue import Intake
from paxos_twisted.consensus.epaxos.quorum_selector import Choice
from paxos_twisted.protocol.command import BARRIER_HEAD

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos


class Owner:
    """The part of one replica that drives its own instances."""

    def __init__(self, replica: "EPaxos", footprints: Footprints, unread: int) -> None:
        self.replica = replica
        self.me = replica.me
        self.voice = replica.voice
        self.acceptor = replica.acceptor
        self.intake = Intake(footprints, replica.limits)
        self.choice = Choice(
            replica.members,
            replica.me,
            replica.failure_detector,
            replica.links_up,
            is_thrifty=replica.settings.thrifty,
        )
        self.proposals: dict[Slot, Proposal] = {}
        """Instances that are driven, by slot."""
        # Never used before, also across restarts. Each record that is lost may have begun one more. [rule 59]
        self.next: Slot = replica.grid.columns[replica.me].top + 1 + unread
        self.begun: dict[Slot, tuple[int, bytes, Access]] = {}
        """Instances of this incarnation that are not executed."""
        self._begun_commands = 0

    @property
    def waiting(self) -> int:
        """Commands queued, or begun and not executed."""
        return self.intake.waiting + self._begun_commands

    def begin_above(self, slot: Slot) -> None:
        """Others have heard of our instances up to `slot`."""
        self.next = max(self.next, slot + 1)

    def pump(self) -> None:
        """Begin what there is room for."""
        if not self.intake.waiting or not self.replica.is_serving:
            return
        while (taken := self.intake.take()) is not None:
            self._begin(*taken)

    def _begin(self, batch: Batch, access: Access) -> None:
        # Others may have heard of slots that we do not remember: begun before a crash, and not durable. [rule 59]
        replica = self.replica
        slot = max(self.next, replica.grid.columns[self.me].top + 1)
        self.next = slot + 1
        instance = self.acceptor.start(self.me, slot, batch.body, batch.count, access)
        self.intake.begun(batch, access)
        self.begun[slot] = (batch.count, batch.body, access)
        self._begun_commands += batch.count
        asked = self.choice.for_pre_accept(replica.now_ms)
        proposal = Proposal(instance, asked, replica.n, replica.now_ms, replica.settings.answer_ms)
        self.proposals[slot] = proposal
        replica.journal.write_changed()
        self.voice.send_after(asked, self._pre_accept(instance))
        self.voice.when_durable(self._on_own_vote, proposal)

    def _pre_accept(self, instance: Instance) -> PreAccept:
        deps = instance.init_deps
        assert deps is not None
        return PreAccept(
            self.replica.node, self.me, instance.slot, deps, instance.init_seq, instance.body, instance.count
        )

    # Answers

    def _on_own_vote(self, proposal: Proposal) -> None:
        proposal.on_own_durable(self.replica.now_ms)
        self._advance(proposal)

    def on_pre_accept_reply(self, reply: PreAcceptReply) -> None:
        """Somebody keeps an instance."""
        proposal = self.proposals.get(reply.slot) if reply.replica == self.me else None
        if proposal is not None:
            proposal.on_pre_accept_reply(reply.sender, reply.deps, reply.seq)
            self._advance(proposal)

    def on_accept_reply(self, reply: AcceptReply) -> None:
        """Somebody has voted in ballot 0, which is the owner's."""
        proposal = self.proposals.get(reply.slot) if reply.replica == self.me else None
        if proposal is not None:
            proposal.on_accept_reply(reply.sender)
            self._advance(proposal)

    def _advance(self, proposal: Proposal) -> None:
        """Go on with an own instance as far as the answers allow."""
        instance = proposal.instance
        if self.proposals.get(instance.slot) is not proposal or instance.is_deciding:
            return
        if instance.bal != 0:
            del self.proposals[instance.slot]  # somebody recovers it: ballot 0 is over
            return
        match proposal.next_step(self.replica.now_ms):
            case Step.COMMIT_FAST:
                # The decision must be on our disk before anybody hears of it. 1. We commit, execute and answer. 2. We
                # crash. 3. We come back, and somebody who recovers the instance hears from us, its owner, that it is
                # not committed. 4. It becomes a no-op. [rule 69 c]
                instance.is_deciding = True
                self.replica.journal.write(instance, COMMITTED)
                self.voice.when_durable(self._commit_fast, proposal)
            case Step.ACCEPT:
                self._go_slow(proposal)
            case Step.COMMIT_SLOW:
                self.replica.counters["slow"] += 1
                self._commit(proposal, is_written=False)
            case Step.WAIT:
                pass

    def _commit_fast(self, proposal: Proposal) -> None:
        if proposal.instance.status >= COMMITTED:
            return  # somebody has recovered it meanwhile, with the same outcome
        self.replica.counters["fast"] += 1
        self._commit(proposal, is_written=True)

    def _commit(self, proposal: Proposal, *, is_written: bool) -> None:
        instance = proposal.instance
        self.acceptor.commit(instance, instance.deps, instance.seq, False)
        self._tell(proposal)
        self.replica.on_decided(instance, is_written=is_written)

    def _tell(self, proposal: Proposal) -> None:
        """Tell everybody; those who have pre-accepted the instance know its commands."""
        whole, others = self.acceptor.decision(proposal.instance), self.replica.others
        short = msgspec.structs.replace(whole, body=None)
        knowing = tuple(node for node in others if proposal.has_answered(node))
        self.voice.send(tuple(node for node in others if node not in knowing), whole)
        self.voice.send(knowing, short)

    def _go_slow(self, proposal: Proposal) -> None:
        """The fast path is out of reach: let a majority accept the union of what was answered. [rule 64]"""
        replica, instance = self.replica, proposal.instance
        deps, seq = proposal.union()
        asked = self.choice.for_accept(replica.now_ms)
        proposal.accept(asked, replica.now_ms, replica.settings.answer_ms)
        own = self.acceptor.handle_accept(
            Accept(replica.node, self.me, instance.slot, 0, deps, seq, None, instance.count)
        )
        assert isinstance(own, AcceptReply)
        replica.journal.write_changed()
        self._send_accepts(proposal, asked)
        self.voice.when_durable(self._on_own_vote, proposal)

    def _send_accepts(self, proposal: Proposal, receivers: tuple[NodeId, ...]) -> None:
        instance, node = proposal.instance, self.replica.node
        short = Accept(node, self.me, instance.slot, 0, instance.deps, instance.seq, None, instance.count)
        knowing = tuple(node for node in receivers if proposal.has_answered(node))
        self.voice.send(knowing, short)
        self.voice.send(
            tuple(node for node in receivers if node not in knowing),
            msgspec.structs.replace(short, body=instance.body),
        )

    # Silence

    def press_on(self) -> None:
        """Repeat what was not answered in time, and to all: a chosen replica may be down. [rule 68]"""
        now_ms = self.replica.now_ms
        for proposal in [one for one in self.proposals.values() if one.is_own_durable and now_ms >= one.deadline_ms]:
            for node in proposal.silent():
                self.choice.on_silent(node, now_ms)
            self._advance(proposal)
            if self.proposals.get(proposal.instance.slot) is proposal and now_ms >= proposal.deadline_ms:
                self._ask_all(proposal)

    def on_lost(self, node: NodeId) -> None:
        """The connection is gone: what was sent to `node`, or its answer, is likely to be lost."""
        for proposal in list(self.proposals.values()):
            if node in proposal.silent():
                self._ask_all(proposal)
                self._advance(proposal)  # or all who are left have answered

    def _ask_all(self, proposal: Proposal) -> None:
        """Somebody who was asked does not answer: ask everybody who has not."""
        replica = self.replica
        if proposal.instance.is_deciding:
            return
        if not proposal.is_widened and len(proposal.asked) < len(replica.others):
            replica.counters["thrifty_fallbacks"] += 1
        proposal.widen(self.choice.prompt(replica.now_ms), replica.now_ms, replica.settings.delay_ms)
        others = tuple(node for node in replica.others if not proposal.is_answered_by(node))
        if proposal.is_accepting:
            self._send_accepts(proposal, others)
        else:
            self.voice.send_after(others, self._pre_accept(proposal.instance))

    # The end

    def propose_again(self, instance: Instance) -> None:
        """Our instance has become a no-op: its commands go into a new one, with the same client and seq. [rule 71]"""
        was_begun = self.free(instance.slot)
        if instance.body and instance.body[:2] != BARRIER_HEAD and was_begun:
            self.replica.counters["proposed_again"] += 1
            self.intake.add_first(Batch(instance.body, instance.count))
            self.pump()

    def free(self, slot: Slot) -> bool:
        """The own instance is executed, or a no-op: there is room for others. Returns whether it was begun in this
        incarnation."""
        begun = self.begun.pop(slot, None)
        if begun is None:
            return False
        count, body, access = begun
        self._begun_commands -= count
        self.intake.on_executed(body, access)
        return True

    def hand_back(self, reason: str) -> None:
        """Clients go elsewhere: tell them what became of their commands. Those that were begun go on."""
        returned = self.voice.out.returned
        returned.extend(Returned(batch, False, reason) for batch in self.intake.return_all())
        returned.extend(Returned(Batch(body, count), True, reason) for count, body, _ in self.begun.values())

    def check_invariants(self) -> None:
        """What must hold between any two inputs."""
        assert self.next > max(self.proposals, default=-1)
        assert all(proposal.instance.status < COMMITTED for proposal in self.proposals.values())
        assert self._begun_commands == sum(count for count, _, _ in self.begun.values())
