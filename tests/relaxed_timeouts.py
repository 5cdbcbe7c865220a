"""Long timeouts for tests that count slots, leaders or reconnects.

A busy host can stall any process for a second, which would otherwise trigger elections and client retries.
"""

import sys
from pathlib import Path
from typing import Final

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.admin.consistency_check import Verdict, judge, verdict_of, wait_until_quiet
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster

STEADY: Final = "detector: {delay: 10s}\ntimeouts: {disk_slow: 60s}\n"
"""Configuration that keeps a slow leader in place. A crashed leader is still detected immediately."""

PATIENT: Final = ("--dial-timeout=10s", "--read-timeout=10s", "--write-timeout=10s", "--timeout=60s")
"""Options that keep a client connected to a slow node."""


def program(name: str) -> list[str]:
    """Return the command line for a console script with long timeouts, which later options can override."""
    patience = PATIENT if name.endswith("client") else ("--timeout=60s",) if name == "paxosctl" else ()
    return [str(Path(sys.executable).with_name(name)), *patience]


def at_rest(cluster: LocalCluster) -> dict[NodeId, NodeStatus]:
    """Wait until the live nodes are quiescent, assert that they agree and return their statuses."""
    found: dict[NodeId, NodeStatus] = {}

    def is_quiet() -> bool:
        statuses, quiet = wait_until_quiet({node: cluster.apis[node] for node in cluster.alive()}, 1)
        checks = judge(statuses)
        assert verdict_of(checks) is not Verdict.VIOLATION, checks
        found.update((node, status) for node, status in statuses.items() if isinstance(status, NodeStatus))
        return quiet and verdict_of(checks) is Verdict.OK

    cluster.until(is_quiet, 60, "the nodes are not at rest")
    return found
