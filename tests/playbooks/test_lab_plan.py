"""Tests for the virtual lab's naming, addressing and prerequisite checks."""

from pathlib import Path

import pytest
from virtual import host
from virtual.plan import NODES_MAX, Lab, LabError

from tests.playbooks.test_inventory_checks import ANSIBLE, load_module


def test_default_lab_has_three_nodes_and_monitor() -> None:
    lab = Lab.from_subnet("10.77.0.0/24")
    assert [(machine.name, machine.address) for machine in lab.machines] == [
        ("node1", "10.77.0.1"),
        ("node2", "10.77.0.2"),
        ("node3", "10.77.0.3"),
        ("monitor", "10.77.0.100"),
    ]
    assert lab.gateway == "10.77.0.254"


def test_inventory_lists_all_machines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PAXOSLAB_MEMBERS", raising=False)
    lab = Lab.from_subnet("10.77.0.0/24", 5)
    inventory = load_module(ANSIBLE / "inventories" / "virtual" / "hosts.py").build_inventory(lab)
    hosts = inventory["_meta"]["hostvars"]
    assert {name: variables["ansible_host"] for name, variables in hosts.items()} == {
        machine.name: machine.address for machine in lab.machines
    }
    assert inventory["paxosnodes"]["hosts"] == ["node1", "node2", "node3", "node4", "node5"]
    assert [hosts[name]["paxosnode_id"] for name in inventory["paxosnodes"]["hosts"]] == [1, 2, 3, 4, 5]
    assert inventory["monitoring"]["hosts"] == ["monitor"]


def test_interface_names_fit_kernel_limit() -> None:
    lab = Lab.from_subnet("172.31.255.0/24", NODES_MAX)
    names = [lab.bridge, *(machine.veth for machine in lab.machines)]
    assert len(set(names)) == NODES_MAX + 2
    assert max(map(len, names)) <= 15


def test_labs_in_different_subnets_have_distinct_names() -> None:
    first, second = Lab.from_subnet("10.77.0.0/24"), Lab.from_subnet("10.78.0.0/24")
    assert first.state_dir != second.state_dir and first.table != second.table
    names = [{machine.netns for machine in lab.machines} | {lab.bridge} for lab in (first, second)]
    assert names[0].isdisjoint(names[1])


@pytest.mark.parametrize(
    ("subnet", "nodes", "message"),
    [
        pytest.param("10.77.0.0", 3, "must be a /24 network", id="an address without a length"),
        pytest.param("10.77.0.1/24", 3, "is not a valid subnet", id="an address inside a network"),
        pytest.param("8.8.8.0/24", 3, "private addresses", id="public network"),
        pytest.param("10.77.0.0/16", 3, "must be a /24 network", id="a large network"),
        pytest.param("fd00::/64", 3, "must be a /24 network", id="IPv6"),
        pytest.param("10.77.0.0/24", 0, "1 to 9 nodes", id="no nodes"),
        pytest.param("10.77.0.0/24", 10, "1 to 9 nodes", id="too many nodes"),
    ],
)
def test_invalid_subnet_or_size_is_rejected(subnet: str, nodes: int, message: str) -> None:
    with pytest.raises(LabError, match=message):
        Lab.from_subnet(subnet, nodes)


def test_unknown_machine_error_lists_choices() -> None:
    with pytest.raises(LabError, match="node1, node2, node3, monitor"):
        Lab.from_subnet("10.77.0.0/24").machine("node4")


def test_missing_prerequisites_are_reported_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "find_command", lambda command: None if command in ("mmdebstrap", "nft") else "/bin/true")
    monkeypatch.setattr(host, "DEBIAN_KEYRING", Path(__file__))
    monkeypatch.setattr(host.os, "geteuid", lambda: 1000)
    with pytest.raises(LabError) as exc_info:
        host.check_prerequisites()
    root, packages = str(exc_info.value).splitlines()
    assert "root is required" in root and "sudo" in root
    assert "these Debian packages are missing: mmdebstrap nftables" in packages
    assert "apt-get install" in packages


def test_mounts_are_listed_deepest_first(tmp_path: Path) -> None:
    assert host.mounts_below(tmp_path) == []
    assert host.mounts_below(Path("/"))[-1] == Path("/")
