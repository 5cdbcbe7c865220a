"""A busy machine lets any process stand still for a second. Nodes then choose another leader, and clients ask again
elsewhere. That is right, but a test that counts slots, leaders or reconnects must rule it out. These do."""

import sys
from pathlib import Path
from typing import Final

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.admin.consistency_check import Verdict, judge, verdict_of, wait_until_quiet
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster

STEADY: Final = "detector: {delay: 10s}\ntimeouts: {disk_slow: 60s}\n"
"""Lines of a configuration: a slow leader stays. A dead one is still noticed at once."""

PATIENT: Final = ("--dial-timeout=10s", "--read-timeout=10s", "--write-timeout=10s", "--timeout=60s")
"""Options of a client: it stays with a slow node."""


def program(name: str) -> list[str]:
    """The words that start one of our programs as its console script does, with patience. Later options win."""
    patience = PATIENT if name.endswith("client") else ("--timeout=60s",) if name == "paxosctl" else ()
    return [str(Path(sys.executable).with_name(name)), *patience]


def at_rest(cluster: LocalCluster) -> dict[NodeId, NodeStatus]:
    """What the living nodes say once all follow one leader and have applied the same. They must agree."""
    found: dict[NodeId, NodeStatus] = {}

    def is_quiet() -> bool:
        statuses, quiet = wait_until_quiet({node: cluster.apis[node] for node in cluster.alive()}, 1)
        checks = judge(statuses)
        assert verdict_of(checks) is not Verdict.VIOLATION, checks
        found.update((node, status) for node, status in statuses.items() if isinstance(status, NodeStatus))
        return quiet and verdict_of(checks) is Verdict.OK

    cluster.until(is_quiet, 60, "the nodes are not at rest")
    return found
