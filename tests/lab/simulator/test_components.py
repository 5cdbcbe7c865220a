"""Tests of the simulator's components, built without a `SimCluster`."""

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.simulator.checks.invariants import InvariantError, StopChecker
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.trace import RecordingOptions, Trace
from paxos_twisted_lab.simulator.world.admin import Operator
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.environment import SimEnvironment
from paxos_twisted_lab.simulator.world.node import SimNode

SPEC = ClusterSpec(nodes=1)
NODE = NodeId(1)


def test_node_serves_a_client_and_an_operator() -> None:
    env = SimEnvironment(0, SPEC, Trace(recording=RecordingOptions("one node")))
    nodes = {NODE: SimNode(NODE, env)}
    env.add_hosts(nodes)
    assert nodes[NODE].start()
    client = SimClient(0, env, WorkloadProfile(requests=3))
    client.start(0)
    Operator(env, nodes).set_members([NODE])
    env.scheduler.run(3000, 10_000)
    assert client.reply_count == 3
    assert len(env.membership.completed) == 1
    assert env.recorder is not None
    assert len(env.recorder.get_recording().calls) == 3


def test_node_may_stop_only_after_an_injected_fault() -> None:
    stops = StopChecker()
    stops.on_stopped(NODE, "I/O error", has_disk_failed=True)
    with pytest.raises(InvariantError) as error:
        stops.on_stopped(NODE, "no reason", has_disk_failed=False)
    assert error.value.invariant == "unexpected-stop"
    assert error.value.violation.summary == "Node 1 stops: no reason."
    stops.allowed.add(NODE)
    stops.on_rejected(NODE, "stale copy")
    assert stops.rejections == {NODE: 1}
