"""Long timeouts for tests that count slots, leaders or reconnects.

A busy host can stall any process for a second, which would otherwise trigger elections and client retries.
"""

import sys
from pathlib import Path
from typing import Final

from paxos_twisted.admin.consistency_check import Verdict, check_consistency, overall_verdict, wait_until_quiescent
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster

RELAXED_CONFIG: Final = "failure_detector: {timeout: 10s}\ntimeouts: {disk_slow: 60s}\n"
"""Configuration that keeps a slow leader in place. A crashed leader is still detected immediately."""

RELAXED_CLIENT_OPTIONS: Final = ("--dial-timeout=10s", "--read-timeout=10s", "--write-timeout=10s", "--timeout=60s")
"""Options that keep a client connected to a slow node."""


def program_argv(name: str) -> list[str]:
    """Return the command line for a console script with long timeouts, which later options can override."""
    timeout_options = (
        RELAXED_CLIENT_OPTIONS if name.endswith("client") else ("--timeout=60s",) if name == "paxosctl" else ()
    )
    return [str(Path(sys.executable).with_name(name)), *timeout_options]


def wait_for_convergence(cluster: LocalCluster) -> dict[NodeId, NodeStatus]:
    """Wait until the live nodes are quiescent, assert that they agree and return their statuses."""
    latest: dict[NodeId, NodeStatus] = {}

    def has_converged() -> bool:
        statuses, quiescent = wait_until_quiescent({node: cluster.apis[node] for node in cluster.alive()}, 1)
        checks = check_consistency(statuses)
        assert overall_verdict(checks) is not Verdict.VIOLATION, checks
        latest.update((node, status) for node, status in statuses.items() if isinstance(status, NodeStatus))
        return quiescent and overall_verdict(checks) is Verdict.OK

    cluster.wait_until(has_converged, 60, "the nodes did not converge")
    return latest
