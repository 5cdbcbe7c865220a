"""Tests for the command leader and the recovery manager, built without a replica."""

from random import Random
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.command_leader import CommandLeader
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceSpace
from paxos_twisted.consensus.epaxos.instance_queue import InstanceQueue
from paxos_twisted.consensus.epaxos.interference import make_footprint_decoder
from paxos_twisted.consensus.epaxos.journal import Journal
from paxos_twisted.consensus.epaxos.messages import Accept, Commit, PreAccept
from paxos_twisted.consensus.epaxos.outbox import EPaxosOutbox
from paxos_twisted.consensus.epaxos.overdue import OverdueTracker
from paxos_twisted.consensus.epaxos.quorum_selector import QuorumSelector
from paxos_twisted.consensus.epaxos.recovery_manager import RecoveryManager
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.epaxos.snapshot_state import empty_executed_set
from paxos_twisted.consensus.holds import DiskAllowance
from paxos_twisted.protocol.command import NOOP, Command
from tests.consensus.harness import make_idle_links, make_voters

MEMBERS = (1, 2, 3)
SETTINGS = Settings()
FOOTPRINTS = make_footprint_decoder(Bank())
BATCH = Batch(msgspec.msgpack.encode(Command(7, 0, 1, 1, BankOp(DEPOSIT, 1, 1, 0))), 1)


class Harness:
    """The components of node 1 and the acceptor of node 2."""

    def __init__(self) -> None:
        self.acceptor, self.peer = (Acceptor(node, InstanceSpace(3), ConflictIndex(3), FOOTPRINTS) for node in (1, 2))
        self.outbox = EPaxosOutbox()
        self.decided: list[Instance] = []
        links = make_idle_links()
        gossip = Gossip((2, 3), self.acceptor.instances, self.acceptor.index)
        journal = Journal(self.acceptor, gossip, self.outbox, NO_SLOT, empty_executed_set(3), SETTINGS.limits)
        self.leader = CommandLeader(
            MEMBERS,
            acceptor=self.acceptor,
            journal=journal,
            queue=InstanceQueue(FOOTPRINTS, SETTINGS.limits),
            quorum_selector=QuorumSelector(MEMBERS, 0, make_voters(1, MEMBERS), {2, 3}, is_thrifty=True),
            links=links,
            settings=SETTINGS,
            on_decided=lambda instance, _: self.decided.append(instance),
        )
        self.recoveries = RecoveryManager(
            MEMBERS,
            acceptor=self.acceptor,
            journal=journal,
            overdue=OverdueTracker(self.acceptor.instances, gossip, MEMBERS, 0, SETTINGS, links, DiskAllowance()),
            links=links,
            settings=SETTINGS,
            rng=Random(1),
            on_decided=self.decided.append,
        )

    def flush(self) -> list[Any]:
        """Make all records durable and return the messages that were queued before then."""
        output = self.outbox.take(0)
        self.outbox.on_persisted(self.outbox.required_write_no)
        self.outbox.run_durable_callbacks()
        return [send[-1] for send in (*output.sends, *output.sends_after)]


def test_fast_commit_is_announced_only_when_durable() -> None:
    harness = Harness()
    harness.leader.queue.add(BATCH)
    harness.leader.propose_queued()
    reply: Any = harness.peer.handle_pre_accept(*harness.flush())
    harness.leader.on_pre_accept_reply(reply)
    assert harness.decided == []
    assert harness.flush() == []
    assert [instance.body for instance in harness.decided] == [BATCH.body]
    assert {type(message) for message in harness.flush()} == {Commit}


def test_instance_without_votes_is_recovered_as_noop() -> None:
    harness = Harness()
    harness.recoveries.start(harness.acceptor.instances.get_or_create(2, 0, 0))
    promise: Any = harness.peer.handle_prepare(*harness.flush())
    harness.recoveries.on_prepare_reply(promise)
    vote: Any = harness.peer.handle_accept(*harness.flush())
    assert harness.decided == []
    harness.recoveries.on_accept_reply(vote)
    assert [(instance.id, instance.is_noop) for instance in harness.decided] == [((2, 0), True)]


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize(
    ("blocker_value", "recovered_value"), [(NOOP, BATCH.body), (BATCH.body, NOOP)], ids=["noop", "op"]
)
def test_executed_blocker_rules_out_a_fast_commit_unless_it_is_a_noop(
    blocker_value: bytes, recovered_value: bytes, is_compacted: bool
) -> None:
    harness = Harness()
    acceptor, peer, no_deps = harness.acceptor, harness.peer, (NO_SLOT,) * 3
    # With node 1's vote, node 3 may have committed instance 2.0. Node 2 knows only its own conflicting instance 1.0.
    acceptor.handle_pre_accept(PreAccept(3, 2, 0, no_deps, 1, BATCH.body, 1))
    peer.handle_pre_accept(PreAccept(2, 1, 0, no_deps, 1, BATCH.body, 1))
    harness.recoveries.start(acceptor.instances.logs[2].entries[0])
    promise: Any = peer.handle_prepare(*harness.flush())
    harness.recoveries.on_prepare_reply(promise)
    validation: Any = peer.handle_validate(*harness.flush())

    blocker = acceptor.handle_commit(Commit(3, 1, 0, no_deps, 1, blocker_value, 1))
    assert blocker is not None
    acceptor.index.on_executed(1, 0, blocker.access)
    acceptor.instances.logs[1].mark_executed(0)
    if is_compacted:
        del acceptor.instances.logs[1].entries[0]
    harness.recoveries.on_validate_reply(validation)

    assert [message.body for message in harness.flush() if isinstance(message, Accept)] == [recovered_value]
