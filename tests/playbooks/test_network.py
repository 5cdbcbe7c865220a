"""The test of the connections between the hosts."""

import socket
import sys
from typing import Any

import pytest

from paxos_twisted_lab.local.ports import allocate_ports
from tests.playbooks.test_inventory_checks import ANSIBLE, load_module
from tests.playbooks.test_modules import run_module

pytestmark = pytest.mark.stage("checks")

network = load_module(ANSIBLE / "filter_plugins" / "network.py")

GROUPS = {"paxosnodes": ["node1", "node2"], "clients": ["client"], "monitoring": ["monitor"]}
HOSTS = {
    name: {"address": name, "port": 1, "http_port": 2, "etcd_port": 3, "node_exporter_port": 6}
    | {"has_node_exporter": name != "client"}
    for name in ("node1", "node2", "client", "monitor")
}


def make_plan(with_monitoring: bool = True, **changes: Any) -> dict[str, tuple[list[int], list[str]]]:
    """Return each host's stand-ins and targets. `changes` replaces the facts of hosts, and None leaves a host out."""
    machines = {name: {"listeners": [], "unit": {"pid": None}} for name in HOSTS} | changes
    available = {name: facts for name, facts in machines.items() if facts}
    return {
        name: (part["listen"], [f"{target['address']}:{target['port']}" for target in part["connect"]])
        for name, part in network.plan_connections(available, HOSTS, GROUPS, with_monitoring).items()
    }


def test_new_cluster_tests_the_documented_connections() -> None:
    assert make_plan() == {
        "node1": ([1, 2, 3, 6], ["node2:1", "node2:2"]),
        "node2": ([1, 2, 3, 6], ["node1:1", "node1:2"]),
        "client": ([], ["node1:1", "node1:2", "node1:3", "node2:1", "node2:2", "node2:3"]),
        "monitor": ([], ["node1:2", "node1:6", "node2:2", "node2:6"]),
    }


def test_hosts_and_monitoring_that_are_left_out_are_not_tested() -> None:
    plan = make_plan(with_monitoring=False, node2=None, client=None)
    assert plan == {"node1": ([], []), "monitor": ([], [])}


def test_stand_in_never_takes_the_ports_of_a_running_node() -> None:
    plan = make_plan(node2={"listeners": [{"port": 2}], "unit": {"pid": 7}})
    assert plan["node2"][0] == [6]
    assert plan["node1"][1] == ["node2:2"]


def test_problem_has_the_firewall_commands() -> None:
    target = {"host": "node1", "address": "10.0.0.1", "reason": "No route to host"}
    failures = {"node2": [target | {"port": 7201}, target | {"port": 7101}], "node3": [target | {"port": 7101}]}
    (problem,) = network.connection_problems(failures)
    assert "node1 (10.0.0.1): node2, node3 cannot connect to port 7101, 7201 (No route to host)" in problem
    assert "firewall-cmd --permanent --add-port=7101/tcp --add-port=7201/tcp && sudo firewall-cmd --reload" in problem
    assert "ufw allow 7101,7201/tcp" in problem


@pytest.mark.ansible
@pytest.mark.skipif(sys.platform != "linux", reason="the modules run on Linux")
def test_stand_in_holds_a_port_until_it_is_stopped() -> None:
    (port,) = allocate_ports(1)
    target = {"address": "127.0.0.1", "port": port}
    name = run_module("paxos_ports", listen=[port])["name"]
    assert run_module("paxos_ports", connect=[target])["failures"] == []
    run_module("paxos_ports", stop=name)
    socket.create_server(("127.0.0.1", port)).close()
    assert run_module("paxos_ports", connect=[target])["failures"] == [target | {"reason": "Connection refused"}]
    assert "failed" not in run_module("paxos_ports", stop=name)
