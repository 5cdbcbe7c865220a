"""What a replica answers to others: its votes, the decisions that it knows, and where only a snapshot helps."""

from typing import TYPE_CHECKING, Any

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.epaxos.catch_up import Answer
from paxos_twisted.consensus.epaxos.messages import (
    COMMITTED,
    Accept,
    AcceptReply,
    Ask,
    Collected,
    Deps,
    PreAccept,
    Prepare,
    PrepareReply,
    Validate,
    ValidateReply,
)

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos

SLOTS_AHEAD_MAX = 10_000_000
"""Messages about slots further ahead than this are not from a sane peer."""

Question = PreAccept | Accept | Prepare | Validate


class Answers:
    """The part of one replica that others ask."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.voice = replica.voice

    def is_sane(self, message: Any) -> bool:
        """Whether a message about an instance can be one of a replica of this cluster."""
        n, columns = self.replica.n, self.replica.grid.columns
        if message.replica >= n or message.slot > columns[message.replica].executed + SLOTS_AHEAD_MAX:
            return False
        deps: Deps | None = getattr(message, "deps", None)
        if deps is not None and len(deps) != n:
            return False
        conflicts = getattr(message, "conflicts", ())
        return all(conflict.replica < n for conflict in conflicts) and (
            not isinstance(message, PrepareReply) or len(message.init_deps) == n
        )

    def on_question(self, message: Question) -> None:
        """Vote, promise or judge, and say so when it is durable."""
        replica, acceptor = self.replica, self.replica.acceptor
        if replica.disk is DiskState.FULL or replica.silence is not None:
            return
        match message:
            case PreAccept():
                if message.sender != replica.members[message.replica]:
                    return
                answer: Any = acceptor.handle_pre_accept(message)
            case Accept():
                answer = acceptor.handle_accept(message)
            case Prepare():
                answer = acceptor.handle_prepare(message)
            case Validate():
                answer = acceptor.handle_validate(message)
        replica.journal.write_changed()
        if answer is None:
            return
        if isinstance(answer, PrepareReply | AcceptReply | ValidateReply) and answer.ballot:
            replica.defer((message.replica, message.slot), answer.ballot)
        self.voice.send_after((message.sender,), answer)

    def on_question_about_forgotten(self, message: Any) -> None:
        """Whoever asks about an instance that is executed and forgotten here needs a snapshot; never "not seen"."""
        if isinstance(message, Question):
            self.voice.send((message.sender,), Collected(self.replica.node, message.replica, message.slot))

    def on_ask(self, ask: Ask) -> None:
        """Tell the decisions that we know; for what is forgotten here, offer a snapshot."""
        replica = self.replica
        if len(ask.executed) != replica.n:
            return
        answer = Answer(replica.limits.catch_up_bytes)
        forgotten: dict[int, Slot] = {}  # the last one of each column
        for column_no, start, stop in ask.wanted:
            if column_no >= replica.n or stop - start > SLOTS_AHEAD_MAX:
                return
            column = replica.grid.columns[column_no]
            for slot in range(start, min(stop, column.top + 1)):
                if answer.is_full:
                    break
                instance = column.cells.get(slot)
                if instance is None:
                    if column.is_executed(slot):
                        forgotten[column_no] = slot
                elif instance.status >= COMMITTED:
                    decision = replica.acceptor.decision(instance)
                    answer.add(decision)
                    self.voice.send((ask.sender,), decision)
        if answer.is_full:
            replica.told_bytes += answer.size
        for column_no, slot in forgotten.items():
            self.voice.send((ask.sender,), Collected(replica.node, column_no, slot))
        if forgotten:
            self._offer_snapshot(ask.sender, ask.executed)

    def _offer_snapshot(self, node: NodeId, executed: Deps) -> None:
        """Offer the snapshot if it has what `node` has executed; else take a new one, as soon as that would have it."""
        out = self.voice.out
        if self.replica.journal.has_snapshot_for(executed):
            if node not in out.snapshot_wanted_by:
                out.snapshot_wanted_by.append(node)
        elif all(have >= wanted for have, wanted in zip(self.replica.grid.executed, executed, strict=True)):
            out.is_snapshot_stale = True
