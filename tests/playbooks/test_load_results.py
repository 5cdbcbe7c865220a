"""Tests for the evaluation of a playbook's test load."""

import json
import sys
from pathlib import Path

import pytest
import yaml

from tests.playbooks.test_playbooks import ANSIBLE, find_program, run

pytestmark = pytest.mark.ansible


def evaluate_load(directory: Path, results: str, code: int) -> str:
    """Run the evaluation in stop_load.yml on the given output of a benchmark, and return what it prints."""
    layout = {
        "manager": "daemon",
        "control": [str(directory / "daemonctl")],
        "journal": ["journalctl"],
        "run_dir": str(directory),
        "units": {"paxos-load": "load.service"},
    }
    evaluation, *_ = yaml.safe_load((ANSIBLE / "roles/cluster/tasks/stop_load.yml").read_text())
    play = {
        "hosts": "all",
        "connection": "local",
        "gather_facts": False,
        "vars": {
            "ansible_python_interpreter": sys.executable,
            "cluster_layout": layout,
            "cluster_test_load_enabled": True,
        },
        "tasks": [evaluation],
    }
    (directory / "load.json").write_text(results)
    (directory / "site.yml").write_text(yaml.safe_dump([play]))
    output = run(find_program("ansible-playbook"), "-i", "monitor,", str(directory / "site.yml"), code=code)
    return " ".join(output.split())


def test_load_without_results_points_to_its_log(tmp_path: Path) -> None:
    assert "run this on monitor: journalctl --unit=load.service" in evaluate_load(tmp_path, "", code=2)


@pytest.mark.parametrize(
    ("counts", "code", "message"),
    [
        pytest.param({"failed": 0, "unknown": 0, "unsupported": 0}, 0, "9 commands answered, none failed", id="clean"),
        pytest.param({"failed": 5, "unknown": 1, "unsupported": 6}, 0, "none failed", id="only unsupported calls"),
        pytest.param({"failed": 5, "unknown": 1, "unsupported": 5}, 2, "1 failed or", id="lost request"),
        pytest.param({"failed": 7, "unknown": 0, "unsupported": 5}, 2, "2 failed or", id="failed requests"),
    ],
)
def test_load_may_lose_only_unsupported_calls(tmp_path: Path, counts: dict[str, int], code: int, message: str) -> None:
    totals = {"answered": 9, "longest_gap": {"ms": 50.0}, **counts}
    assert message in evaluate_load(tmp_path, json.dumps({"totals": totals}), code)
