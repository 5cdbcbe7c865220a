"""Only a deployment creates a cluster or a CA. The playbooks' own checks run here on given facts, without any host."""

import json

import pytest

from paxos_twisted.security.ca import issue_certificates
from tests.playbooks.test_playbooks import ANSIBLE, find_program, read_yaml, run

pytestmark = pytest.mark.ansible


def find_preflight(name, variables):
    """Return the variables with which a playbook first imports preflight.yml, or None if it does not."""
    if name == "preflight.yml":
        return variables
    for entry in read_yaml(ANSIBLE / name):
        imported = entry.get("ansible.builtin.import_playbook")
        if imported and (found := find_preflight(imported, variables | entry.get("vars", {}))) is not None:
            return found
    return None


def find_task(playbook, text):
    (task,) = [task for play in read_yaml(ANSIBLE / playbook) for task in play.get("tasks", ()) if text in str(task)]
    return task


def check(tmp_path, name, *, has_data, code, is_inspected=True):
    """Run the tasks of a playbook that decide about a new cluster and a new CA, and return the output."""
    if name == "renew.yml":
        variables, tasks = {}, [find_task(name, "'secrets'")]
    else:
        variables = find_preflight(name, {})
        install = find_task("preflight.yml", "preflight_install")
        install["ansible.builtin.include_role"]["tasks_from"] = "secrets"  # The last step of preflight_install.
        tasks = [find_task("preflight.yml", "no cluster to maintain"), install]
    host = {"ansible_host": "127.0.0.1", "ansible_connection": "local", "paxosnode_id": 1}
    host |= {"cluster_cert_dir": str(tmp_path / "secrets"), "cluster_base_port": "standard"}
    if is_inspected:
        host["cluster_found"] = {"node1": {"data": {"has_log": has_data}}}
    (inventory := tmp_path / "hosts.yml").write_text(json.dumps({"paxosnodes": {"hosts": {"node1": host}}}))
    play = {"hosts": "all", "gather_facts": False, "vars": variables, "tasks": tasks}
    (playbook := tmp_path / "play.yml").write_text(json.dumps([play]))
    return " ".join(run(find_program("ansible-playbook"), "-i", str(inventory), str(playbook), code=code).split())


def test_deployment_creates_the_ca_only_if_it_has_inspected_all_nodes(tmp_path):
    assert "ca.crt does not exist" in check(tmp_path, "deploy.yml", has_data=False, is_inspected=False, code=2)
    check(tmp_path, "deploy.yml", has_data=False, code=0)
    assert (tmp_path / "secrets/ca.crt").exists()


@pytest.mark.parametrize("name", ["upgrade.yml", "scale.yml", "replace.yml"])
def test_maintenance_needs_a_cluster(tmp_path, name):
    assert "there is no cluster to maintain" in check(tmp_path, name, has_data=False, code=2)


@pytest.mark.parametrize("name", ["upgrade.yml", "renew.yml"])
def test_maintenance_needs_the_ca(tmp_path, name):
    assert "secrets/ca.crt does not exist" in check(tmp_path, name, has_data=True, code=2)
    assert not (tmp_path / "secrets").exists()


def test_renewal_names_what_it_replaces(tmp_path):
    issue_certificates(tmp_path / "secrets", "lab", {1: []})
    assert "secrets: node-1.crt, operator.crt" in check(tmp_path, "renew.yml", has_data=True, code=0)
