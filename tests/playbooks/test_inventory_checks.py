"""Tests for the preflight checks on inventories, hosts and configuration changes."""

import copy
import importlib.util
import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from paxos_twisted.common.address import parse_address

pytestmark = pytest.mark.stage("checks")

ANSIBLE = Path(__file__).resolve().parents[2] / "ansible"


def load_module(path: Path) -> Any:
    """Load a Python file as a module."""
    spec = importlib.util.spec_from_file_location(f"ansible_{path.stem}", path)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    # Avoid __pycache__, which Ansible would parse as an inventory.
    exec(compile(path.read_text(), path, "exec"), vars(module))
    return module


paxos = load_module(ANSIBLE / "plugins/filter" / "paxos.py")
inventory_checks = load_module(ANSIBLE / "plugins/plugin_utils/inventory_checks.py")


def make_host(address: str, node_id: int | None = None, **variables: Any) -> dict[str, Any]:
    id_variable = {"paxosnode_id": node_id} if node_id is not None else {}
    return {
        "address": address,
        "address_variable": "ansible_host",
        "id": node_id or 0,
        "port": variables.get("cluster_port", 7101),
        "http_port": variables.get("cluster_http_port", 7201),
        "variables": id_variable | variables,
    }


@pytest.mark.parametrize(
    "name",
    [
        *("db1", "db_1", "db-1.example", "_db", "10.0.0.1", "fd00::1", "1a", "a" * 63),
        *("db1.", "-db", "db-", "a..b", "10.0.0", "10.0.0.256", "d b", "d\u00fc", "fe80::1%eth0", "a" * 64, ""),
    ],
)
def test_host_name_validation_matches_nodes(name: str) -> None:
    try:
        parse_address(f"[{name}]:1" if ":" in name else f"{name}:1")
        is_valid = True
    except ValueError:
        is_valid = False
    assert bool(inventory_checks._is_ip(name) or inventory_checks.HOST_NAME.fullmatch(name)) is is_valid


HOSTS = {
    "node1": make_host("10.0.0.1", 1),
    "node2": make_host("10.0.0.2", 2),
    "node3": make_host("10.0.0.3", 3),
    "monitor": make_host("10.0.0.9", cluster_name="lab"),
}
GROUPS = {"paxosnodes": ["node1", "node2", "node3"], "monitoring": ["monitor"], "clients": ["monitor"]}


def find_ports(facts: dict[str, Any] | None = None, **variables: Any) -> dict[str, Any]:
    """Return the ports of a host, given changes to the facts of a fresh host without root."""
    facts = {"config": "", "base_port": None, "user": "ann", "use_packages": {}} | (facts or {})
    host = paxos.cluster_hosts({"one": {"cluster_machine": {"facts": facts}, **variables}}, ["one"])["one"]
    return {kind: port for kind, port in host.items() if kind in inventory_checks.PORTS}


def test_port_override_applies_to_one_host() -> None:
    hosts = paxos.cluster_hosts({"one": {"cluster_port": 7000}, "other": {}}, ["one", "other"])
    assert [entry["port"] for entry in hosts.values()] == [7000, hosts["other"]["base_port"] + 1]
    assert hosts["one"]["http_port"] == hosts["other"]["http_port"]


def test_default_ports_differ_between_clusters_and_between_users() -> None:
    deployments = find_ports(), find_ports({"user": "bob"}), find_ports(cluster_name="other")
    ports = [port for deployment in deployments for port in deployment.values()]
    assert len(set(ports)) == len(ports)


@pytest.mark.parametrize(("base_port", "port"), [(12340, 12341), ("standard", 7101)])
def test_deployed_cluster_keeps_its_ports(base_port: int | str, port: int) -> None:
    assert find_ports({"base_port": base_port})["port"] == port


@pytest.mark.parametrize("edited", [None, "standard", 5000])
def test_one_edited_record_does_not_move_the_ports(edited: int | str | None) -> None:
    ports = {"a": edited, "b": 12340, "c": 12340}
    hosts = {name: {"cluster_machine": make_facts(base_port=port)} for name, port in ports.items()}
    assert paxos.cluster_hosts(hosts, list(hosts))["a"]["port"] == 12341


def test_only_standalone_monitoring_services_get_derived_ports() -> None:
    ports = find_ports(
        {"use_packages": {"prometheus": True}}, cluster_base_port=5000, grafana_install_method="existing"
    )
    assert (ports["node_exporter_port"], ports["prometheus_port"], ports["grafana_port"]) == (5006, 9090, 3000)


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"cluster_port": 2379}, "10.0.0.3:2379 is already used"),
        ({"cluster_etcd_port": 0}, "its etcd_port is 0"),
        ({"cluster_engine": "epaxos"}, "needs a total order"),
    ],
)
def test_etcd_settings_are_checked_only_for_that_application(variables: dict[str, Any], message: str) -> None:
    def find_problems(application: str) -> list[str]:
        node = {"ansible_host": "10.0.0.3", "paxosnode_id": 3, "cluster_application": application} | variables
        node["cluster_base_port"] = "standard"
        hosts = paxos.with_variables(paxos.cluster_hosts({"node3": node}, ["node3"]), {"node3": node})
        return list(paxos.inventory_problems(HOSTS | hosts, GROUPS))

    assert find_problems("kv") == []
    (problem,) = find_problems("etcd")
    assert message in problem


def test_order_of_the_hosts_does_not_depend_on_the_group_all() -> None:
    for order in list(HOSTS), list(reversed(HOSTS)):
        assert paxos.own_hosts(GROUPS | {"all": ["db1", *order]}) == ["node1", "node2", "node3", "monitor"]


def test_valid_inventory_passes() -> None:
    assert paxos.inventory_problems(HOSTS, GROUPS) == []


@pytest.mark.parametrize(
    ("change", "message"),
    [
        pytest.param(
            {"node3": make_host("10.0.0.3", 2)}, "node3: paxosnode_id 2 is already used by node2", id="an id twice"
        ),
        pytest.param({"node3": make_host("10.0.0.3")}, "node3 has no paxosnode_id", id="no id"),
        pytest.param(
            {"node3": make_host("10.0.0.3", 1000)}, "must be a number from 1 to 999", id="an id that is too large"
        ),
        pytest.param(
            {"node3": make_host("10.0.0.2", 3)}, "node3: 10.0.0.2:7101 is already used by node2", id="an address twice"
        ),
        pytest.param({"monitor": make_host("10.0.0.1")}, "use node1 instead of monitor", id="two names for a machine"),
        pytest.param(
            {"node2": make_host("CHANGE_ME", 2)}, "node2: ansible_host is 'CHANGE_ME'", id="an unedited inventory"
        ),
        pytest.param({"node2": make_host("127.0.0.1", 2)}, "a loopback address", id="a loopback address"),
        pytest.param(
            {"node2": make_host("10.0.0.2", 2, cluster_port=70000)}, "its port is 70000", id="a port that cannot exist"
        ),
        pytest.param(
            {"monitor": make_host("10.0.0.9", cluster_nmae="x")},
            "unknown variable cluster_nmae; did you mean cluster_name?",
            id="a misspelled setting",
        ),
        pytest.param(
            {"monitor": make_host("10.0.0.9", cluster_engine="raft")},
            "monitor: cluster_engine is 'raft'; it must be epaxos or multipaxos or primary-backup",
            id="unknown engine",
        ),
        pytest.param(
            {"monitor": make_host("10.0.0.9", cluster_application="shop")}, "'shop'; it must be ", id="no application"
        ),
        pytest.param(
            {"monitor": make_host("10.0.0.9", cluster_application="shop.py")},
            "a path belongs in",
            id="application path",
        ),
        pytest.param(
            {"monitor": make_host("10.0.0.9", cluster_application_source="shop.py")},
            "must name your application",
            id="unnamed application",
        ),
        pytest.param(
            {"monitor": make_host("10.0.0.9", cluster_snapshot_interval_slots="often")},
            "cluster_snapshot_interval_slots is 'often'; it must be an integer",
            id="string instead of integer",
        ),
        pytest.param(
            {"monitor": make_host("10.0.0.9", cluster_failure_detector="fast")},
            "cluster_failure_detector is 'fast'; it must be a mapping",
            id="string instead of mapping",
        ),
        pytest.param(
            {"monitor": make_host("10.0.0.9", cluster_test_load_enabled="ture")},
            "it must be true or false",
            id="invalid boolean",
        ),
        pytest.param({"monitor": make_host("10.0.0.9", cluster_name="../x")}, "it must be a letter", id="path as name"),
        pytest.param({"monitor": make_host("10.0.0.9", backup_dir="~/backups")}, "an absolute path", id="backup_dir"),
        pytest.param({"monitor": make_host("10.0.0.9", cluster_base_port=80)}, "auto, standard or", id="base port"),
    ],
)
def test_invalid_host_variable_is_reported(change: dict[str, Any], message: str) -> None:
    (problem,) = paxos.inventory_problems({**HOSTS, **change}, GROUPS)[:1]
    assert message in problem


@pytest.mark.parametrize(
    ("groups", "message"),
    [
        pytest.param({"paxosnodes": ["node1", "node2"]}, "paxosnodes has 2 hosts", id="an even number of nodes"),
        pytest.param({"monitoring": []}, "the group monitoring has 0 hosts", id="no monitor"),
        pytest.param({"clients": []}, "the group clients is empty", id="no clients"),
    ],
)
def test_invalid_groups_are_reported(groups: dict[str, list[str]], message: str) -> None:
    assert any(message in problem for problem in paxos.inventory_problems(HOSTS, {**GROUPS, **groups}))


@pytest.mark.parametrize(
    "name",
    ["cluster_nmae", "cluster_engin", "cluster_enginee", "cluster_engime", "clustr_name", "paxosnode_advertise"],
)
def test_misspelled_variable_is_an_error_unless_it_is_declared_foreign(name: str) -> None:
    variables: dict[str, Any] = {name: None}
    (problem,) = paxos.inventory_problems(HOSTS | {"monitor": make_host("10.0.0.9", **variables)}, GROUPS)
    assert f"unknown variable {name}" in problem
    hosts = HOSTS | {"monitor": make_host("10.0.0.9", cluster_foreign_variables=[name[:4] + "*"], **variables)}
    assert paxos.inventory_problems(hosts, GROUPS) == []
    assert paxos.inventory_warnings({"monitor": hosts["monitor"]["variables"]}, ["monitor"]) == []


@pytest.mark.parametrize(
    "name",
    [
        "backup_hour",
        "backup_dirs",
        "prometheus_version",
        "prometheus_web_listen_address",
        "grafana_url",
        "cluster_domain",
    ],
)
def test_variable_of_another_role_causes_only_a_warning(name: str) -> None:
    variables: dict[str, Any] = {name: None, "nginx_port": None}
    hosts = HOSTS | {"monitor": make_host("10.0.0.9", **variables)}
    assert paxos.inventory_problems(hosts, GROUPS) == []
    (warning,) = paxos.inventory_warnings({"monitor": hosts["monitor"]["variables"]}, ["monitor"])
    assert warning.startswith(f"monitor: unknown variable {name};")


def test_hosts_behind_forwarded_ports_use_their_own_addresses() -> None:
    hostvars = {
        name: {"ansible_host": "127.0.0.1", "paxosnode_address": host["address"], **host["variables"]}
        for name, host in HOSTS.items()
    }
    hosts = paxos.cluster_hosts(hostvars, list(HOSTS))
    assert paxos.inventory_problems(paxos.with_variables(hosts, hostvars), GROUPS) == []
    assert paxos.cluster_nodes(["node2"], hosts)[0]["address"].startswith("10.0.0.2:")


def test_primary_backup_may_have_an_even_number_of_nodes() -> None:
    groups = {**GROUPS, "paxosnodes": ["node1", "node2"]}
    hosts = {
        name: {**entry, "variables": {**entry["variables"], "cluster_engine": "primary-backup"}}
        for name, entry in HOSTS.items()
    }
    assert paxos.inventory_problems(hosts, groups) == []


DATA = {
    "free_mb": 1000,
    "mount": "/var",
    "has_log": False,
    "entries": [],
    "file_system": "ext4",
    "is_writable": True,
    "restoring": "",
    "is_marked_lost": False,
    "cleaner": "",
    "identity": None,
    "set_aside": [],
}
PROGRAMS = {"is_executable": True, "complete": [], "free_mb": 1000, "file_system": "ext4"}
ADDRESS = {"text": "10.0.0.1", "is_loopback": False, "bind_error": "", "alternatives": []}
FACTS: dict[str, Any] = {
    "layout": {
        "manager": "system",
        "install_dir": "/opt/paxos",
        "node_dir": "/etc/paxos",
        "state_dir": "/var/lib/paxos",
    },
    "machine": "x86_64",
    "python_executable": "/usr/bin/python3",
    "libc": ["glibc", "2.36"],
    "commands": ["gzip", "ss", "tar"],
    "user": "",
    "is_root": True,
    "has_systemd": True,
    "survives_logout": True,
    "programs": PROGRAMS,
    "unit": {"pid": 10, "active": "inactive"},
    "config": "",
    "client_config": "",
    "base_port": None,
    "use_packages": {},
    "other_mode_authorities": [],
    "unit_config": "",
    "config_file_system": "ext4",
    "data": DATA,
    "listeners": [],
    "address": ADDRESS,
}


def find_machine_problems(result: dict[str, Any], **options: bool) -> list[str]:
    return list(paxos.machine_problems({"node1": result}, HOSTS, GROUPS, **options))


def make_facts(**changes: Any) -> dict[str, Any]:
    return {"facts": {**copy.deepcopy(FACTS), **changes}}


@pytest.mark.parametrize(
    ("result", "message"),
    [
        pytest.param({"msg": "sudo: a password is required"}, "--ask-become-pass", id="sudo wants a password"),
        pytest.param(make_facts(machine="riscv64"), "has the architecture riscv64", id="another architecture"),
        pytest.param({"msg": "Task failed: Missing sudo password"}, "ansible_become: false", id="no sudo"),
        pytest.param(make_facts(libc=["", ""]), "needs glibc", id="musl"),
        pytest.param(make_facts(commands=["gzip", "tar"]), "install iproute2", id="no ss"),
        pytest.param(make_facts(survives_logout=False), "loginctl enable-linger", id="logout kills processes"),
        pytest.param(make_facts(programs=PROGRAMS | {"is_executable": False}), "noexec", id="noexec"),
        pytest.param(
            make_facts(is_root=False, programs=PROGRAMS | {"free_mb": 60}), "cluster_user_root", id="small home"
        ),
        pytest.param(make_facts(data=DATA | {"file_system": "nfs4"}), "network file system (nfs4)", id="NFS"),
        pytest.param(make_facts(config="nodes: [{data_dir: /old}]"), "its data is in /old", id="another data root"),
        pytest.param(make_facts(has_systemd=False), "does not run systemd", id="no systemd"),
        pytest.param(
            make_facts(address=ADDRESS | {"text": "db1", "is_loopback": True}),
            "resolves db1 to a loopback address",
            id="a name in /etc/hosts",
        ),
        pytest.param(
            make_facts(address=ADDRESS | {"bind_error": "Cannot assign", "alternatives": ["192.168.0.7"]}),
            "set paxosnode_address to an address of this host that the other hosts can reach (it has 192.168.0.7)",
            id="a floating address",
        ),
        pytest.param(
            {"msg": "Timeout (17s) waiting for privilege escalation prompt: "}, "sudo.ws", id="the prompt of sudo-rs"
        ),
        pytest.param(
            make_facts(data=DATA | {"free_mb": 3}),
            "has 3 MB left",
            id="disk full",
        ),
        pytest.param(
            make_facts(listeners=[{"port": 7101, "pid": 7, "process": "nginx", "is_ours": False}]),
            "port 7101 is in use by nginx (pid 7)",
            id="a port is taken",
        ),
    ],
)
def test_unusable_host_is_reported(result: dict[str, Any], message: str) -> None:
    (problem,) = find_machine_problems(result)
    assert problem.startswith("node1") and message in problem


def test_shared_home_needs_room_for_every_host() -> None:
    results = dict.fromkeys(
        GROUPS["paxosnodes"], make_facts(programs=PROGRAMS | {"free_mb": 400, "file_system": "nfs"})
    )
    problem = paxos.machine_problems(results, HOSTS, GROUPS)[0]
    assert "need 700" in paxos.space_problems(results["node1"]["facts"], 1, archives_mb=400)[0]
    assert "has 400 MB left for /opt/paxos, but the programs need 900" in problem


@pytest.mark.parametrize(
    ("complete", "archives", "mount", "needed_mb"),
    [
        (["old"], [], "/", 400),
        (["old"], [], "/opt", 300),
        (["old"], ["python"], "/", 240),
        (["new"], ["python"], "/", 0),
    ],
)
def test_upgrade_leaves_room_for_the_log(complete, archives, mount, needed_mb) -> None:
    def find_problems(free_mb):
        programs = PROGRAMS | {"complete": complete, "archives": archives, "mount": mount, "free_mb": free_mb}
        facts = make_facts(programs=programs, data=DATA | {"mount": "/", "has_log": True})
        return paxos.installation_problems(facts["facts"], "new", "python")

    assert find_problems(needed_mb) == []
    assert f"but needs {needed_mb};" in find_problems(needed_mb - 1)[0]


def test_interrupted_initialization_does_not_block_a_deployment() -> None:
    nodes = dict.fromkeys(GROUPS["paxosnodes"], FACTS | {"data": DATA | {"entries": ["lock", "node.db.new-wal"]}})
    assert paxos.start_problems(nodes, [], {"node1": 1, "node2": 2, "node3": 3}) == []


def test_file_that_only_resembles_an_unfinished_database_blocks_a_deployment() -> None:
    nodes = dict.fromkeys(GROUPS["paxosnodes"], FACTS | {"data": DATA | {"entries": ["node.db.newest-backup"]}})
    assert "node.db.newest-backup" in paxos.start_problems(nodes, [], {"node1": 1, "node2": 2, "node3": 3})[0]


def test_interrupted_restore_blocks_a_deployment() -> None:
    nodes = {"node1": FACTS | {"data": DATA | {"restoring": "digest", "has_log": True}}, "node2": FACTS, "node3": FACTS}
    assert "run restore.yml again" in paxos.start_problems(nodes, [], {"node1": 1, "node2": 2, "node3": 3})[0]


def make_plan(states: str, may_be_partial: bool = True) -> dict[str, Any]:
    """Plan a deployment, given one word for each of `HOSTS`."""
    variables = {
        "data": {"cluster_machine": make_facts(data=DATA | {"has_log": True})},
        "empty": {"cluster_machine": make_facts()},
        "off": {"cluster_machine": {"unreachable": True, "msg": "ssh: Connection timed out"}},
        "denied": {"cluster_machine": {"unreachable": True, "msg": "ssh: Permission denied (publickey)."}},
        "hung": {"cluster_machine": {"msg": "Timed out after 20 second(s).", "timedout": {"period": 20}}},
        "excluded": {},
    }
    hostvars = {host: variables[state] for host, state in zip(HOSTS, states.split(), strict=True)}
    return dict(paxos.plan_deployment(hostvars, GROUPS | {"all": list(HOSTS)}, may_be_partial))


@pytest.mark.parametrize(
    ("states", "is_partial", "skipped"),
    [
        ("empty empty empty empty", False, ""),
        ("empty empty empty excluded", False, "monitor"),
        ("data data off empty", True, "node3"),
        ("data data data off", True, "monitor"),
        ("data empty off empty", True, "node2 node3"),
        ("data empty excluded empty", True, "node2 node3"),
        ("excluded excluded excluded empty", True, "node1 node2 node3"),
    ],
)
def test_partial_deployment_includes_only_existing_nodes(states: str, is_partial: bool, skipped: str) -> None:
    plan = make_plan(states)
    assert (plan["is_partial"], sorted(plan["skipped"]), plan["problems"]) == (is_partial, skipped.split(), [])
    assert bool(make_plan(states, may_be_partial=False)["problems"]) == is_partial


@pytest.mark.parametrize(
    ("states", "message"),
    [
        ("empty empty off empty", "node3 cannot be reached: no response"),
        ("empty empty empty off", "add --limit node1,node2,node3"),
        ("empty empty hung empty", "none of its file systems hangs"),
        ("empty excluded excluded excluded", "node2 is not selected by --limit"),
        ("denied denied denied empty", "node1 cannot be reached: SSH authentication failed"),
        ("excluded excluded excluded off", "monitor cannot be reached"),
    ],
)
def test_partial_deployment_with_nothing_to_start_is_refused(states: str, message: str) -> None:
    assert message in "; ".join(make_plan(states)["problems"])


@pytest.mark.parametrize(
    ("members", "ready", "expected"),
    [
        ("1", "1", False),
        ("123", "", False),
        ("123", "12", False),
        ("123", "123", True),
        ("123", "1245", False),
        ("1234", "123", False),
        ("12345", "123", False),
        ("12345", "1234", True),
    ],
)
def test_restart_needs_a_majority_of_other_members(members: str, ready: str, expected: bool) -> None:
    status = {"ready": True, "members": [{"node": int(node)} for node in members]}
    nodes = {node: status if node in ready else {"error": "timed out"} for node in "12345"}
    assert paxos.has_quorum_without(json.dumps({"nodes": nodes}), 1) is expected


def test_host_needs_capabilities_but_no_particular_system() -> None:
    assert find_machine_problems(make_facts(is_root=False, has_systemd=False)) == []
    on_nfs = DATA | {"file_system": "nfs"}
    assert find_machine_problems(make_facts(data=on_nfs), allow_network_storage=True) == []
    assert find_machine_problems(make_facts(data=on_nfs | {"has_log": True})) == []


@pytest.mark.parametrize(("is_root", "advice"), [(True, "ansible_become: false"), (False, "Use sudo")])
def test_cluster_is_not_deployed_both_with_and_without_root(is_root: bool, advice: str) -> None:
    machine = make_facts(cluster="", authorities=[], other_mode_authorities=["ours"], is_root=is_root)
    (problem,) = paxos.ownership_problems({"node1": machine}, "lab", ["ours"])
    assert advice in problem
    assert paxos.ownership_problems({"node1": machine}, "lab", ["another"]) == []


@pytest.mark.parametrize(("file_system", "count"), [("nfs4", 1), ("ext4", 0)])
def test_hosts_with_equal_names_cannot_share_a_home_directory(file_system: str, count: int) -> None:
    machines = dict.fromkeys(("node1", "node2"), make_facts(is_root=False, config_file_system=file_system))
    problems = paxos.machine_problems(machines, HOSTS, GROUPS)
    assert ["same short host name" in problem for problem in problems] == [True] * count


def test_moved_user_root_is_rejected() -> None:
    """The units would be rewritten, and the nodes would restart with empty logs."""
    machine = make_facts(cluster="", authorities=[], unit_config="/old/node/cluster.yml")
    (problem,) = paxos.ownership_problems({"node1": machine}, "lab", ["ours"])
    assert "previous cluster_user_root" in problem


def test_ports_are_not_derived_without_inspecting_a_node() -> None:
    machine = make_facts(client_config="", use_packages={})
    hosts = paxos.cluster_hosts({"monitor": {"cluster_machine": machine}}, ["monitor"])
    (problem,) = paxos.machine_problems({"monitor": machine}, hosts, GROUPS)
    assert "include a node in --limit" in problem


@pytest.mark.parametrize("host", ["node1", "monitor"])
def test_first_deployment_checks_the_port_of_benchmarks(host: str) -> None:
    hosts = {host: HOSTS[host] | {"bench_port": 5000}}
    listeners = [{"port": 5000, "pid": 7, "process": "bankclient", "is_ours": False}]
    (problem,) = paxos.machine_problems({host: make_facts(listeners=listeners)}, hosts, GROUPS)
    assert "port 5000 is in use" in problem
    assert not paxos.machine_problems({host: make_facts(listeners=listeners, client_config=CLUSTER)}, hosts, GROUPS)


def test_port_held_by_deployed_node_is_accepted() -> None:
    result = make_facts(listeners=[{"port": 7101, "pid": 10, "process": "paxosnode", "is_ours": True}])
    assert find_machine_problems(result) == []


CLUSTER = """
cluster: lab
engine: multipaxos
application: bank
profile: default
snapshot_interval_slots: 100000
session_ttl_slots: 10000000
nodes:
  - {id: 1, address: "10.0.0.1:7101", http: "10.0.0.1:7201", data_dir: /a}
  - {id: 2, address: "10.0.0.2:7101", http: "10.0.0.2:7201", data_dir: /a}
  - {id: 3, address: "10.0.0.3:7101", http: "10.0.0.3:7201", data_dir: /a}
"""


@pytest.mark.parametrize(
    "line",
    [
        "alpha: 8",
        "read_mode: log",
        "failure_detector: {timeout: 2s}",
        "timeouts: {phase1: 1s}",
        "epaxos: {thrifty: no}",
    ],
)
def test_tuning_change_needs_no_full_stop(line: str) -> None:
    assert paxos.change_problems(CLUSTER + line, {"node1": CLUSTER}, False) == []


def test_changed_initial_value_points_to_paxosctl() -> None:
    (problem,) = paxos.change_problems(CLUSTER.replace("10000000", "20000000"), {"node1": CLUSTER}, True)
    assert "session_ttl_slots: 10000000 becomes 20000000" in problem
    assert "paxosctl settings set" in problem


def test_unchanged_config_is_accepted() -> None:
    assert paxos.change_problems(CLUSTER, {"node1": CLUSTER, "node2": ""}, False) == []


@pytest.mark.parametrize(("kind", "port"), [("address", 7101), ("http", 7201)])
def test_port_change_requires_full_stop_and_reconfiguration(kind: str, port: int) -> None:
    new_config = CLUSTER.replace(f":{port}", ":7000")
    (problem,) = paxos.change_problems(new_config, {"node1": CLUSTER}, False)
    assert f"{kind} of node 1: 10.0.0.1:{port} becomes 10.0.0.1:7000" in problem
    assert "-e deploy_stop_all=yes" in problem
    assert paxos.change_problems(new_config, {"node1": CLUSTER}, True) == []
    nodes = {"node1": {"data": DATA | {"has_log": True}, "config": CLUSTER}}
    assert paxos.changes_members(nodes, new_config)


@pytest.mark.parametrize(
    ("name", "cluster", "has_log", "enabled", "message"),
    [
        pytest.param("new", "lab", False, "disabled", "", id="a first deployment that was interrupted"),
        pytest.param("new", "lab", True, "enabled", "", id="a cluster that has run"),
        pytest.param("new", "lab", False, "enabled", "new has run before. Are the disks mounted?", id="no disks"),
        pytest.param("old", "lab", True, "enabled", "old has data. Add the new nodes", id="only new machines"),
        pytest.param("old", "", True, "", "old has data. Add the new nodes", id="data without a configuration"),
    ],
)
def test_bootstrap_does_not_replace_existing_cluster(
    name: str, cluster: str, has_log: bool, enabled: str, message: str
) -> None:
    machine = {"config": f"cluster: {cluster}", "data": DATA | {"has_log": has_log}, "unit": {"enabled": enabled}}
    machine |= {"has_daemon_log": False, "client_config": ""}
    problems = paxos.bootstrap_problems({"new": None, name: machine}, ["new"], "lab")
    assert [message in problem for problem in problems] == ([True] if message else [])


def test_replaced_node_may_change_address() -> None:
    new_config = CLUSTER.replace("10.0.0.2", "10.0.0.9")
    assert paxos.change_problems(new_config, {"node1": CLUSTER}, False, [2]) == []
    assert paxos.change_problems(new_config, {"node1": CLUSTER}, False, [3]) != []


def test_changed_node_ids_require_reconfiguration() -> None:
    new_config = CLUSTER.replace("id: 3", "id: 4")
    assert paxos.change_problems(new_config, {"node1": CLUSTER}, False) == []
    nodes = {name: {"data": DATA | {"has_log": True}, "config": CLUSTER} for name in ("node1", "node2")}
    assert not paxos.changes_members(nodes, CLUSTER)
    assert paxos.changes_members(nodes, new_config)


def test_empty_node_in_existing_cluster_requires_reconfiguration() -> None:
    nodes = {name: {"data": DATA | {"has_log": False}, "config": ""} for name in ("node1", "node2")}
    assert not paxos.changes_members(nodes, CLUSTER)
    nodes["node1"] = {"data": DATA | {"has_log": True}, "config": CLUSTER}
    assert paxos.changes_members(nodes, CLUSTER)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param("engine: multipaxos", "engine: other", id="another engine"),
        pytest.param("application: bank", "application: other", id="another application"),
    ],
)
def test_immutable_setting_change_is_rejected_even_with_full_stop(old: str, new: str) -> None:
    (problem,) = paxos.change_problems(CLUSTER.replace(old, new), {"node1": CLUSTER}, True)
    key = old.partition(":")[0]
    assert f"the nodes' data was written with different settings, which cannot change ({key}: " in problem
    assert "destroy.yml" in problem


@pytest.mark.parametrize(
    ("cluster", "authorities", "message"),
    [
        ("lab", ["ours"], ""),
        ("lab", ["previous", "ours"], ""),
        ("", [], ""),
        ("other", [], "node1 runs cluster 'other', not 'lab'"),
        ("other", ["ours"], "node1 runs cluster 'other', not 'lab'"),
        ("lab", ["theirs"], "confirm_ca=theirs"),
        ("lab", ["theirs", "root"], "confirm_ca=theirs"),
        ("lab", [], "confirm_ca=none"),
        ("", ["theirs"], "confirm_ca=theirs"),
    ],
)
def test_host_must_have_the_clusters_name_and_ca(cluster: str, authorities: list[str], message: str) -> None:
    machines = {"node1": make_facts(cluster=cluster, authorities=authorities), "down": {"unreachable": True}}
    problems = paxos.ownership_problems(machines, "lab", ["ours", "previous", "root", ""])
    assert [message in problem for problem in problems] == ([True] if message else [])


IDS = {"node1": 1, "node2": 2, "node3": 3}


def with_data(*hosts_with_data: str, members: tuple[int, ...] = (1, 2, 3)) -> dict[str, Any]:
    """Return facts for three nodes, of which `hosts_with_data` have a log and a configuration."""
    config = yaml.safe_dump({"nodes": [{"id": member, "address": f"10.0.0.{member}:7101"} for member in members]})
    return {
        name: {
            "data": {
                "restoring": "",
                "has_log": name in hosts_with_data,
                "entries": ["node.db"] if name in hosts_with_data else ["lost+found"],
            },
            "unit": {"active": "inactive"},
            "config": config if name in hosts_with_data else "",
        }
        for name in IDS
    }


def test_new_and_intact_clusters_may_start() -> None:
    assert paxos.start_problems(with_data(), [], IDS) == []
    assert paxos.start_problems(with_data("node1", "node2", "node3"), [], IDS) == []


def test_member_without_data_requires_explicit_replacement() -> None:
    (problem,) = paxos.start_problems(with_data("node1", "node3"), [], IDS)
    assert problem.startswith("node2 has no data, but node1 and node3 have data.")
    assert problem.endswith("paxos.twisted.replace -e replace_node=node2")


def test_suggested_command_names_the_inventories_in_use() -> None:
    """Without them, the command would replace a healthy node of the default inventory's cluster."""
    inventories = [str(Path.cwd() / "my hosts.yml"), str(Path.cwd() / "more")]
    (problem,) = paxos.start_problems(with_data("node1", "node3"), [], IDS, "", inventories)
    assert "run: ansible-playbook -i 'my hosts.yml' -i more " in problem


def test_multiple_empty_members_get_a_working_suggestion() -> None:
    (problem,) = paxos.start_problems(with_data("node1"), [], IDS)
    assert problem.endswith("""paxos.twisted.scale -e '{"paxosnode_init_hosts": ["node2", "node3"]}'""")
    assert paxos.start_problems(with_data("node1"), ["node2", "node3"], IDS) == []


def test_new_member_may_start_without_data() -> None:
    assert paxos.start_problems(with_data("node1", members=(1,)), [], IDS) == []


def test_init_hosts_accepts_only_empty_nodes() -> None:
    assert paxos.start_problems(with_data("node1", "node3"), ["node2"], IDS) == []
    (problem,) = paxos.start_problems(with_data("node1", "node2", "node3"), ["node2"], IDS)
    assert "already has a log" in problem


def test_unexpected_files_in_data_directory_are_reported() -> None:
    nodes = with_data()
    nodes["node2"]["data"]["entries"] = ["photos", "lost+found"]
    (problem,) = paxos.start_problems(nodes, [], IDS)
    assert "node2: its data directory holds photos" in problem
