"""Playbooks run from both supported directories, and fail when there are no hosts to run on."""

import configparser
import re
from pathlib import Path

import pytest

from tests.playbooks.test_playbooks import ANSIBLE, PLAYBOOKS, find_program, list_plays, read_yaml, run

ROOT = ANSIBLE.parent


def run_playbook(*args: str, code: int, cwd: Path = ANSIBLE) -> str:
    """Run ansible-playbook and return its output with whitespace normalized."""
    return " ".join(run(find_program("ansible-playbook"), *args, code=code, cwd=cwd).split())


def test_both_ansible_configs_are_equivalent() -> None:
    def load_config(directory: Path) -> dict[str, dict[str, str]]:
        config = configparser.ConfigParser()
        config.read(directory / "ansible.cfg")
        for key in ("inventory", "roles_path", "collections_path"):
            config["defaults"][key] = str(directory / config["defaults"][key])
        return {name: dict(section) for name, section in config.items()}

    assert load_config(ROOT) == load_config(ANSIBLE)


@pytest.mark.parametrize("name", PLAYBOOKS)
def test_every_playbook_checks_the_inventory_first(name: str) -> None:
    while imported := read_yaml(ANSIBLE / name)[0].get("ansible.builtin.import_playbook"):
        name = imported
    assert name == "check_inventory.yml"


@pytest.mark.parametrize("name", PLAYBOOKS)
def test_no_play_selects_the_whole_inventory(name: str) -> None:
    for play in list_plays(name):
        assert not re.search(r"(?<!!)\ball\b", play["hosts"]), play["name"]


@pytest.mark.ansible
def test_other_hosts_and_variables_are_left_alone(tmp_path: Path) -> None:
    """The other roles' variables need facts or a vault password, and one of them has a name that we use too."""
    (tmp_path / "hosts.yml").write_text(
        """
        all:
          vars:
            backup_hour: "{{ ansible_facts.date_time.hour }}"
            backup_dir: "{{ ansible_env.HOME }}/dumps"
            database_password: !vault "$ANSIBLE_VAULT;1.1;AES256\\n00"
        paxosnodes: {hosts: {node1: {ansible_host: 192.0.2.1, paxosnode_id: 1}}}
        clients: {hosts: {node1: {}}}
        monitoring: {hosts: {node1: {}}}
        databases: {hosts: {db1: {ansible_host: CHANGE_ME, cluster_engine: galera}}}
        """
    )
    output = run_playbook("check_inventory.yml", "-i", str(tmp_path / "hosts.yml"), code=0)
    assert "unknown variable backup_hour" in output
    assert "db1" not in output


def test_documented_playbook_commands_work_in_the_repository_root() -> None:
    pages = [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ANSIBLE.glob("*.yml"), *ANSIBLE.glob("roles/*/README.md")]
    commands = [command for page in pages for command in re.findall(r"ansible-playbook [^`\n]+", page.read_text())]
    paths = {path for command in commands for path in re.findall(r"(?<=-i )\S+|(?<= )[\w/]+\.yml", command)}
    paths |= {f"ansible/{name}.yml" for name in re.findall(r"(?<= )paxos\.twisted\.(\w+)", " ".join(commands))}
    assert "ansible/renew.yml" in paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


@pytest.mark.ansible
@pytest.mark.parametrize(("cwd", "prefix"), [(ROOT, "ansible/"), (ANSIBLE, "")], ids=["root", "ansible"])
def test_unedited_inventory_suggests_the_virtual_lab(cwd: Path, prefix: str) -> None:
    output = run_playbook("deploy.yml", code=2, cwd=cwd)
    assert "ansible_host is still CHANGE_ME for node1, node2, node3 and monitor" in output
    assert f"run `make lab`, then pass -i {prefix}inventories/virtual" in output
    output = run_playbook(f"{prefix}check_inventory.yml", "-i", f"{prefix}inventories/virtual", code=0, cwd=cwd)
    assert "WARNING" not in output
    assert "localhost" not in output.partition("PLAY RECAP")[2]


@pytest.mark.ansible
def test_failover_test_runs_in_the_repository_root() -> None:
    args = ("-i", "ansible/inventories/virtual", "-e", "crash_test_scenarios=none")
    assert "Unknown scenario none" in run_playbook("failover_test.yml", *args, code=2, cwd=ROOT)


@pytest.mark.ansible
def test_ignored_configuration_is_explained(tmp_path: Path) -> None:
    """Under WSL, every directory on a Windows drive is world-writable."""
    (tmp_path / "ansible.cfg").touch()
    tmp_path.chmod(0o777)
    output = run_playbook(str(ROOT / "deploy.yml"), code=2, cwd=tmp_path)
    assert f"export ANSIBLE_CONFIG={ANSIBLE}/ansible.cfg" in output
    assert "Edit the inventory" not in output


@pytest.mark.ansible
@pytest.mark.parametrize(
    ("inventory", "args", "code", "message"),
    [
        pytest.param("all: {}", [], 2, "no hosts in the paxosnodes group", id="empty"),
        pytest.param("all: {}", ["--tags", "prepare"], 2, "no hosts in the paxosnodes group", id="empty with tags"),
        pytest.param("all: {}", ["--limit", "node1"], 4, "so --limit matches none", id="empty with a limit"),
        pytest.param("web: {hosts: {web1: {}}}", [], 2, "no hosts in the paxosnodes group", id="no nodes"),
        pytest.param("all: {hosts: [", [], 1, "failed to parse inventory", id="unparsable"),
    ],
)
def test_unusable_inventory_fails(tmp_path: Path, inventory: str, args: list[str], code: int, message: str) -> None:
    (tmp_path / "hosts.yml").write_text(inventory)
    assert message in run_playbook("failover_test.yml", "-i", str(tmp_path / "hosts.yml"), *args, code=code)


@pytest.mark.ansible
@pytest.mark.parametrize(
    ("command", "limit", "pattern"),
    [
        ("rolling_restart.yml", "monitor", "paxosnodes"),
        ("replace.yml -e replace_node=node2", "node1", "node2"),
    ],
)
def test_limit_that_leaves_nothing_to_do_fails(command: str, limit: str, pattern: str) -> None:
    output = run_playbook(*command.split(), "-i", "inventories/virtual", "--limit", limit, code=2)
    assert f"needs a host that matches '{pattern}', but --limit {limit} selects none" in output
    assert output.count("PLAY [") == 1
