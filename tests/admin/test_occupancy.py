"""Tests for the check that a cluster is empty, with nodes whose answers cannot all be trusted."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from paxos_twisted.admin.admin_client import AdminClient, NodeRejectedError, NodeUnreachableError
from paxos_twisted.admin.occupancy import find_data
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.config.effective import render_effective
from paxos_twisted.config.render import make_config
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from tests.server.in_process_node import InProcessNode


@pytest.mark.parametrize(
    ("nodes", "finding"),
    [
        ("empty empty empty", ""),
        ("empty empty down", ""),
        ("empty empty used", "holds data"),
        ("down down used", "holds data"),
        ("empty down down", "cannot check"),
        ("empty replaying replaying", "cannot check"),
        ("empty cached cached", "cannot check"),
        ("denied denied denied", "requires the 'observe' permission"),
    ],
)
def test_only_a_current_majority_proves_emptiness(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nodes: str, finding: str
) -> None:
    states = dict(enumerate(nodes.split(), 1))

    def fetch_status(api: AdminClient) -> NodeStatus:
        if states[api.node] == "down":
            raise NodeUnreachableError("connection refused")
        if states[api.node] == "denied":
            raise NodeRejectedError("permission denied: requires the 'observe' permission", 403)
        return NodeStatus("local", api.node, ready=states[api.node] != "replaying", applied=5)

    def fetch_metrics(api: AdminClient) -> str:
        state = states[api.node]
        return f"paxos_applied_slot {4 if state == 'cached' else 5}\npaxos_state_size_bytes {100 * (state == 'used')}\n"

    monkeypatch.setattr(AdminClient, "status", fetch_status)
    monkeypatch.setattr(AdminClient, "metrics", fetch_metrics)
    (tmp_path / "cluster.yml").write_text(make_config())
    result = find_data(tmp_path / "cluster.yml", wait_s=0)
    assert finding in result and bool(result) == bool(finding)


@pytest.mark.stage("checks")
def test_state_whose_size_cannot_be_measured_is_not_empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = InProcessNode(tmp_path, "security: plaintext")
    (tmp_path / "cluster.yml").write_text(render_effective(node.config))
    monkeypatch.setattr(ReplicatedState, "measure_size", lambda self: None)
    try:
        with ThreadPoolExecutor() as pool:
            finding = pool.submit(find_data, tmp_path / "cluster.yml", 60)
            node.run_until(finding.done)
    finally:
        node.stop()
    assert "holds data" in finding.result()
