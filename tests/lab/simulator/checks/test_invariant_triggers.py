"""A trigger for every place in the simulator that reports a violation, beyond those in `test_invariants`.

Each table maps a pattern for the expected message to the steps that cause it. Only the last step may fail. A step is a
message that its sender sends, a pair of a node and a record that becomes durable, or a function of the checker.
"""

import ast
import os
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache, partial
from operator import methodcaller as call
from random import Random
from typing import Any, get_args

import pytest
from msgspec.structs import replace

from paxos_twisted.api import Application, command
from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.consensus.epaxos import messages as epaxos
from paxos_twisted.consensus.epaxos.messages import ACCEPTED, COMMITTED, NONE, PREACCEPTED
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply, Decided, Promise, Vote
from paxos_twisted.consensus.node_metadata import JoinHandshake, NodeMetadata
from paxos_twisted.consensus.primary_backup.messages import Ack, Commit, NewView, Update, ViewDecided
from paxos_twisted.consensus.primary_backup.settings import Mode
from paxos_twisted.consensus.primary_backup.view import View
from paxos_twisted.consensus.read_index import ConfirmLeader, ConfirmLeaderReply, ReadIndex
from paxos_twisted.consensus.records import (
    AppendRecord,
    DepsPromiseRecord,
    InstanceRecord,
    PromiseRecord,
    ViewEnteredRecord,
    ViewLogRecord,
    ViewSnapshotRecord,
    VoteRecord,
)
from paxos_twisted.protocol.command import NOOP, Command, KeyedCommand, MemberInfo, Reconfiguration, Rejection
from paxos_twisted.replica.catch_up.state_transfer import ProgressReport, SnapshotOffer
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.replica.membership.reconfiguration import StartEpoch
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.storage.recovery import make_post_transition_result
from paxos_twisted_lab import simulator
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.adapters.epaxos import EPaxosInvariants
from paxos_twisted_lab.simulator.adapters.primary_backup import PrimaryBackupInvariants
from paxos_twisted_lab.simulator.checks.invariants import InvariantError, Invariants
from paxos_twisted_lab.simulator.checks.linearizability import check_order, search_order
from paxos_twisted_lab.simulator.checks.model import ModelError, ReferenceModel
from paxos_twisted_lab.simulator.faults.catch_up import check_traffic
from paxos_twisted_lab.simulator.faults.format_upgrade import check_formats
from paxos_twisted_lab.simulator.faults.nemesis import FaultMix, Nemesis
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.scenario import Harness
from paxos_twisted_lab.simulator.scenario_catalog import SCENARIOS
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import EVENTS_MAX, SimCluster
from paxos_twisted_lab.simulator.world.driver_invariants import DRIVER_CHECKS, EXEMPT_DRIVER_MESSAGES
from paxos_twisted_lab.simulator.world.instrumented import InstrumentedProposerTime
from tests.check_sites import format_site, get_callee, list_raising_sites, walk_source
from tests.lab.simulator.adapters import test_partial_order as partial_order
from tests.lab.simulator.checks.test_invariants import (
    AFTER_DECISION,
    BEFORE_DECISION,
    encode_request,
    make_checker,
    make_checker_with_decision,
    make_command,
)
from tests.lab.simulator.checks.test_model_and_linearizability import make_history, make_model

Triggers = dict[str, list[Any]]

NODES = (1, 2, 3)
FIRST, SECOND = encode_request(1), encode_request(2)
RESTART = call("on_started", 1, 2)
DEPOSIT_OP = BankOp(DEPOSIT, 1, 10)


def apply(node: int, seq: int = 1, balance: int = 10, slot: int = 0) -> call:
    return call("on_applied", node, slot, [make_command(seq)], [BankResult(1, balance)])


def compact_to(*records: Any) -> call:
    """Return the step in which only `records` remain on the disk of node 1."""
    return call("on_disk_read", 1, replace(make_post_transition_result("", 0, NodeMetadata()), records=list(records)))


def register_requests(checker: Invariants) -> Invariants:
    checker.requests |= {FIRST, SECOND}
    return checker


# Multi-Paxos. Nodes 1 and 2 have chosen `FIRST` in slot 0, and node 1 has applied it.

MULTIPAXOS: Triggers = {
    "agreement: .* reports undecided slot 1": [Decided(1, 1001, 1)],
    "agreement: .* different command than its peers": [apply(2, seq=2)],
    "agreement: .* and another in round 3": [
        lambda checker: setattr(checker, "is_lenient", True),
        (3, VoteRecord(3, 0, 1, SECOND, -1)),
        (2, VoteRecord(3, 0, 1, SECOND, -1)),
    ],
    "promise-integrity: .* lists slot 0 twice": [Promise(1, 2, 1001, (Vote(0, 1001, FIRST),) * 2)],
    "promise-integrity: .* slot 1 that is not durable": [Promise(1, 2, 1001, (Vote(1, 1001, FIRST),))],
    "state-equality: .* mismatched state hash": [
        call("on_snapshot_exported", 1, 0, "a"),
        call("on_installed", 2, 0, "b", True),
    ],
    "exactly-once: a read at slot 0": [call("on_read", 1, 0, BankOp(BALANCE, 1), 7, BankResult(1, 0))],
    "promise-integrity: .* no longer holds its round": [compact_to()],
    "promise-integrity: .* no longer holds its vote in slot 0": [compact_to(PromiseRecord(1001))],
    "promise-integrity: .* confirms the leader of round 3": [ConfirmLeader(3, 3, 7), ConfirmLeaderReply(2, 7)],
}

# Primary-backup. Node 1 is the only member of view 2.

ENTER = (1, ViewEnteredRecord(2, (1,), 0, 0))
APPEND = AppendRecord(2, 0, 1, FIRST, -1)
UPDATE = Update(1, 2, 0, FIRST, -1)
COMMIT = [ENTER, (1, APPEND), apply(1)]

PRIMARY_BACKUP: Triggers = {
    "agreement: .* starts without committed slot": [*COMMIT, NewView(2, View(3, (2,)), 0, 0)],
    "agreement: .* different command to committed slot": [*COMMIT, Update(2, 3, 0, SECOND, -1)],
    "agreement: .* not durable on all members": [ENTER, UPDATE, apply(1)],
    "agreement: .* view 3 started without it": [
        ENTER,
        (1, APPEND),
        (2, ViewEnteredRecord(3, (2,), 0, 0)),
        NewView(2, View(3, (2,)), 0, 0),
        apply(1),
    ],
    "agreement: .* reports uncommitted slot 0": [ENTER, UPDATE, Commit(1, 2, 0)],
    "agreement: .* catch-up value for slot 0": [*COMMIT, CatchUpReply(1, 0, 1, SECOND, 0)],
    "agreement: .* reports view 2": [ViewDecided(1, View(2, (1,)))],
    "promise-integrity: node 2 acknowledges slot 0": [*COMMIT, (2, ENTER[1]), Ack(2, 2, 0)],
    "promise-integrity: .* no longer holds its entry": [*COMMIT, compact_to(ENTER[1])],
    "promise-integrity: .* no longer holds its view log vote": [
        (1, ViewLogRecord(VoteRecord(1001, 1, 1, NOOP, -1))),
        compact_to(ViewSnapshotRecord(0, 2, (1,), 0, 1001)),
    ],
    "uniqueness: two different views": [ENTER, NewView(2, View(2, (2,)), 0, 0)],
    "uniqueness: node 2 wrongly acts as the primary": [ENTER, Update(2, 2, 0, FIRST, -1)],
    "uniqueness: .* serves in view 2 again": [UPDATE, RESTART, UPDATE],
    "uniqueness: .* assigns two commands": [UPDATE, Update(1, 2, 0, SECOND, -1)],
    "validity: .* no primary assigned": [(2, ViewEnteredRecord(2, (1, 2), 0, 0)), (2, APPEND)],
    "promise-integrity: .* only persisted view 0": [Ack(2, 2, -1)],
    "promise-integrity: .* acknowledges slot 0": [ENTER, Ack(1, 2, 0)],
    "promise-integrity: .* while in view 0": [(2, APPEND)],
    "promise-integrity: node 1 announces view 3": [ENTER, NewView(1, View(3, (1,)), 0, 0)],
    "promise-integrity: the durable view": [ENTER, (1, ViewEnteredRecord(1, (1,), 0, 0))],
    "promise-integrity: the view snapshot": [
        (1, ViewLogRecord(PromiseRecord(2001))),
        (1, ViewSnapshotRecord(0, 2, (1,), 0, 1001)),
    ],
}

# EPaxos. Node 1 is the command leader of instance 0.0.

DEPS = (-1, -1, -1)


def make_epaxos_checker() -> Invariants:
    return register_requests(EPaxosInvariants(NODES, ReferenceModel(Bank()), Bank()))


def vote(
    node: int, status: int, ballot: int = 0, *, seq: int = 1, replica: int = 0, joined: int = 0
) -> tuple[int, InstanceRecord]:
    return node, InstanceRecord(0, replica, 0, status, joined or ballot, ballot, DEPS, seq, False, DEPS, 1, 1, FIRST)


def prepare_reply(status: int) -> epaxos.PrepareReply:
    return epaxos.PrepareReply(1, 0, 0, 1002, status, 0, DEPS, 1, FIRST, 1, DEPS, 1)


def heartbeat(**vectors: tuple[int, ...]) -> epaxos.Heartbeat:
    return replace(epaxos.Heartbeat(1, 0, DEPS, DEPS, DEPS, (0, 0, 0), 0), **vectors)


PRE_ACCEPT = epaxos.PreAccept(1, 0, 0, DEPS, 1, FIRST)
PROPOSAL = [vote(1, PREACCEPTED), PRE_ACCEPT]
FAST_QUORUM = [vote(1, PREACCEPTED), vote(2, PREACCEPTED)]
FAST_COMMIT = [*FAST_QUORUM, vote(1, COMMITTED)]
ACCEPT_NOOP = epaxos.Accept(2, 0, 0, 1002, DEPS, 0, NOOP)

EPAXOS: Triggers = {
    "promise-integrity: .* durable vote is None": [epaxos.PreAcceptReply(2, 0, 0, DEPS, 1)],
    r"promise-integrity: .* not durable \[AcceptReply": [epaxos.AcceptReply(2, 0, 0, 0)],
    "promise-integrity: .* not durably joined": [prepare_reply(NONE)],
    "promise-integrity: .* its durable votes are": [vote(1, NONE, joined=1002), prepare_reply(ACCEPTED)],
    "promise-integrity: .* omits its votes": [vote(1, ACCEPTED, joined=1002), prepare_reply(NONE)],
    "promise-integrity: .* pre-accepted None": [vote(1, NONE, joined=1002), prepare_reply(PREACCEPTED)],
    "promise-integrity: .* omits its pre-accept": [vote(1, PREACCEPTED, joined=1002), prepare_reply(NONE)],
    "promise-integrity: the durable ballot": [vote(1, NONE, joined=1002), vote(1, NONE)],
    "promise-integrity: .* different attributes": [vote(2, PREACCEPTED), vote(2, PREACCEPTED, seq=2)],
    "promise-integrity: .* reverts": [vote(1, ACCEPTED), vote(1, PREACCEPTED)],
    "promise-integrity: .* drops to ballot 0": [vote(1, ACCEPTED, 1001), vote(1, ACCEPTED, joined=1001)],
    r"promise-integrity: .* ballot that it uses \[PreAccept": [PRE_ACCEPT],
    r"promise-integrity: .* ballot that it uses \[Prepare": [epaxos.Prepare(2, 0, 0, 1002)],
    r"promise-integrity: .* ballot that it uses \[Accept": [ACCEPT_NOOP],
    "promise-integrity: .* not stored the value": [
        (2, InstanceRecord(0, 0, 0, NONE, 1003, 0, (), 0, False, None, 0, 0, None)),
        epaxos.ValidateReply(2, 0, 0, 1003, ()),
    ],
    "promise-integrity: .* counts votes": [*FAST_QUORUM, epaxos.Waiting(3, 0, 0, 3)],
    "promise-integrity: .* announces the fast-path commit": [*FAST_QUORUM, epaxos.Commit(1, 0, 0, DEPS, 1)],
    "promise-integrity: no durable snapshot": [*FAST_COMMIT, epaxos.Compacted(1, 0, 0)],
    "promise-integrity: .* as executed": [*FAST_QUORUM, heartbeat(executed=(0, -1, -1))],
    "promise-integrity: .* promises dependencies": [
        (1, DepsPromiseRecord(0, (0, -1, -1))),
        heartbeat(promised=(0, -1, -1)),
        heartbeat(promised=(0, 0, -1)),
    ],
    "promise-integrity: .* omits instances": [*PROPOSAL, epaxos.Heartbeat(1, 0, DEPS, DEPS, DEPS, DEPS, 0)],
    "promise-integrity: .* no longer holds its state": [*FAST_COMMIT, compact_to(vote(1, PREACCEPTED)[1])],
    "instance-agreement: .* commits commands": [*PROPOSAL, epaxos.Commit(1, 0, 0, DEPS, 1, SECOND)],
    "instance-agreement: .* validates a value": [*PROPOSAL, epaxos.Validate(2, 0, 0, 1002, DEPS, 2, FIRST)],
    "instance-agreement: .* proposes commands": [*PROPOSAL, epaxos.Accept(1, 0, 0, 0, DEPS, 1, SECOND)],
    "instance-agreement: .* ballot 1002 proposes": [*FAST_COMMIT, ACCEPT_NOOP],
    "instance-agreement: .* ballot 1003 proposes": [vote(3, ACCEPTED, 1003, seq=2), *FAST_COMMIT],
    "instance-agreement: .* two decided values": [*FAST_COMMIT, vote(2, COMMITTED, seq=2)],
    "instance-agreement: .* without a quorum": [vote(1, PREACCEPTED), vote(1, COMMITTED)],
    "validity: .* never proposed any": [epaxos.Commit(1, 0, 0, DEPS, 1, FIRST)],
    "validity: .* accepts a value": [vote(2, ACCEPTED)],
    "uniqueness: .* uses ballot 1002": [epaxos.Prepare(1, 0, 0, 1002)],
    "uniqueness: .* reuses ballot 0": [*PROPOSAL, RESTART, PRE_ACCEPT],
    "uniqueness: .* uses instance .* twice": [*PROPOSAL, epaxos.PreAccept(1, 0, 0, DEPS, 1, SECOND)],
    "uniqueness: .* two values in .* ballot 0": [vote(1, ACCEPTED), vote(1, ACCEPTED, seq=2)],
    "dependency-visibility": [
        *FAST_COMMIT,
        vote(2, PREACCEPTED, replica=1),
        vote(3, PREACCEPTED, replica=1),
        vote(2, COMMITTED, replica=1),
    ],
    "execution-order: .* more often than it is decided": [*FAST_QUORUM, apply(1)],
}

PARTIAL_ORDER: Triggers = {
    "apply-order: .* applies position 1": [apply(1, slot=1)],
    "apply-order: .* never taken": [call("on_installed", 1, 0, "a", True)],
    "apply-order: .* which it has executed": [
        call("on_snapshot_exported", 2, 0, "a"),
        apply(1),
        call("on_installed", 1, 0, "a", True),
    ],
    "exactly-once: .* expected": [apply(1, balance=20)],
    "state-equality: .* on another node": [apply(1), apply(2, balance=20)],
    "state-equality: .* after the same 0 commands": [
        call("on_snapshot_started", 1, []),
        call("on_snapshot_started", 2, Bank().tables()),
    ],
    "execution-order: .* is write 0": [partial_order.reorder_writes],
    "execution-order: .* follows write counts": [partial_order.reorder_read_and_write],
    "execution-order: .* global command": [partial_order.reorder_barrier],
}

# The reference model. Slots 0 and 1 hold deposits by clients 1 and 2.


def check_history(*events: tuple[str, int]) -> Callable[[ReferenceModel], None]:
    return lambda model: check_order(make_history(*events), model)


def check_keyed(slot: int, result: Any) -> call:
    return call("check", slot, KeyedCommand(7, -1, slot, 1, DEPOSIT_OP, "key"), result)


SECOND_DEPOSIT = ("call", 2), ("ok 20", 2)


class Stopwatch(Application):
    name = "stopwatch"

    @command
    def press(self) -> int:
        return time.time_ns()


def press_stopwatch(model: ReferenceModel) -> None:
    machine = get_state_machine_class(Stopwatch)()
    ReferenceModel(machine).check(0, Command(7, -1, 1, 1, machine.client_operations["Press"][-1]()), 0)


class ProcessId(Application):
    @command
    def get(self) -> int:
        return os.getpid()


def replay_process_id(model: ReferenceModel) -> None:
    machine = get_state_machine_class(ProcessId)()
    model = ReferenceModel(machine)
    model.start_journal()
    op = machine.client_operations["Get"][-1]()
    model.check(Slot(0), Command(ClientId(7), Slot(-1), 1, 1, op), machine.apply(op, 7))
    model.check_replay()


class Forgetful(Application):
    calls = 0

    @command
    def start(self) -> None:
        Forgetful.calls += 1


class Dud(Application):
    @command
    def start(self) -> None:
        self.context.schedule(1, Dud.fail)

    @command(internal=True)
    def fail(self) -> None:
        raise ValueError


def start(definition: type[Application], model: ReferenceModel) -> None:
    machine = get_state_machine_class(definition)()
    model = ReferenceModel(get_state_machine_class(definition)())
    model.watch_replica(machine)
    op = machine.client_operations["Start"][-1]()
    model.check(Slot(0), Command(ClientId(7), Slot(-1), 1, 1, op), machine.apply(op, 7))
    model.run_remaining_timers(0)


MODEL: Triggers = {
    "determinism: .* changed .*Forgetful.calls": [partial(start, Forgetful)],
    "application-error: a timer raises": [partial(start, Dud)],
    "determinism: .* in another process": [replay_process_id],
    r"determinism: .* uses time_ns\(\)": [press_stopwatch],
    "state-equality: a no-op": [call("check", 2, None, BankResult(1, 10))],
    "exactly-once: .* rejects a valid idempotency key": [check_keyed(2, Rejection("key-reused"))],
    "exactly-once: idempotency key": [check_keyed(2, BankResult(1, 30)), check_keyed(3, BankResult(1, 40))],
    "exactly-once: .* denies an operation": [call("check", 2, make_command(1), Rejection("forbidden"))],
    "exactly-once: .* required permission": [call("check", 2, make_command(1, 2**64 - 1), BankResult(1, 30))],
    "linearizability: .* below slot 1": [check_history(*SECOND_DEPOSIT, ("call", 1))],
    "linearizability: .* has no effect": [check_history(("call", 3), ("ok 30", 3))],
    "linearizability: .* its slot produced": [check_history(("call", 1), ("ok 30", 1))],
    "linearizability: a request was rejected": [check_history(("call", 1), ("fail", 1))],
    "linearizability: a client reads the state at slot 0": [
        lambda model: model.reads.update({(3, 1): [(0, BankResult(1, 10))]}),
        check_history(*SECOND_DEPOSIT, ("call", 3), ("ok 10", 3)),
    ],
    "linearizability: .* maximum staleness": [
        lambda model: model.stale_reads.append((100, 10, 0)),
        check_history(*SECOND_DEPOSIT),
    ],
    "linearizability: no order": [lambda model: search_order(make_history(*SECOND_DEPOSIT), BankModel())],
}

# A running cluster without clients


def start_cluster(engine: str = "multipaxos") -> SimCluster:
    cluster = SimCluster(0, ClusterSpec(nodes=3, engine=engine))
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    return cluster


def make_nemesis(cluster: SimCluster) -> Nemesis:
    return Nemesis(cluster, FaultMix(), Random(0), 100, 0)


def deposit_outside_log(*nodes: int) -> Callable[[Any], object]:
    return lambda cluster: [cluster.nodes[node].state.application.apply(DEPOSIT_OP, 7) for node in nodes]


def freeze_backups(cluster: Any) -> None:
    for host in cluster.nodes.values():
        host.backup = list(host.backup()).__iter__


def reconfigure_to(node: int) -> Callable[[SimCluster], None]:
    return lambda cluster: cluster.membership.on_reconfiguration(Reconfiguration(0, (MemberInfo(node, "", "", ""),), 0))


def stamp_with_wrong_clock(cluster: SimCluster) -> None:
    clock = ClusterClock(lambda: 10**9, lambda: 0)
    InstrumentedProposerTime(Bank(), clock, Random(0), cluster.invariants, lambda: 0).stamp(b"", make_command(1))


def send(message: Any) -> Callable[[Any], None]:
    return lambda cluster: cluster.nodes[1].driver.join_guard._network.send((2,), message)


def accept_unrecorded_boot(cluster: SimCluster) -> None:
    cluster.kill(2)
    cluster.cut_both(1, 2)
    cluster.restart(2)
    cluster.run(100)
    send(replace(HANDSHAKE, accepted_boot=cluster.disk(2).read_metadata().boots[-1]))(cluster)


HANDSHAKE = JoinHandshake(
    sender=1,
    storage_id="",
    initial_members=(),
    is_member=False,
    process_nonce="",
    seq=1,
    boots=(),
    boot_number=0,
    last_record_no=0,
    is_participating=False,
)

CLUSTER: Triggers = {
    "promise-integrity: .* reports 100 records": [send(ProgressReport(1, 100))],
    "promise-integrity: .* announces a history": [send(HANDSHAKE), send(replace(HANDSHAKE, boot_number=2))],
    "promise-integrity: .* accepts node 2": [accept_unrecorded_boot],
    "promise-integrity: .* offers a snapshot": [send(SnapshotOffer(1, 0, 1, ""))],
    "liveness: timed out": [call("run_until", lambda: False, 1, "a false condition holds")],
    "liveness: more than": [lambda cluster: setattr(cluster.scheduler, "events", EVENTS_MAX), call("run", 1)],
    "state-equality: two replicas differ": [deposit_outside_log(2), call("_check_final_state")],
    "state-equality: accounts": [deposit_outside_log(*NODES), call("_check_final_state")],
    "state-equality: node 2 runs format": [
        lambda cluster: setattr(cluster.nodes[2].state.application, "format", 0),
        check_formats,
    ],
    "state-equality: a backup": [
        freeze_backups,
        deposit_outside_log(*NODES),
        lambda cluster: make_nemesis(cluster)._inject_backups(),
        call("run", 500),
    ],
    "unexpected-stop: node 1 stops": [lambda cluster: cluster.nodes[1].stop("no fault explains this")],
    "unexpected-stop: .* another node's disk": [
        lambda cluster: setattr(cluster.nodes[1], "start", lambda: True),
        lambda cluster: make_nemesis(cluster)._inject_swapped_disks(),
    ],
    "apply-order: .* applies slot 5": [lambda cluster: cluster.nodes[1].state.apply(5, [None])],
    "apply-order: .* after the reconfiguration": [
        lambda cluster: setattr(cluster.invariants, "check_decided", lambda *args: None),
        lambda cluster: cluster.nodes[1].state.apply(cluster.adu(1) + 1, [Reconfiguration(0, (), 0)]),
        lambda cluster: cluster.nodes[1].state.apply(cluster.adu(1) + 1, [None]),
    ],
    "apply-order: .* has counted": [
        lambda cluster: setattr(cluster.nodes[1].state, "duplicates", 1),
        lambda cluster: cluster.nodes[1].state.apply(cluster.adu(1) + 1, [None]),
    ],
    "agreement: .* two different reconfigurations": [reconfigure_to(1), reconfigure_to(2)],
    "agreement: .* no reconfiguration admitted it": [
        reconfigure_to(1),
        lambda cluster: cluster.membership.on_epoch_entered(2, "", NodeMetadata(is_member=True, epoch=1), 0),
    ],
    "reply-integrity: .* redirects": [
        lambda cluster: cluster.invariants.attempts.update([(7, 1)]),
        lambda cluster: cluster.model.first_executions.update({(7, 1): (0, None)}),
        lambda cluster: cluster.invariants.on_abandoned(1, 7, 1),
    ],
    "durability: .* starts epoch 1": [
        lambda cluster: cluster.nodes[1].execute(StartEpoch(NodeMetadata(epoch=1), None))
    ],
    "bounded-memory": [
        lambda cluster: cluster.network.send(1, (2,), Accept(1, 0, 1001, bytes(cluster.spec.limits.frame_bytes)))
    ],
    "bounded-traffic": [lambda cluster: check_traffic(1, 201, 100)],
    "application-error": [lambda cluster: cluster.nodes[1].on_event(ApplicationFailed("read", "", "KeyError"))],
    "timestamp-accuracy": [
        lambda cluster: cluster.nodes[1].driver.call_guarded("propose", stamp_with_wrong_clock, cluster)
    ],
    "scenario": [lambda cluster: Harness(0, None, SCENARIOS["sutra"]).check(False, "a false condition holds")],
}

TABLES: list[tuple[Callable[[], Any], Triggers]] = [
    (make_checker_with_decision, MULTIPAXOS),
    (lambda: register_requests(PrimaryBackupInvariants(NODES, ReferenceModel(Bank()), Mode.SAFE)), PRIMARY_BACKUP),
    (make_epaxos_checker, EPAXOS),
    (partial_order.make_checker, PARTIAL_ORDER),
    (lambda: make_model(1, 2), MODEL),
    (start_cluster, CLUSTER),
]
CASES = [(make, pattern, steps) for make, table in TABLES for pattern, steps in table.items()]


def run_steps(checker: Any, steps: Sequence[Any]) -> None:
    for step in steps:
        if callable(step):
            step(checker)
        elif isinstance(step, tuple):
            checker.on_durable(step[0], [step[1]])
        else:
            checker.on_send(step.sender, step)


def trigger(make: Callable[[], Any], pattern: str, steps: Sequence[Any]) -> BaseException:
    checker = make()
    run_steps(checker, steps[:-1])
    with pytest.raises((InvariantError, ModelError), match=f"^{pattern}") as raised:
        run_steps(checker, steps[-1:])
    return raised.value


@cache
def find_checks() -> dict[str, ast.Call]:
    """Return every call in the simulator that reports a violation, by location."""
    names = "InvariantError", "ModelError", "report_rule_breach"
    return {
        format_site(path, node.lineno): node
        for path, node in walk_source(simulator, *names)
        if isinstance(node, ast.Call) and get_callee(node) in names
    }


@pytest.mark.parametrize(("make", "pattern", "steps"), CASES, ids=[pattern for _, pattern, _ in CASES])
def test_violation_is_detected(make: Callable[[], Any], pattern: str, steps: list[Any]) -> None:
    trigger(make, pattern, steps)


def test_every_check_has_a_trigger() -> None:
    errors = [trigger(*case) for case in CASES]
    for make, table in (make_checker, BEFORE_DECISION), (make_checker_with_decision, AFTER_DECISION):
        errors += [trigger(make, str(case.values[0]), case.values[1:]) for case in table]
    assert find_checks()
    assert not sorted(set(find_checks()).difference(*map(list_raising_sites, errors)))


@pytest.mark.parametrize("engine", ADAPTERS)
def test_every_message_type_is_either_checked_or_exempt(engine: str) -> None:
    cluster = start_cluster(engine)
    checker, driver = cluster.invariants, cluster.nodes[1].driver
    classified = [*checker.message_checks, *checker.exempt_messages, *DRIVER_CHECKS, *EXEMPT_DRIVER_MESSAGES]
    sent = set(get_args(driver.message_type))
    if not cluster.adapter.has_leader:
        sent -= {ConfirmLeader, ConfirmLeaderReply, ReadIndex}
    assert Counter(classified) == Counter(sent)


def test_mutants_declare_existing_invariants() -> None:
    names = {check.args[0].value for check in find_checks().values() if isinstance(check.args[0], ast.Constant)}
    for mutant in MUTANTS.values():
        assert mutant.caught_by is not None and mutant.caught_by <= names, mutant.name


def test_fast_quorum_is_not_a_decision_until_command_leader_persists_it() -> None:
    """Executing instance 1.0 makes the checker infer decisions. A recovery may still replace 0.0 with a no-op."""
    slow_quorum = [vote(2, PREACCEPTED, replica=1), vote(2, ACCEPTED, replica=1), vote(3, ACCEPTED, replica=1)]
    run_steps(
        make_epaxos_checker(), [*FAST_QUORUM, *slow_quorum, apply(2), vote(2, PREACCEPTED, joined=1002), ACCEPT_NOOP]
    )
