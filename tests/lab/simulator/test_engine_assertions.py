"""A trigger for every assertion in the engines' `check_invariants` methods.

Each table maps a fragment of an assertion to a function that damages an idle leader (in EPaxos, replica 0).
"""

import ast
import traceback
from collections.abc import Callable
from functools import cache
from operator import attrgetter
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_twisted import consensus
from paxos_twisted.consensus.engine import StoredState
from paxos_twisted.consensus.epaxos.messages import COMMITTED, EXECUTED, PREACCEPTED
from paxos_twisted.consensus.multipaxos.learner import Tally
from paxos_twisted.consensus.multipaxos.messages import Decision
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.primary_backup.log import LogEntry
from paxos_twisted.consensus.primary_backup.view import View
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.protocol.command import NOOP
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from tests.check_sites import format_site, walk_source

pytestmark = pytest.mark.stage("checks")

Damage = Callable[[Any], object]

FUTURE_SLOT = 99
COMMITTED_WORK = SimpleNamespace(instance=SimpleNamespace(id=(0, 0), status=COMMITTED))
"""A proposal or recovery whose instance has already committed."""


def assign(values: dict[str, Any]) -> Damage:
    """Return a function that sets attributes by their dotted paths."""

    def damage(engine: Any) -> None:
        for path, value in values.items():
            parent, _, name = path.rpartition(".")
            setattr(attrgetter(parent)(engine) if parent else engine, name, value)

    return damage


def add_instance(**attributes: Any) -> Damage:
    return lambda engine: assign(attributes)(engine.instances.get_or_create(0, FUTURE_SLOT, 0))


TABLES: dict[str, dict[str, Damage]] = {
    "multipaxos": {
        "proposer.adu ==": assign({"proposer.adu": FUTURE_SLOT}),
        "first_log_slot <=": assign({"first_log_slot": FUTURE_SLOT}),
        "runs.covers": lambda engine: engine.runs.clear(),
        "_buffered_decisions": lambda engine: engine._buffered_decisions.put(Decision(NOOP, engine.adu + 1)),
        "decided.missing": lambda engine: engine.learner.decided.remove(0, 1),
        "tallies.first": lambda engine: engine.learner.tallies.put(Tally(engine.adu, 1, 1001, NOOP, set())),
        "acceptor.first <=": lambda engine: engine.acceptor.truncate(engine.adu + 2),
        "phase1_done": assign({"proposer.phase1_done": False}),
        "acceptor.rnd ==": assign({"acceptor.rnd": 0}),
        "in_flight": assign({"role": "follower", "proposer.phase1_done": False, "proposer.in_flight": [NOOP]}),
    },
    "epaxos": {
        "acceptor.dirty": assign({"acceptor.dirty": {COMMITTED_WORK.instance.id: None}}),
        "next_slot >": assign({"command_leader.proposals": {FUTURE_SLOT: COMMITTED_WORK}}),
        "proposal.instance.status": assign({"command_leader.proposals": {-1: COMMITTED_WORK}}),
        "_in_flight_commands": assign({"command_leader._in_flight_commands": 1}),
        "not in executed_above": lambda engine: (log := engine.instances.logs[0]).executed_above.add(log.executed + 1),
        "instance.replica ==": add_instance(replica=1),
        "instance.vbal <=": add_instance(vbal=1001),
        "status == EXECUTED": add_instance(status=EXECUTED),
        "deps[replica] <": add_instance(status=PREACCEPTED, deps=(FUTURE_SLOT, -1, -1)),
        "floor <= promised": assign({"index.floor": [FUTURE_SLOT] * 3}),
        "recovery.instance.id": assign({"recoveries.active": {(1, 0): COMMITTED_WORK}}),
        "recovery.instance.status": assign({"recoveries.active": {(0, 0): COMMITTED_WORK}}),
        "unexecuted_bytes": add_instance(body=NOOP),
    },
    "primary-backup": {
        "self.first <=": assign({"log.first": FUTURE_SLOT}),
        "entries.covers": lambda engine: engine.log.entries.clear(),
        "next_entry.slot": lambda engine: engine.log.entries.put(LogEntry(engine.adu, 2, NOOP * 2, 2)),
        "entries.first >=": assign({"log.first": 1}),
        "sorted(self._writes)": assign({"view_service._writes": [(2, 2), (1, 1)]}),
        "entered_view.number <=": assign({"entered_view": View(99, (1,))}),
        "is_valid_membership": assign({"view": View(99, (1, 1))}),
        "durable_write_no": assign({"outbox.durable_write_no": 10**6}),
        "_in_flight_bytes": assign({"_in_flight_bytes": 1}),
        "queue.count": assign({"primary": None, "queue.count": 1}),
        "not self._in_flight": assign({"primary": None, "_in_flight": [(0, 0)]}),
        "primary.view ==": assign({"view": View(99, (1,))}),
        "self.leader": assign({"primary_tracker.leader": -1}),
        "self.nonce": assign({"nonce": -1}),
        "last_matching_slot": assign({"primary.end": FUTURE_SLOT}),
        "follower.is_member": lambda engine: engine.primary.followers.clear(),
        "follower.acked": lambda engine: engine.primary.followers[engine.peers[0]].on_ack(FUTURE_SLOT, 0, 1),
    },
}
CASES = [(engine, fragment) for engine, table in TABLES.items() for fragment in table]


@cache
def trigger(engine_name: str, fragment: str) -> traceback.FrameSummary:
    """Damage an engine that has decided a few commands, and return the assertion that fails."""
    cluster = SimCluster(0, ClusterSpec(nodes=3, engine=engine_name))
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    cluster.add_clients(1)
    cluster.run_until(lambda: cluster.adu(1) > 1, 5000, "three slots are applied")
    cluster.finish()
    engine = cluster.engine(cluster.leader() or 1)
    engine.check_invariants()
    TABLES[engine_name][fragment](engine)
    with pytest.raises(AssertionError) as raised:
        engine.check_invariants()
    return traceback.extract_tb(raised.tb)[-1]


@pytest.mark.parametrize(("engine", "fragment"), CASES)
def test_damaged_state_fails_assertion(engine: str, fragment: str) -> None:
    assert fragment in str(trigger(engine, fragment).line)


def test_every_assertion_has_a_trigger() -> None:
    assertions = {
        format_site(path, node.lineno)
        for path, function in walk_source(consensus, "check_invariants")
        if isinstance(function, ast.FunctionDef) and function.name == "check_invariants"
        for node in ast.walk(function)
        if isinstance(node, ast.Assert)
    }
    frames = [trigger(*case) for case in CASES]
    assert assertions == {format_site(frame.filename, frame.lineno) for frame in frames}


def test_votes_may_be_compacted_up_to_an_unreadable_snapshot() -> None:
    engine = MultiPaxos(1, (1, 2, 3), Settings(), Random(0), StoredState(snapshot=9, applied=-1))
    assert (engine.adu, engine.acceptor.first) == (-1, 10)
    engine.check_invariants()
