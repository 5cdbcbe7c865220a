"""Tests for the inspection of a stopped node's data directory."""

import sys
from pathlib import Path

import pytest

from paxos_twisted.storage.directory import DirectoryLock
from tests.playbooks.test_release import run_tasks

pytestmark = pytest.mark.ansible


@pytest.mark.parametrize(("unit_state", "is_accepted"), [("activating", True), ("inactive", False)])
def test_directory_may_be_in_use_only_by_a_node_that_was_restarting(
    tmp_path: Path, unit_state: str, is_accepted: bool
) -> None:
    """A node that keeps crashing has no process when its host is inspected, but may have one a moment later."""
    facts = {"data": {"has_log": True}, "unit": {"pid": None, "active": unit_state}}
    tasks = [{"import_tasks": str(Path(__file__).parents[2] / "ansible/roles/paxosnode/tasks/preflight.yml")}]
    with DirectoryLock(tmp_path):
        output = run_tasks(
            tmp_path,
            tasks,
            code=0 if is_accepted else 2,
            cluster_home=sys.prefix,
            cluster_node_data=str(tmp_path),
            cluster_name="lab",
            paxosnode_id=1,
            cluster_machine={"facts": facts},
        )
    assert is_accepted or "stop the node first" in " ".join(output.split())
