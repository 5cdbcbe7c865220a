"""Handling of peer requests for votes, commits and snapshots."""

from typing import TYPE_CHECKING, Any

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.epaxos.catch_up import ReplyBudget
from paxos_twisted.consensus.epaxos.messages import (
    COMMITTED,
    Accept,
    AcceptReply,
    Compacted,
    Deps,
    FetchCommits,
    PreAccept,
    Prepare,
    PrepareReply,
    Validate,
    ValidateReply,
)

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos

SLOTS_AHEAD_MAX = 10_000_000
"""Messages for slots further than this beyond the executed prefix are treated as invalid."""

VoteRequest = PreAccept | Accept | Prepare | Validate


class PeerRequestHandler:
    """The component that replies to requests from peers."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.outbox = replica.epaxos_outbox

    def is_valid(self, message: Any) -> bool:
        """Return whether a message's replica indexes, slot and vector lengths are valid for this cluster."""
        n, logs = self.replica.n, self.replica.instances.logs
        if message.replica >= n or message.slot > logs[message.replica].executed + SLOTS_AHEAD_MAX:
            return False
        deps: Deps | None = getattr(message, "deps", None)
        if deps is not None and len(deps) != n:
            return False
        conflicts = getattr(message, "conflicts", ())
        return all(conflict.replica < n for conflict in conflicts) and (
            not isinstance(message, PrepareReply) or len(message.init_deps) == n
        )

    def on_vote_request(self, message: VoteRequest) -> None:
        """Pass a request to the acceptor and send its reply once the new state is durable."""
        replica, acceptor = self.replica, self.replica.acceptor
        if replica.disk is DiskState.FULL or replica.recovering is not None:
            return
        match message:
            case PreAccept():
                if message.sender != replica.members[message.replica]:
                    return
                reply: Any = acceptor.handle_pre_accept(message)
            case Accept():
                reply = acceptor.handle_accept(message)
            case Prepare():
                reply = acceptor.handle_prepare(message)
            case Validate():
                reply = acceptor.handle_validate(message)
        replica.journal.write_dirty()
        if reply is None:
            return
        if isinstance(reply, PrepareReply | AcceptReply | ValidateReply) and reply.ballot:
            replica.yield_to_ballot((message.replica, message.slot), reply.ballot)
        self.outbox.send_after((message.sender,), reply)

    def on_request_for_compacted(self, message: Any) -> None:
        """Reply with `Compacted` to a vote request for a compacted instance."""
        if isinstance(message, VoteRequest):
            self.outbox.send((message.sender,), Compacted(self.replica.node, message.replica, message.slot))

    def on_fetch_commits(self, request: FetchCommits) -> None:
        """Send the requested commits, and offer a snapshot if any of them are compacted."""
        replica = self.replica
        if len(request.executed) != replica.n:
            return
        budget = ReplyBudget(replica.limits.catch_up_bytes)
        last_compacted: dict[int, Slot] = {}  # Keyed by replica index.
        for replica_index, start, stop in request.ranges:
            if replica_index >= replica.n or stop - start > SLOTS_AHEAD_MAX:
                return
            log = replica.instances.logs[replica_index]
            for slot in range(start, min(stop, log.highest + 1)):
                if budget.is_full:
                    break
                instance = log.entries.get(slot)
                if instance is None:
                    if log.is_executed(slot):
                        last_compacted[replica_index] = slot
                elif instance.status >= COMMITTED:
                    decision = replica.acceptor.make_commit(instance)
                    budget.add(decision)
                    self.outbox.send((request.sender,), decision)
        if budget.is_full:
            replica.catch_up_bytes_sent += budget.size
        for replica_index, slot in last_compacted.items():
            self.outbox.send((request.sender,), Compacted(replica.node, replica_index, slot))
        if last_compacted:
            self._offer_snapshot(request.sender, request.executed)

    def _offer_snapshot(self, node: NodeId, executed: Deps) -> None:
        """Offer the snapshot if it covers the peer's executed set, or request a new one if that would."""
        output = self.outbox.output
        if self.replica.journal.has_snapshot_for(executed):
            if node not in output.snapshot_requesters:
                output.snapshot_requesters.append(node)
        elif all(slot >= peer_slot for slot, peer_slot in zip(self.replica.instances.executed, executed, strict=True)):
            output.is_snapshot_stale = True
