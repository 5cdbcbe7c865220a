"""Tests for the evaluation of a playbook's test load."""

import sys
from pathlib import Path

import pytest
import yaml

from tests.playbooks.test_playbooks import ANSIBLE, find_program, run


@pytest.mark.ansible
def test_load_without_results_points_to_its_log(tmp_path: Path) -> None:
    layout = {
        "manager": "daemon",
        "control": [str(tmp_path / "daemonctl")],
        "journal": ["journalctl"],
        "run_dir": str(tmp_path),
        "units": {"paxos-load": "load.service"},
    }
    play = {
        "hosts": "all",
        "connection": "local",
        "gather_facts": False,
        "vars": {
            "ansible_python_interpreter": sys.executable,
            "cluster_layout": layout,
            "cluster_test_load_enabled": True,
        },
        "tasks": [{"import_tasks": str(ANSIBLE / "roles/cluster/tasks/stop_load.yml")}],
    }
    (tmp_path / "load.json").touch()
    (tmp_path / "site.yml").write_text(yaml.safe_dump([play]))
    output = run(find_program("ansible-playbook"), "-i", "monitor,", str(tmp_path / "site.yml"), code=2)
    assert "run this on monitor: journalctl --unit=load.service" in " ".join(output.split())
