"""The inventory check refuses a value that YAML has turned into something else."""

import pytest
import yaml

from tests.playbooks.test_host_selection import run_playbook
from tests.playbooks.test_inventory_checks import ANSIBLE, inventory_checks, load_module

pytestmark = pytest.mark.stage("checks")

inventory_text = load_module(ANSIBLE / "plugins/filter" / "inventory_text.py")


def find_problems(directory, text):
    (directory / "group_vars").mkdir()
    (directory / "group_vars/all.yml").write_text(text)
    variables = yaml.safe_load(text)
    names = inventory_checks.variable_names({"host": {"variables": variables}})
    problems = inventory_text.inventory_text_problems([str(directory)], names)
    return problems + inventory_checks._variable_problems(variables)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("paxosnode_id: 010", "all.yml:1: paxosnode_id is written as 010, which YAML reads as 8"),
        ("cluster_name: 07", "cluster_name was read as the number 7; it must be text"),
        ("cluster_name: no", "cluster_name was read as the truth value False"),
        ("cluster_name: 2027-01-09", "cluster_name was read as the date"),
        ("backup_schedule: 3:30", "backup_schedule is written as 3:30, which YAML reads as 210"),
        ("grafana_version: 12.10", "grafana_version was read as the number 12.1"),
        ("cluster_state_quota_mib: yes", "cluster_state_quota_mib was read as true; it must be an integer"),
        ("cluster_tls_extra_names: [db, 10.10]", "cluster_tls_extra_names was read as the number 10.1"),
        ("cluster_epaxos: {batch: 0100}", "cluster_epaxos is written as 0100, which YAML reads as 64"),
        ("cluster_name: a\ncluster_name: b", "all.yml:2: cluster_name is already set in line 1"),
        ("prometheus_retention: 30", "it must be written like 15d"),
        ("prometheus_retention_size: 8 GB", "it must be written like 512MB"),
        ("paxosnode_memory_max: 4 gigabytes", "it must be written like 4G"),
    ],
)
def test_converted_value_is_refused(tmp_path, text, message):
    assert message in "\n".join(find_problems(tmp_path, text))


@pytest.mark.parametrize(
    "text",
    [
        'cluster_name: "07"\nbackup_schedule: "3:30"\ngrafana_version: "12.10"',
        "paxosnode_id: 07\ncluster_session_ttl_slots: 1_000_000",
        "paxosnode_watchdog: 30\npaxosnode_memory_max: 50%\nprometheus_retention: 1d12h",
        "file_mode: 0644\nfile_mode: 0600",
    ],
)
def test_clear_value_and_variable_of_another_role_are_accepted(tmp_path, text):
    assert find_problems(tmp_path, text) == []


@pytest.mark.ansible
def test_playbook_names_the_line_in_the_hosts_file(tmp_path):
    (hosts := tmp_path / "hosts.yml").write_text(
        "paxosnodes:\n  hosts:\n    one: {ansible_host: 127.0.0.1, paxosnode_id: 010}\n"
        "monitoring: {hosts: {one: }}\nclients: {hosts: {one: }}\n"
    )
    output = run_playbook("-i", str(hosts), "check_inventory.yml", code=2)
    assert "hosts.yml:3: paxosnode_id is written as 010" in output
