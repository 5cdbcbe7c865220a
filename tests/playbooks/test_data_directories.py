"""What the playbooks conclude from the data directories and from the controller's record of a deployment."""

import os
import platform
import pwd
from pathlib import Path

import pytest

from paxos_twisted.storage.directory import create
from tests.playbooks.test_inventory_checks import ANSIBLE, DATA, FACTS, load_module, paxos

filters = load_module(ANSIBLE / "plugins/filter/data_directories.py")

IDS = {"node1": 1, "node2": 2, "node3": 3}
NEW_HOST = FACTS | {"unit": {"enabled": "", "active": "inactive"}, "has_daemon_log": False}


def with_data(**data):
    return NEW_HOST | {"data": DATA | {"has_log": True, "entries": ["node.db"]} | data}


def owned_by(node, cluster="lab"):
    return with_data(identity={"cluster": cluster, "node": node})


def test_swapped_hosts_are_refused_even_if_one_is_to_be_replaced():
    machines = {"node1": owned_by(2), "node2": owned_by(1), "node3": owned_by(3), "former": owned_by(4)}
    first, second = filters.identity_problems(machines, "lab", IDS)
    assert first.startswith("node1: /var/lib/paxos/data belongs to node 2, but the inventory makes this host node 1.")
    assert filters.identity_problems(machines, "lab", IDS, ["node1"]) == [second]
    assert filters.identity_problems(machines, "lab", {}) == []


def test_data_of_another_cluster_is_refused_on_any_host():
    (problem,) = filters.identity_problems({"client": owned_by(1, "shop"), "node1": NEW_HOST}, "lab", {})
    assert "belongs to node 1 of cluster 'shop', not of 'lab'" in problem


def test_recorded_deployment_is_not_bootstrapped_again(tmp_path):
    machines, record = dict.fromkeys(IDS, NEW_HOST), tmp_path / "deployed-lab.json"
    assert paxos.bootstrap_problems(machines, list(IDS), "lab", str(record)) == []
    record.touch()
    (problem,) = paxos.bootstrap_problems(machines, list(IDS), "lab", str(record), ["hosts.yml"])
    assert f"{record} records that the cluster was deployed" in problem
    assert "ansible-playbook -i hosts.yml" in problem
    assert paxos.bootstrap_problems(machines | {"node1": owned_by(1)}, list(IDS), "lab", str(record)) == []


def test_data_that_was_set_aside_shows_an_earlier_deployment():
    machine = NEW_HOST | {"data": DATA | {"set_aside": ["data-until-20270101T000000Z/node.db"]}}
    assert "node1 has run before" in paxos.bootstrap_problems({"node1": machine}, ["node1"], "lab")[0]


def test_surviving_client_shows_an_earlier_deployment():
    machines = {"node1": NEW_HOST, "monitor": NEW_HOST | {"client_config": "cluster: lab"}}
    assert "monitor has a client configuration" in paxos.bootstrap_problems(machines, ["node1"], "lab")[0]


@pytest.mark.ansible
def test_only_a_database_counts_as_data_that_was_set_aside(tmp_path):
    """destroy.yml keeps an operator's own files, which would then block every deployment."""
    module = load_module(ANSIBLE / "plugins/modules/paxos_facts.py")
    (tmp_path / "data-until-1.tar.gz").touch()
    (tmp_path / "data-until-2").mkdir()
    create(tmp_path / "data-until-3", "lab", 1)
    assert module.inspect_data(f"{tmp_path}/data", [])["set_aside"] == [f"{tmp_path}/data-until-3/node.db"]


def test_lost_majority_is_not_sent_to_join_without_a_quorum():
    survivor = owned_by(1) | {"config": "nodes: [{id: 1}, {id: 2}, {id: 3}]"}
    (problem,) = paxos.start_problems({"node1": survivor, "node2": NEW_HOST, "node3": NEW_HOST}, [], IDS)
    assert problem.index("twisted.restore") < problem.index("recover-from-quorum-loss") < problem.index("twisted.scale")


def test_restore_keeps_only_what_it_has_finished_from_the_same_backup():
    nodes = {
        "old": with_data(),
        "finished": with_data(restoring="digest"),
        "unfinished": with_data(restoring="digest", has_log=False, entries=["node.db.new"]),
        "started": with_data(restoring="digest") | {"unit": {"enabled": "enabled", "active": "inactive"}},
        "from another backup": with_data(restoring="other"),
        "empty": with_data(has_log=False, entries=["lock", "lost+found"]),
    }
    assert filters.replaced_hosts(nodes, "digest") == ["old", "unfinished", "started", "from another backup"]


@pytest.fixture
def inspect(tmp_path, monkeypatch):
    """Return a function that inspects this host, under the name "renamed", as a user without root."""
    module, uid = load_module(ANSIBLE / "plugins/modules/paxos_facts.py"), os.geteuid() or pwd.getpwnam("nobody").pw_uid
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    monkeypatch.setattr(platform, "node", lambda: "renamed.example.com")

    def inspect(node_id="", address="", data_root=""):
        options = {"trusted_accounts": [], "programs": [], "node_id": node_id}
        return module.inspect_host("lab", address, "", data_root, "", str(tmp_path), **options)

    return inspect


def get_host_name(facts):
    return Path(facts["layout"]["base_dir"]).name


@pytest.mark.ansible
def test_renamed_host_is_recognized_by_its_data(tmp_path, inspect):
    """The home directory is shared, so it also has the data of other hosts."""
    create(tmp_path / "lab/first/state/data", "lab", 1)
    create(tmp_path / "lab/second/state/data", "lab", 2)
    facts = inspect("2")
    assert (get_host_name(facts), facts["data"]["identity"]) == ("second", {"cluster": "lab", "node": 2})
    assert [get_host_name(inspect(node_id)) for node_id in ("3", "")] == ["renamed", "renamed"]


@pytest.mark.ansible
def test_renamed_host_finds_its_data_on_another_disk(tmp_path, inspect):
    (tmp_path / "lab/old").mkdir(parents=True)
    user = pwd.getpwuid(os.geteuid()).pw_name
    create(tmp_path / f"disk/paxosnode-{user}-lab-old/data", "lab", 1)
    assert inspect("1", data_root=str(tmp_path / "disk"))["data"]["has_log"]


@pytest.mark.ansible
def test_renamed_host_without_data_is_recognized_by_its_address(tmp_path, inspect):
    for name, address in ("other", "127.0.0.2"), ("old", "127.0.0.3"):
        (tmp_path / "lab" / name).mkdir(parents=True)
        (tmp_path / "lab" / name / "address").write_text(address)
    assert get_host_name(inspect(address="127.0.0.3")) == "old"
    assert get_host_name(inspect(address="127.0.0.4")) == "renamed"


@pytest.mark.ansible
def test_units_that_name_the_old_host_are_listed(tmp_path):
    module = load_module(ANSIBLE / "plugins/modules/paxos_facts.py")
    hosts = {"node.service": "old", "backup.service": platform.node(), "backup.timer": "old"}
    for name, host in hosts.items():
        (tmp_path / name).write_text(f"[Unit]\nConditionHost={host}\n")
    layout = {"unit_dir": str(tmp_path), "units": {name: f"{name}.service" for name in ("node", "backup", "missing")}}
    assert module.list_misnamed_units(layout) == [f"{tmp_path}/node.service", f"{tmp_path}/backup.timer"]
