"""Maintenance of a deployed cluster under load."""

import json
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from virtual import machine
from virtual.plan import Lab

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted_client import connect
from paxos_twisted_lab.local.next_version import get_future_version
from tests.playbooks.virtual_lab.helpers import (
    NETWORK,
    SECRETS,
    SUBNET,
    Run,
    Versions,
    assert_archive_has_no_secrets,
    attempt_upgrade,
    destroy_and_check,
    node_pids,
    playbook,
)

pytestmark = [pytest.mark.stage("lab-maintenance"), pytest.mark.usefixtures("deployed_lab")]


def test_check_mode_does_not_restart_nodes(run: Run) -> None:
    before = node_pids(run)
    verify = ("deploy", "--tags", "verify")
    invocations = [verify, ("rolling_restart", "--check"), ("backup", "--check")]
    with ThreadPoolExecutor() as threads:
        verified, *_ = threads.map(lambda args: run(*playbook(*args)), invocations)
    assert "all nodes agree" in verified
    assert node_pids(run) == before


@pytest.fixture
def background_deposits(deployed_lab: str) -> Iterator[None]:
    """Deposit continuously, checking each balance for lost or duplicated writes."""
    stop = threading.Event()

    def deposit_until_stopped() -> None:
        nodes = ",".join(f"{NETWORK}.{number}:7101" for number in (1, 2, 3))
        with connect(None, "bank", endpoints=nodes, cluster="virtual", identity=str(SECRETS / "operator.crt")) as bank:
            balance = bank.balance(8008)
            while not stop.wait(0.1):
                balance += 1
                assert bank.deposit(8008, 1) == balance

    with ThreadPoolExecutor(1) as threads:
        future = threads.submit(deposit_until_stopped)
        yield
        stop.set()
        future.result()


@pytest.mark.usefixtures("background_deposits")
def test_tuning_change_is_rolled_out_under_load(run: Run) -> None:
    tuning = {"cluster_timeouts": {"phase2": "321ms"}, "cluster_alpha": 4096}
    for args in (("-e", json.dumps(tuning)), ()):  # The second run restores the inventory's values.
        before = node_pids(run)
        run(*playbook("deploy", "--tags", "nodes", *args))
        for name, pid in node_pids(run).items():
            assert pid not in ("0", before[name])
            assert ("321ms" in run("./paxoslab", "ssh", name, "sudo cat /etc/paxosnode-virtual/cluster.yml")) == bool(
                args
            )


@pytest.mark.usefixtures("background_deposits")
def test_lost_disk_is_replaced(run: Run) -> None:
    before = node_pids(run)
    run(
        "./paxoslab",
        "ssh",
        "node2",
        "sudo systemctl stop paxosnode@virtual && sudo rm -r /var/lib/paxosnode-virtual/data",
    )
    assert "The requested cluster change is unsafe" in run(
        *playbook("replace", "-e", "replace_node=node1"), code=2
    )  # Node 1 is not the node that lost its disk.
    assert "none failed" in run(*playbook("replace", "--skip-tags", "monitoring", "-e", "replace_node=node2"))
    after = node_pids(run)
    assert (after["node1"], after["node3"]) == (before["node1"], before["node3"])
    for name in after:  # No unit may be stuck in the deactivating state.
        assert run("./paxoslab", "ssh", name, "systemctl is-active paxosnode@virtual").strip() == "active"


def test_all_nodes_move_after_a_replacement(run: Run) -> None:
    for args, port in (("-e", "cluster_base_port=9400"), 9401), ((), 7101):
        run(*playbook("deploy", "--skip-tags", "monitoring", "-e", "deploy_stop_all=yes", *args))
        command = "sudo paxosctl --config /etc/paxosnode-virtual/cluster.yml --output json member list"
        assert run("./paxoslab", "ssh", "node1", command).count(f":{port}") == 3


@pytest.mark.usefixtures("background_deposits")
def test_cluster_scales_under_load(run: Run) -> None:
    """The playbook checks the client history."""
    before = node_pids(run)
    run("./paxoslab", "up", "--nodes", "5", "--data-mb", "300")
    for members in ("5", "3"):
        output = run(*playbook("scale", "--skip-tags", "monitoring"), PAXOSLAB_MEMBERS=members)
        assert "none failed" in output
        listing = run(
            "./paxoslab", "ssh", "node1", "sudo paxosctl --config /etc/paxosnode-virtual/cluster.yml member list"
        )
        assert f"{members} members" in listing
    assert node_pids(run) == before
    assert "inactive" in run("./paxoslab", "ssh", "node5", "systemctl is-active paxosnode@virtual || true")
    # Keep node4, so that later tests include a removed node.
    machine.destroy(Lab.existing(SUBNET).machine("node5"))


@pytest.mark.usefixtures("background_deposits")
def test_backups_are_created_verified_and_pruned(run: Run) -> None:
    directory = "/var/backups/paxos-twisted-virtual"
    future = f"{directory}/2099-01-01T000000Z.backup"
    run("./paxoslab", "ssh", "monitor", f"sudo mkdir -p {directory} && sudo paxosctl backup {future}")
    # By default, the second host would be the removed node4, which has no node exporter in this lab.
    settings = {"backup_retention_count": 1, "backup_schedule": "yearly", "backup_hosts": ["monitor", "node1"]}
    output = " ".join(run(*playbook("backup", "-e", json.dumps(settings))).split())  # It also runs verify_backup.yml.
    assert f"deleted {future}" in output
    assert output.count("is valid: cluster virtual") == output.count("the second cluster has the same state") == 2
    assert output.count("none failed") == 2
    assert "--init" not in output

    plain = playbook("backup", "-e", "cluster_test_load_enabled=false", "-e", "backup_fetch_dir=")
    output = " ".join(run(*plain).split())
    assert "changes from" not in output
    command = f"sudo ls {directory}; cat /var/lib/prometheus/node-exporter/paxos_backup*.prom"
    names = "timestamp", "due_timestamp", "interval", "verified_timestamp"
    pattern = r"\S+\.backup" + "".join(rf"\s+paxos_backup_{name}_seconds \d+" for name in names)
    for host in "monitor", "node1":
        assert f"{host} keeps backups in {directory}. Retention: 1. Schedule: yearly." in output
        assert re.fullmatch(pattern, run("./paxoslab", "ssh", host, command).strip())


def test_certificates_are_renewed_under_load(run: Run) -> None:
    before = node_pids(run)
    assert "none failed" in run(*playbook("renew"))
    assert node_pids(run) == before


@pytest.mark.usefixtures("background_deposits")
def test_upgrade_and_rollback_under_load(run: Run, versions: Versions) -> None:
    """The playbook checks the client history and the number of leader changes."""
    status = "sudo paxosctl --config /etc/paxosnode-virtual/cluster.yml --output json status"
    # Finalizing is a no-op for this version, which tests the shortest possible load.
    finalize = ("-e", "upgrade_finalize=yes")
    for args, loads, count in ((versions["next"], 1, 3), (finalize, 2, 0)):
        output = run(*playbook("upgrade", *args))
        assert output.count("none failed") == loads
        assert "leadership moved 1 time(s)" in output
        assert run("./paxoslab", "ssh", "node1", status).count(f'"version": "{get_future_version()}"') == count
        run(
            "./paxoslab",
            "ssh",
            "node1",
            "/opt/paxos-twisted-virtual/current/bin/python -m extra",
            code=0 if count else 1,
        )


def test_soak_experiment_runs_on_hosts(run: Run, tmp_path: Path) -> None:
    """The experiment gets its connection details from the Ansible inventory."""
    args = ("soak", "--rounds", "2", "--fault", "kill-leader", "--fault", "partition-leader-inbound")
    output = run("paxoscluster", *args, "--inventory", "inventories/virtual", "--output", "json", f"--dir={tmp_path}")
    assert_archive_has_no_secrets(tmp_path)
    assert json.loads(output)["environment"]["nodes"] == "3, on hosts that share one machine"


@pytest.mark.usefixtures("background_deposits")
def test_finalized_upgrade_cannot_be_rolled_back(run: Run, versions: Versions) -> None:
    assert "deploy_stop_all" in attempt_upgrade(run, *versions["next"], "-e", "cluster_profile=lab")
    assert run(*playbook("upgrade", *versions["next"], "-e", "upgrade_finalize=yes")).count("none failed") == 2
    assert f"has format {LATEST_FORMAT + 1}, which is too new" in attempt_upgrade(run)


def test_upgraded_cluster_survives_a_power_loss(run: Run) -> None:
    read_balance = ("./paxoslab", "ssh", "monitor", "sudo -i bankclient --timeout=2m balance 8008")
    (balance,) = re.findall(r"balance \d+", run(*read_balance))
    for command in "power-cut", "boot":
        for name in "node1", "node2", "node3":
            run("./paxoslab", command, name)
    assert re.findall(r"balance \d+", run(*read_balance)) == [balance]


def test_destroy_includes_removed_nodes(run: Run) -> None:
    destroy_and_check(run, "node4")
