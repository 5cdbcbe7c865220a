"""The life cycle of a cluster: deployment, a benchmark, failover and removal."""

import re
import time
from pathlib import Path

import pytest
from virtual import network
from virtual.plan import Lab

from tests.playbooks.virtual_lab.helpers import (
    NETWORK,
    SECRETS,
    SUBNET,
    Run,
    destroy_and_check,
    empty_panels,
    node_pids,
    parse_recap,
    playbook,
    run_failover_test,
)

pytestmark = pytest.mark.stage("lab")


def test_network_resources_are_scoped_to_subnet(run: Run) -> None:
    resources = network.list_resources(Lab.from_subnet(SUBNET))
    assert resources and all("79-79" in resource or "79_79" in resource for resource in resources)


def test_check_mode_succeeds_before_deployment(run: Run) -> None:
    output = run(*playbook("deploy", "--check", "--diff"))
    assert all(row["failed"] == 0 and row["changed"] > 0 for row in parse_recap(output).values())
    assert len(output.splitlines()) < 2000
    assert not list(SECRETS.glob("*.key"))


def test_deploy_succeeds_and_is_idempotent(run: Run, deployed_lab: str) -> None:
    """The second run repairs one file, and changes nothing else."""
    assert "all nodes agree" in deployed_lab
    assert "Skipping Grafana: monitor cannot download" in deployed_lab
    assert re.search(
        rf"Leader: +node\d.*http://{NETWORK}.100:9090.*Grafana:.*bankclient --bench", deployed_lab, re.DOTALL
    )
    run("./paxoslab", "ssh", "node2", "sudo chmod 666 /etc/paxosnode-virtual/cluster.yml")
    second = parse_recap(run(*playbook("deploy")))
    assert {name: row["changed"] for name, row in second.items()} == dict.fromkeys(second, 0) | {"node2": 1}


def test_printed_configuration_works_on_the_controller(run: Run, deployed_lab: str) -> None:
    (config,) = re.findall(r"export PAXOS_CONFIG=(\S+)", deployed_lab)
    assert "leader" in run("paxosctl", "status", "--wait", "30s", PAXOS_CONFIG=config)
    assert "Tunnel:" not in deployed_lab
    started = time.time()
    for _ in range(10):  # Scrapes can time out on a busy host.
        run("bankclient", "--bench", "-n", "20", PAXOS_CONFIG=config)
        if not empty_panels("bankclient_requests_total", started):
            return
    pytest.fail("the controller's benchmark is not on the dashboards")


@pytest.mark.usefixtures("deployed_lab")
@pytest.mark.parametrize(
    ("options", "metric_pattern"),
    [
        pytest.param("", "bankclient_(?!failover|waiting)", id="without options"),
        # The current wait needs a scrape during the run, and a fast host completes 500 requests between two scrapes.
        pytest.param("--duration 3s", "bankclient_waiting", id="current wait"),
    ],
)
def test_benchmark_fills_the_dashboard(run: Run, options: str, metric_pattern: str) -> None:
    started = time.time() + 5  # Exclude samples from the previous test's load.
    for _ in range(10):  # Scrapes can time out on a busy host.
        run("./paxoslab", "ssh", "monitor", f"bankclient --bench {options}")
        if time.time() > started and not empty_panels(metric_pattern, started):
            return
    assert not empty_panels(metric_pattern, started)


@pytest.mark.usefixtures("deployed_lab")
def test_cluster_survives_leader_crash_and_partition(run: Run, tmp_path: Path) -> None:
    run_failover_test(run, ["leader-killed-lab", "leader-partitioned"], tmp_path)


@pytest.mark.usefixtures("deployed_lab")
def test_clients_on_different_hosts_share_state(run: Run) -> None:
    """Each client contacts its local node, which may redirect it to the leader."""
    for number, (name, balance) in enumerate([("node1", 100), ("node2", 200), ("node3", 300)], 1):
        config = "--config /etc/paxosnode-virtual/cluster.yml"
        command = f"sudo bankclient {config} --endpoints {NETWORK}.{number}:7101 --cluster virtual deposit 7007 100"
        assert f"account 7007: balance {balance}" in run("./paxoslab", "ssh", name, command)


@pytest.mark.usefixtures("deployed_lab")
def test_destroy_spares_another_cluster_with_the_same_name(run: Run, tmp_path: Path) -> None:
    output = run(*playbook("destroy", "-e", "confirm=virtual", "-e", f"cluster_cert_dir={tmp_path}"), code=2)
    assert "node1 and cluster_cert_dir do not have the same CA" in output
    assert not any(row["changed"] for row in parse_recap(output).values())


@pytest.mark.usefixtures("deployed_lab")
def test_destroy_keeps_the_certificates_if_it_finds_no_cluster(run: Run) -> None:
    before = node_pids(run)
    assert "No host had cluster other" in run(*playbook("destroy", "-e", "confirm=other cluster_name=other"))
    assert (SECRETS / "ca.key").exists()
    assert node_pids(run) == before


def test_destroy_removes_only_managed_files(run: Run) -> None:
    destroy_and_check(run, "node1")
