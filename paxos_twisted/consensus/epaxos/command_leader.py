"""The command leader role, which drives this replica's instances from proposal to commit."""

from collections.abc import Callable

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.engine import Batch, ReturnCause, ReturnedBatch
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.instance_queue import InstanceQueue
from paxos_twisted.consensus.epaxos.interference import AccessSet
from paxos_twisted.consensus.epaxos.journal import Journal
from paxos_twisted.consensus.epaxos.messages import COMMITTED, Accept, AcceptReply, PreAccept, PreAcceptReply
from paxos_twisted.consensus.epaxos.observer import InstanceObserver
from paxos_twisted.consensus.epaxos.proposal import Proposal, ProposalStep
from paxos_twisted.consensus.epaxos.quorum_selector import QuorumSelector
from paxos_twisted.consensus.epaxos.quorums import next_replicas
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.consensus.settings import TICK_MS


class CommandLeader:
    """The component that proposes and commits a replica's own instances.

    Args:
        members: Node IDs by replica index.
        acceptor: The local acceptor, which also supplies the engine time.
        journal: The writer for local votes. Its outbox also takes messages, returned batches and counters.
        queue: The commands that are waiting for an instance.
        quorum_selector: The selector of each request's recipients.
        links: The delay on the links to the peers.
        settings: The engine settings.
        on_decided: Called with each committed instance and whether its commit is already written.
    """

    def __init__(
        self,
        members: tuple[NodeId, ...],
        *,
        acceptor: Acceptor,
        journal: Journal,
        queue: InstanceQueue,
        quorum_selector: QuorumSelector,
        links: LinkMonitor,
        settings: Settings,
        on_decided: Callable[[Instance, bool], None],
    ) -> None:
        self.node = acceptor.node
        self.n = len(members)
        self.replica_index = members.index(self.node)
        self.peers = tuple(members[index] for index in next_replicas(self.replica_index, self.n))
        self.acceptor = acceptor
        self.journal = journal
        self.outbox = journal.outbox
        self.queue = queue
        self.quorum_selector = quorum_selector
        self.links = links
        self.settings = settings
        self._on_decided = on_decided
        self.observer: InstanceObserver | None = None
        self.proposals: dict[Slot, Proposal] = {}
        """Active proposals by slot. The replica removes one as soon as it joins a higher ballot."""
        self.in_flight: dict[Slot, tuple[int, bytes, AccessSet]] = {}
        """The `(count, body, access)` of each unexecuted instance started in this boot."""
        self._in_flight_commands = 0

    @property
    def pending_count(self) -> int:
        """The number of commands that are queued or in flight."""
        return self.queue.queued_count + self._in_flight_commands

    @property
    def next_slot(self) -> Slot:
        """The slot of the next instance. It follows any that a peer has mentioned, even without a record [rule 59].

        Peers that know a slot may already have voted or decided in it. New commands there would be a second value for
        the same instance.
        """
        return self.acceptor.instances.logs[self.replica_index].highest + 1

    def propose_queued(self) -> None:
        """Start instances for as many queued commands as the limits allow."""
        while (entry := self.queue.take()) is not None:
            self._start_instance(*entry)

    def _start_instance(self, batch: Batch, access: AccessSet) -> None:
        slot = self.next_slot
        instance = self.acceptor.start(self.replica_index, slot, batch.body, batch.count, access)
        self.queue.on_started(batch, access)
        self.in_flight[slot] = (batch.count, batch.body, access)
        self._in_flight_commands += batch.count
        recipients = self.quorum_selector.select_fast_quorum(self.acceptor.now_ms)
        proposal = Proposal(instance, recipients, self.n, self.acceptor.now_ms, self._compute_timeout_ms(recipients))
        self.proposals[slot] = proposal
        # The write comes first, so that the PreAccept waits for it. Otherwise, this replica could send x, crash, and
        # propose y in the same instance after the restart. A peer would take the second PreAccept for a duplicate, and
        # its vote for x would count for y. [rule 59]
        self.journal.write_dirty()
        self.outbox.send(recipients, self._make_pre_accept(instance))
        self.outbox.when_durable(self._on_local_vote, proposal)

    def _compute_timeout_ms(self, recipients: tuple[NodeId, ...]) -> int:
        """Return the configured timeout, extended if the round trip to `recipients` would take over half of it."""
        timeout_ms = self.settings.retransmit_timeout_ms
        return max(timeout_ms, timeout_ms // 2 + self.links.round_trip_ms(recipients))

    def _make_pre_accept(self, instance: Instance) -> PreAccept:
        deps = instance.init_deps
        assert deps is not None
        return PreAccept(
            self.node, self.replica_index, instance.slot, deps, instance.init_seq, instance.body, instance.count
        )

    # Replies

    def _on_local_vote(self, proposal: Proposal) -> None:
        proposal.on_local_vote_durable(self.acceptor.now_ms)
        self._advance(proposal)

    def on_pre_accept_reply(self, reply: PreAcceptReply) -> None:
        """Count a peer's pre-accept vote."""
        proposal = self.proposals.get(reply.slot) if reply.replica == self.replica_index else None
        if proposal is not None:
            proposal.on_pre_accept_reply(reply.sender, reply.deps, reply.seq)
            self._advance(proposal)

    def on_accept_reply(self, reply: AcceptReply) -> None:
        """Count a peer's accept vote in ballot 0."""
        proposal = self.proposals.get(reply.slot) if reply.replica == self.replica_index else None
        if proposal is not None:
            proposal.on_accept_reply(reply.sender)
            self._advance(proposal)

    def _advance(self, proposal: Proposal) -> None:
        """Advance a proposal as far as its replies allow."""
        instance = proposal.instance
        if self.proposals.get(instance.slot) is not proposal or instance.is_commit_pending:
            return
        step = proposal.next_step(self.acceptor.now_ms)
        if self.observer is not None:
            self.observer.on_step(proposal, step)
        match step:
            case ProposalStep.COMMIT_FAST:
                # A fast-path commit must be durable before it is announced. Otherwise, this replica could acknowledge
                # the commands, crash, and then report the instance as uncommitted to a recovery, which would replace it
                # with a no-op. [rule 69 c]
                instance.is_commit_pending = True
                self.journal.write(instance)
                self.outbox.when_durable(self._commit_fast, proposal)
            case ProposalStep.ACCEPT:
                self._start_slow_path(proposal)
            case ProposalStep.COMMIT_SLOW:
                # This commit need not be durable first. A majority has stored the vote, so any recovery will find it.
                self.outbox.counters["slow"] += 1
                self._commit(proposal, is_written=False)

    def _commit_fast(self, proposal: Proposal) -> None:
        if proposal.instance.status >= COMMITTED:
            return  # A recovery has already committed the same value.
        self.outbox.counters["fast"] += 1
        self._commit(proposal, is_written=True)

    def _commit(self, proposal: Proposal, *, is_written: bool) -> None:
        instance = proposal.instance
        self.acceptor.commit(instance, instance.deps, instance.seq, False)
        self._broadcast_commit(proposal)
        self._on_decided(instance, is_written)

    def _broadcast_commit(self, proposal: Proposal) -> None:
        """Send the Commit to all peers, omitting the commands for those that have them."""
        with_body = self.acceptor.make_commit(proposal.instance)
        peers = self.peers
        without_body = msgspec.structs.replace(with_body, body=None)
        holders = self._select_holders(proposal, peers)
        self.outbox.send(tuple(node for node in peers if node not in holders), with_body)
        self.outbox.send(holders, without_body)

    def _start_slow_path(self, proposal: Proposal) -> None:
        """Send an Accept with the union of the reported dependencies [rule 64]."""
        instance = proposal.instance
        deps, seq = proposal.merge_attributes()
        recipients = self.quorum_selector.select_slow_quorum(self.acceptor.now_ms)
        proposal.start_accept_phase(recipients, self.acceptor.now_ms, self._compute_timeout_ms(recipients))
        # This replica votes in the same step. Suppose that it handled its own Accept later, and answered a Prepare in
        # between. That recovery would see no accepted value and choose a no-op, while this proposal counted the local
        # vote toward a majority for the commands. [rule 67]
        local_reply = self.acceptor.handle_accept(
            Accept(self.node, self.replica_index, instance.slot, 0, deps, seq, None, instance.count)
        )
        assert isinstance(local_reply, AcceptReply)
        self.journal.write_dirty()
        self._send_accepts(proposal, recipients)
        self.outbox.when_durable(self._on_local_vote, proposal)

    def _send_accepts(self, proposal: Proposal, receivers: tuple[NodeId, ...]) -> None:
        instance = proposal.instance
        node = self.node
        without_body = Accept(
            node, self.replica_index, instance.slot, 0, instance.deps, instance.seq, None, instance.count
        )
        holders = self._select_holders(proposal, receivers)
        self.outbox.send(holders, without_body)
        self.outbox.send(
            tuple(node for node in receivers if node not in holders),
            msgspec.structs.replace(without_body, body=instance.body),
        )
        proposal.sent_commands.update(receivers)

    def _select_holders(self, proposal: Proposal, peers: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
        """Return those of `peers` that have pre-accepted the commands, or are receiving them on a congested link."""
        return tuple(
            node
            for node in peers
            if proposal.has_pre_accepted(node) or (node in proposal.sent_commands and self.links.is_congested(node))
        )

    # Timeouts

    def check_timeouts(self) -> None:
        """Retransmit timed-out requests to all peers, because a selected peer may be down [rule 68]."""
        now_ms = self.acceptor.now_ms
        for proposal in [
            pending
            for pending in self.proposals.values()
            if pending.is_local_vote_durable and now_ms >= pending.deadline_ms
        ]:
            for node in proposal.awaited_peers():
                self.quorum_selector.on_timeout(node, now_ms)
            self._advance(proposal)
            if self.proposals.get(proposal.instance.slot) is proposal and now_ms >= proposal.deadline_ms:
                self._retransmit_to_all(proposal)

    def on_link_lost(self, node: NodeId) -> None:
        """Retransmit the requests that were waiting for `node`, whose connection was lost."""
        for proposal in list(self.proposals.values()):
            proposal.sent_ms.pop(node, None)
            proposal.sent_commands.discard(node)
            if node in proposal.awaited_peers():
                self._retransmit_to_all(proposal)
                self._advance(proposal)  # The remaining peers may all have replied already.

    def yield_stalled_to_recovery(self) -> None:
        """Stop the proposals whose PreAccept has been retransmitted, so that the next scan recovers their instances."""
        for slot, proposal in list(self.proposals.items()):
            if proposal.is_broadcast and not proposal.is_accepting:
                del self.proposals[slot]

    def _retransmit_to_all(self, proposal: Proposal) -> None:
        """Send the current request to every peer that has not replied to it and is not still receiving it."""
        if proposal.instance.is_commit_pending:
            return
        if not proposal.is_broadcast and len(proposal.recipients) < len(self.peers):
            self.outbox.counters["thrifty_fallbacks"] += 1
        now_ms = self.acceptor.now_ms
        sent_ms = proposal.sent_ms
        timeout_max_ms = self.settings.delay_ms + self.links.round_trip_ms(self.peers)
        proposal.fall_back_to_broadcast(self.quorum_selector.responsive_peers(now_ms), now_ms, timeout_max_ms)
        peers = tuple(
            node
            for node in self.peers
            if not proposal.has_replied(node)
            and (node not in sent_ms or self.links.is_overdue((node,), now_ms - sent_ms[node], TICK_MS))
        )
        sent_ms |= dict.fromkeys(peers, now_ms)
        if proposal.is_accepting:
            self._send_accepts(proposal, peers)
        else:
            self.outbox.send(peers, self._make_pre_accept(proposal.instance))
            proposal.sent_commands.update(peers)

    # Completion

    def requeue(self, instance: Instance) -> bool:
        """Requeue the commands of a local instance that became a no-op, and return whether there were any [rule 71].

        The commands will never execute in that instance, so their clients would otherwise wait in vain for a reply.
        """
        if self.release(instance.slot):
            self.outbox.counters["reproposals"] += 1
            self.queue.add_first(Batch(instance.body, instance.count))
            return True
        return False

    def release(self, slot: Slot) -> bool:
        """Release the capacity of an executed or no-op instance, and return whether it was in flight."""
        entry = self.in_flight.pop(slot, None)
        if entry is None:
            return False
        count, body, access = entry
        self._in_flight_commands -= count
        self.queue.on_executed(body, access)
        return True

    def abandon(self, slot: Slot) -> None:
        """Return the commands of an instance that a snapshot covers, since they will produce no results here."""
        self.proposals.pop(slot, None)
        if slot in self.in_flight:
            count, body, _ = self.in_flight[slot]
            self.outbox.output.returned.append(ReturnedBatch(Batch(body, count), True, ReturnCause.NOT_LEADER))
            self.release(slot)

    def return_pending(self) -> None:
        """Return all pending commands so that clients can retry elsewhere. In-flight instances continue."""
        returned = self.outbox.output.returned
        reason = ReturnCause.NOT_LEADER
        # Queued commands were never sent, so they can be rejected. Those in flight have an unknown outcome, because
        # they can still commit. A client that was told that such a command had failed could submit it as a new request,
        # and it would be executed twice.
        returned.extend(ReturnedBatch(batch, False, reason) for batch in self.queue.drain())
        returned.extend(ReturnedBatch(Batch(body, count), True, reason) for count, body, _ in self.in_flight.values())

    def check_invariants(self) -> None:
        """Assert that the slot counter, proposals and command count are consistent."""
        assert self.next_slot > max(self.proposals, default=-1)
        assert all(proposal.instance.status < COMMITTED for proposal in self.proposals.values())
        assert self._in_flight_commands == sum(count for count, _, _ in self.in_flight.values())
