"""The test of the connections between the hosts."""

import socket
import sys
from typing import Any

import pytest

from paxos_twisted_lab.local.ports import allocate_ports
from tests.playbooks.test_inventory_checks import ANSIBLE, load_module
from tests.playbooks.test_modules import run_module

pytestmark = pytest.mark.stage("checks")

network = load_module(ANSIBLE / "plugins/filter" / "network.py")

GROUPS = {"paxosnodes": ["node1", "node2"], "clients": ["client"], "monitoring": ["monitor"]}
HOSTS = {
    name: {"address": name, "port": 1, "http_port": 2, "etcd_port": 3, "bench_port": 4, "node_exporter_port": 6}
    | {"has_node_exporter": name != "client"}
    for name in ("node1", "node2", "client", "monitor")
}


def make_plan(with_monitoring: bool = True, **changes: Any) -> dict[str, tuple[list[int], list[str]]]:
    """Return each host's stand-ins and targets. `changes` updates the facts of hosts, and None leaves a host out."""
    available = {}
    for name in HOSTS:
        facts = {
            "listeners": [],
            "unit": {"pid": None, "active": "inactive"},
            "config": "",
            "address": {"text": name, "local_ips": ["::5"]},
        }
        facts["client_config"] = ""
        if changes.get(name, {}) is not None:
            available[name] = facts | changes.get(name, {})
    return {
        name: (part["listen"], [f"{target['address']}:{target['port']}" for target in part["connect"]])
        for name, part in network.plan_connections(available, HOSTS, GROUPS, with_monitoring).items()
    }


def test_new_cluster_tests_the_documented_connections() -> None:
    assert make_plan() == {
        "node1": ([1, 2, 3, 6], ["node2:1", "node2:2"]),
        "node2": ([1, 2, 3, 6], ["node1:1", "node1:2"]),
        "client": ([4], ["node1:1", "node1:2", "node1:3", "node2:1", "node2:2", "node2:3"]),
        "monitor": ([], ["node1:2", "node1:6", "node2:2", "node2:6", "client:4"]),
    }


def test_deployed_client_keeps_its_port_for_benchmarks() -> None:
    assert make_plan(client={"client_config": "cluster: lab"})["client"][0] == []


def test_hosts_and_monitoring_that_are_left_out_are_not_tested() -> None:
    plan = make_plan(with_monitoring=False, node2=None, client=None)
    assert plan == {"node1": ([], []), "monitor": ([], [])}


@pytest.mark.parametrize(
    ("config", "listening", "stand_ins", "targets"),
    [
        pytest.param('"node2:1" "node2:2" "node2:3"', ["[::5] 1", "* 2", "[::5] 3"], [6], 2, id="running"),
        pytest.param('"node2:1" "node2:2" "node2:3"', ["[::5] 2"], [6], 1, id="still reading its log"),
        pytest.param('"node2:11" "node2:12"', ["[::5] 11", "[::5] 12"], [1, 2, 3, 6], 2, id="moving to other ports"),
        pytest.param('"old:1" "old:2"', ["[::4] 1", "[::4] 2"], [1, 2, 3, 6], 2, id="moving to another address"),
    ],
)
def test_stand_in_takes_only_ports_that_a_running_node_does_not_use(
    config: str, listening: list[str], stand_ins: list[int], targets: int
) -> None:
    listeners = [{"host": host, "port": int(port)} for host, port in map(str.split, listening)]
    plan = make_plan(node2={"config": config, "listeners": listeners, "unit": {"pid": 7, "active": "active"}})
    assert plan["node2"][0] == stand_ins
    assert len(plan["node1"][1]) == targets


@pytest.mark.parametrize("listeners", [[], [{"host": "::5", "port": 2}]], ids=["down", "restarted meanwhile"])
def test_ports_of_a_node_between_two_crashes_are_not_tested(listeners: list[dict[str, object]]) -> None:
    unit = {"pid": None, "active": "activating"}
    plan = make_plan(node2={"config": '"node2:1" "node2:2" "node2:3"', "listeners": listeners, "unit": unit})
    assert plan["node2"][0] == [6]
    assert plan["node1"][1] == []


def test_problem_has_the_firewall_commands() -> None:
    target = {"host": "node1", "address": "10.0.0.1", "reason": "No route to host"}
    failures = {"node2": [target | {"port": 7201}, target | {"port": 7101}], "node3": [target | {"port": 7101}]}
    (problem,) = network.connection_problems(failures, {"node1": True})
    assert network.connection_problems(failures, {"node1": False}) == []
    assert "node1 (10.0.0.1): node2, node3 cannot connect to port 7101, 7201 (No route to host)" in problem
    assert "firewall-cmd --permanent --add-port=7101/tcp --add-port=7201/tcp && sudo firewall-cmd --reload" in problem
    assert "ufw allow 7101,7201/tcp" in problem


@pytest.mark.ansible
@pytest.mark.skipif(sys.platform != "linux", reason="the modules run on Linux")
def test_stand_in_holds_a_port_until_it_is_stopped() -> None:
    (port,) = allocate_ports(1)
    target = {"address": "127.0.0.1", "port": port}
    name = run_module("paxos_ports", listen=[port], ips=["127.0.0.1"])["name"]
    assert run_module("paxos_ports", connect=[target])["failures"] == []
    run_module("paxos_ports", stop=name)
    socket.create_server(("127.0.0.1", port)).close()
    assert run_module("paxos_ports", connect=[target])["failures"] == [target | {"reason": "Connection refused"}]
    assert "failed" not in run_module("paxos_ports", stop=name)
