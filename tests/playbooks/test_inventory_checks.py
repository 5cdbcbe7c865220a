"""A wrong inventory, a machine that cannot be used, a change that would split the cluster: each gives one sentence."""

import copy
import importlib.util
from pathlib import Path
from typing import Any

import pytest
import yaml

from paxos_twisted.common.address import parse_address

ANSIBLE = Path(__file__).resolve().parents[2] / "ansible"


def load(path: Path) -> Any:
    """A file of Ansible's, as a module."""
    spec = importlib.util.spec_from_file_location(f"ansible_{path.stem}", path)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    exec(compile(path.read_text(), path, "exec"), vars(module))  # Ansible would take a __pycache__ for an inventory
    return module


paxos = load(ANSIBLE / "filter_plugins" / "paxos.py")
ROLES = str(ANSIBLE / "roles")


def host(address: str, number: int | None = None, **variables: Any) -> dict[str, Any]:
    known = {"paxosnode_id": number} if number is not None else {}
    return {
        "address": address,
        "id": number or 0,
        "port": variables.get("cluster_port", 7101),
        "http_port": variables.get("cluster_http_port", 7201),
        "variables": known | variables,
    }


@pytest.mark.parametrize(
    "name",
    [
        *("db1", "db_1", "db-1.example", "_db", "10.0.0.1", "fd00::1", "1a", "a" * 63),
        *("db1.", "-db", "db-", "a..b", "10.0.0", "10.0.0.256", "d b", "d\u00fc", "fe80::1%eth0", "a" * 64, ""),
    ],
)
def test_the_playbooks_take_the_names_that_nodes_take(name: str) -> None:
    try:
        parse_address(f"[{name}]:1" if ":" in name else f"{name}:1")
        is_good = True
    except ValueError:
        is_good = False
    assert bool(paxos._is_ip(name) or paxos.HOST_NAME.fullmatch(name)) is is_good


HOSTS = {
    "node1": host("10.0.0.1", 1),
    "node2": host("10.0.0.2", 2),
    "node3": host("10.0.0.3", 3),
    "monitor": host("10.0.0.9", cluster_name="lab"),
}
GROUPS = {"paxosnodes": ["node1", "node2", "node3"], "monitoring": ["monitor"], "clients": ["monitor"]}


def test_the_port_of_one_host_is_not_that_of_the_others() -> None:
    defaults = yaml.safe_load((ANSIBLE / "roles/cluster/defaults/main.yml").read_text())
    hosts = paxos.cluster_hosts({"one": {"cluster_port": 7000}, "other": {}}, ["one", "other"])
    assert [one["port"] for one in hosts.values()] == [7000, defaults["cluster_port"]]
    assert hosts["one"]["http_port"] == defaults["cluster_http_port"]


def test_a_good_inventory_has_no_problems() -> None:
    assert paxos.inventory_problems(HOSTS, GROUPS, ROLES) == []


@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        pytest.param(
            {"node3": host("10.0.0.3", 2)}, "node3: paxosnode_id 2 is already used by node2", id="an id twice"
        ),
        pytest.param({"node3": host("10.0.0.3")}, "node3 has no paxosnode_id", id="no id"),
        pytest.param({"node3": host("10.0.0.3", 1000)}, "must be a number from 1 to 999", id="an id that is too large"),
        pytest.param(
            {"node3": host("10.0.0.2", 3)}, "node3: 10.0.0.2:7101 is used by node2 too", id="an address twice"
        ),
        pytest.param({"monitor": host("10.0.0.1")}, "use node1 instead of monitor", id="two names for a machine"),
        pytest.param({"node2": host("CHANGE_ME", 2)}, "node2: ansible_host is 'CHANGE_ME'", id="an unedited inventory"),
        pytest.param({"node2": host("127.0.0.1", 2)}, "a loopback address", id="a loopback address"),
        pytest.param(
            {"node2": host("10.0.0.2", 2, cluster_port=70000)}, "its port is 70000", id="a port that cannot exist"
        ),
        pytest.param(
            {"monitor": host("10.0.0.9", cluster_nmae="x")},
            "unknown variable cluster_nmae; did you mean cluster_name?",
            id="a misspelled setting",
        ),
        pytest.param(
            {"monitor": host("10.0.0.9", cluster_engine="raft")},
            "monitor: cluster_engine is 'raft'; it must be epaxos or multipaxos or primary-backup",
            id="an engine that we have not",
        ),
        pytest.param(
            {"monitor": host("10.0.0.9", cluster_application="shop")}, "'shop'; it must be ", id="no application"
        ),
        pytest.param(
            {"monitor": host("10.0.0.9", cluster_snapshot_every="often")},
            "cluster_snapshot_every is 'often'; it must be an integer",
            id="a word for a number",
        ),
        pytest.param(
            {"monitor": host("10.0.0.9", cluster_detector="fast")},
            "cluster_detector is 'fast'; it must be a mapping",
            id="a word for a table",
        ),
        pytest.param(
            {"monitor": host("10.0.0.9", cluster_load="ture")}, "it must be true or false", id="no truth value"
        ),
    ],
)
def test_a_wrong_host_is_told_with_its_name(change: dict[str, Any], sentence: str) -> None:
    (problem,) = paxos.inventory_problems({**HOSTS, **change}, GROUPS, ROLES)[:1]
    assert sentence in problem


@pytest.mark.parametrize(
    ("groups", "sentence"),
    [
        pytest.param({"paxosnodes": ["node1", "node2"]}, "paxosnodes has 2 hosts", id="an even number of nodes"),
        pytest.param({"monitoring": []}, "the group monitoring has 0 hosts", id="no monitor"),
        pytest.param({"clients": []}, "the group clients is empty", id="no clients"),
    ],
)
def test_wrong_groups_are_told(groups: dict[str, list[str]], sentence: str) -> None:
    assert any(sentence in problem for problem in paxos.inventory_problems(HOSTS, {**GROUPS, **groups}, ROLES))


def test_primary_backup_may_have_an_even_number_of_nodes() -> None:
    groups = {**GROUPS, "paxosnodes": ["node1", "node2"]}
    hosts = {
        name: {**one, "variables": {**one["variables"], "cluster_engine": "primary-backup"}}
        for name, one in HOSTS.items()
    }
    assert paxos.inventory_problems(hosts, groups, ROLES) == []


FACTS: dict[str, Any] = {
    "python": [3, 11, 2],
    "python_executable": "/usr/bin/python3",
    "os": {"id": "debian", "pretty_name": "Debian 12"},
    "is_root": True,
    "has_systemd": True,
    "unit": {"pid": 10},
    "data": {"free_mb": 1000, "mount": "/var", "has_log": False, "entries": []},
    "listeners": [],
    "loopback": "",
}


def facts(**changes: Any) -> dict[str, Any]:
    return {"facts": {**copy.deepcopy(FACTS), **changes}}


@pytest.mark.parametrize(
    ("result", "sentence"),
    [
        pytest.param(
            {"unreachable": True, "msg": "ssh: Permission denied (publickey)."}, "SSH authentication failed", id="key"
        ),
        pytest.param({"unreachable": True, "msg": "ssh: Connection timed out"}, "no response", id="off"),
        pytest.param({"msg": "sudo: a password is required"}, "--ask-become-pass", id="sudo wants a password"),
        pytest.param(facts(python=[3, 10, 12]), "has Python 3.10.12", id="an old Python"),
        pytest.param(facts(os={"id": "fedora", "pretty_name": "Fedora 43"}), "runs Fedora 43", id="another system"),
        pytest.param(facts(is_root=False), "cannot become root", id="no root"),
        pytest.param(facts(has_systemd=False), "does not run systemd", id="no systemd"),
        pytest.param(facts(loopback="db1"), "resolves db1 to a loopback address", id="a name in /etc/hosts"),
        pytest.param(
            facts(data={"free_mb": 3, "mount": "/var", "has_log": False, "entries": []}),
            "has 3 MB left",
            id="disk full",
        ),
        pytest.param(
            facts(listeners=[{"port": 7101, "pid": 7, "process": "nginx", "is_ours": False}]),
            "port 7101 is in use by nginx (pid 7)",
            id="a port is taken",
        ),
    ],
)
def test_a_machine_that_cannot_be_used_is_told(result: dict[str, Any], sentence: str) -> None:
    (problem,) = paxos.machine_problems({"node1": result}, ["node1"])
    assert problem.startswith("node1") and sentence in problem


def test_our_own_node_may_hold_its_port() -> None:
    ours = facts(listeners=[{"port": 7101, "pid": 10, "process": "paxosnode", "is_ours": True}])
    assert paxos.machine_problems({"node1": ours}, ["node1"]) == []


CLUSTER = """
cluster: lab
engine: multipaxos
application: bank
profile: default
snapshot_every: 100000
session_expiry: 10000000
nodes:
  - {id: 1, address: "10.0.0.1:7101", http: "10.0.0.1:7201", data_dir: /a}
  - {id: 2, address: "10.0.0.2:7101", http: "10.0.0.2:7201", data_dir: /a}
  - {id: 3, address: "10.0.0.3:7101", http: "10.0.0.3:7201", data_dir: /a}
"""


def test_an_unchanged_cluster_may_stay() -> None:
    assert paxos.change_problems(CLUSTER, {"node1": CLUSTER, "node2": ""}, False) == []


@pytest.mark.parametrize(("kind", "port"), [("address", 7101), ("http", 7201)])
def test_a_changed_port_needs_all_nodes_to_stop_and_a_change_of_members(kind: str, port: int) -> None:
    wanted = CLUSTER.replace(f":{port}", ":7000")
    (problem,) = paxos.change_problems(wanted, {"node1": CLUSTER}, False)
    assert f"{kind} of node 1: 10.0.0.1:{port} becomes 10.0.0.1:7000" in problem
    assert "-e deploy_stop_all=yes" in problem
    assert paxos.change_problems(wanted, {"node1": CLUSTER}, True) == []
    nodes = {"node1": {"data": {"has_log": True}, "config": CLUSTER}}
    assert paxos.changes_members(nodes, wanted)
    assert paxos.moves_half(nodes, wanted) == (kind == "address")
    assert not paxos.moves_half(nodes, wanted, [2, 3])
    assert not paxos.moves_half(nodes, CLUSTER.replace(f"1:{port}", "1:7000"))


@pytest.mark.parametrize(
    ("name", "cluster", "has_log", "enabled", "sentence"),
    [
        pytest.param("new", "lab", False, "disabled", "", id="a first deployment that was interrupted"),
        pytest.param("new", "lab", True, "enabled", "", id="a cluster that has run"),
        pytest.param("new", "lab", False, "enabled", "new has run before. Are the disks mounted?", id="no disks"),
        pytest.param("old", "lab", True, "enabled", "old has data. Add the new nodes", id="only new machines"),
        pytest.param("old", "other", True, "enabled", "", id="a client that is a node of another cluster"),
    ],
)
def test_no_empty_cluster_takes_the_place_of_one_that_has_run(
    name: str, cluster: str, has_log: bool, enabled: str, sentence: str
) -> None:
    machine = {"config": f"cluster: {cluster}", "data": {"has_log": has_log}, "unit": {"enabled": enabled}}
    problems = paxos.founding_problems({"new": None, name: machine}, ["new"], "lab")
    assert [sentence in problem for problem in problems] == ([True] if sentence else [])


def test_a_node_that_is_replaced_may_be_on_another_machine() -> None:
    wanted = CLUSTER.replace("10.0.0.2", "10.0.0.9")
    assert paxos.change_problems(wanted, {"node1": CLUSTER}, False, [2]) == []
    assert paxos.change_problems(wanted, {"node1": CLUSTER}, False, [3]) != []


def test_other_nodes_become_the_members() -> None:
    wanted = CLUSTER.replace("id: 3", "id: 4")
    assert paxos.change_problems(wanted, {"node1": CLUSTER}, False) == []
    nodes = {name: {"data": {"has_log": True}, "config": CLUSTER} for name in ("node1", "node2")}
    assert not paxos.changes_members(nodes, CLUSTER)
    assert paxos.changes_members(nodes, wanted)


def test_a_node_that_begins_anew_becomes_a_member_where_others_have_data() -> None:
    nodes = {name: {"data": {"has_log": False}, "config": ""} for name in ("node1", "node2")}
    assert not paxos.changes_members(nodes, CLUSTER)
    nodes["node1"] = {"data": {"has_log": True}, "config": CLUSTER}
    assert paxos.changes_members(nodes, CLUSTER)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param("cluster: lab", "cluster: other", id="another cluster"),
        pytest.param("session_expiry: 10000000", "session_expiry: 20000000", id="another expiry"),
        pytest.param("engine: multipaxos", "engine: other", id="another engine"),
        pytest.param("application: bank", "application: other", id="another application"),
    ],
)
def test_data_of_another_cluster_is_refused_even_when_all_stop(old: str, new: str) -> None:
    (problem,) = paxos.change_problems(CLUSTER.replace(old, new), {"node1": CLUSTER}, True)
    key = old.partition(":")[0]
    assert f"the nodes' data was written with different settings, which cannot change ({key}: " in problem
    assert "destroy.yml" in problem


IDS = {"node1": 1, "node2": 2, "node3": 3}


def with_data(*full: str, members: tuple[int, ...] = (1, 2, 3)) -> dict[str, Any]:
    """Three nodes, some of which have a log, and say who the members are."""
    config = yaml.safe_dump({"nodes": [{"id": member, "address": f"10.0.0.{member}:7101"} for member in members]})
    return {
        name: {
            "data": {"has_log": name in full, "entries": ["node.db"] if name in full else ["lost+found"]},
            "config": config if name in full else "",
        }
        for name in IDS
    }


def test_a_new_cluster_may_start_and_so_may_an_old_one() -> None:
    assert paxos.start_problems(with_data(), [], IDS) == []
    assert paxos.start_problems(with_data("node1", "node2", "node3"), [], IDS) == []


def test_a_node_without_data_begins_anew_only_when_it_is_said() -> None:
    (problem,) = paxos.start_problems(with_data("node1", "node3"), [], IDS)
    assert problem.startswith("node2 has no data, but node1 and node3 have data.")
    assert problem.endswith("ansible-playbook replace.yml -e replace_node=node2")


def test_several_nodes_without_data_are_told_a_way_that_works() -> None:
    (problem,) = paxos.start_problems(with_data("node1"), [], IDS)
    assert problem.endswith("""scale.yml -e '{"paxosnode_first_start": ["node2", "node3"]}'""")
    assert paxos.start_problems(with_data("node1"), ["node2", "node3"], IDS) == []


def test_a_new_member_has_no_data_and_nobody_wonders() -> None:
    assert paxos.start_problems(with_data("node1", members=(1,)), [], IDS) == []


def test_a_person_may_say_that_it_begins_anew() -> None:
    assert paxos.start_problems(with_data("node1", "node3"), ["node2"], IDS) == []
    (problem,) = paxos.start_problems(with_data("node1", "node2", "node3"), ["node2"], IDS)
    assert "already has a log" in problem


def test_strange_files_in_the_data_directory_are_told() -> None:
    nodes = with_data()
    nodes["node2"]["data"]["entries"] = ["photos", "lost+found"]
    (problem,) = paxos.start_problems(nodes, [], IDS)
    assert "node2: its data directory holds photos" in problem
