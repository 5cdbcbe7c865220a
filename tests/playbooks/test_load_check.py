"""Tests for the check that precedes the test load of a custom application, with this machine as the host."""

import sys
from pathlib import Path

import pytest

from paxos_twisted.apps.registry import find_application
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output
from tests.playbooks.test_release import include, run_tasks

pytestmark = [pytest.mark.ansible, pytest.mark.integration]

COUNTER = str(Path(__file__).parents[2] / "examples" / "counter.py")


def test_load_needs_an_empty_cluster_or_its_name(tmp_path: Path) -> None:
    find_application(COUNTER)
    (tmp_path / "current").symlink_to(sys.prefix)
    with LocalCluster.create(tmp_path / "cluster", nodes=1, application="counter") as cluster:
        host = {
            "cluster_machine": {"facts": {"client_config": True}},
            "cluster_layout": {"install_dir": str(tmp_path), "client_dir": str(cluster.directory)},
            "cluster_application": "counter",
        }
        check = include("check_load")
        write = {"command": {"argv": [f"{sys.prefix}/bin/paxosclient", COUNTER, "-c", str(cluster.config_path)]}}
        write["command"]["argv"] += ["--timeout=60s", "add", "visits", "1"]
        cluster.start()
        cluster.wait_ready()
        check_output("paxosctl", "-c", cluster.config_path, "user", "add", "ann")

        run_tasks(tmp_path, [check, write, check], 0, **host)  # The playbook's own load does not stop it halfway.
        refusal = " ".join(run_tasks(tmp_path, [check], 2, **host, confirm_load="another").split())
        assert "holds data. No changes were made" in refusal and "-e confirm_load=lab" in refusal
        run_tasks(tmp_path, [check], 0, **host, confirm_load="lab")
