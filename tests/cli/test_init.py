"""Tests for `paxosctl init`."""

import json
import os
import re
import stat
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner, Result

from paxos_twisted.cli import init as init_module
from paxos_twisted.cli.main import cli

NODES = ("a.example", "b.example", "c.example")
FILES = {".gitignore", "ansible.cfg", "deploy.yml", "failover_test.yml"}
FILES |= {"inventory/hosts.yml", "inventory/group_vars/all.yml"}
SCRIPTS = Path(sys.executable).parent


@pytest.fixture(autouse=True)
def empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("ANSIBLE_", "GIT_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PATH", f"{SCRIPTS}{os.pathsep}{os.environ['PATH']}")


def init(*arguments: str) -> Result:
    return CliRunner().invoke(cli, ["init", "--user", "ann", *arguments], catch_exceptions=False)


def read_tree() -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def run(*command: str, may_warn: bool = False) -> str:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert may_warn or "WARNING" not in result.stdout + result.stderr
    return result.stdout


def test_files_are_created_once() -> None:
    first = init(*NODES)
    files = read_tree()
    assert (first.exit_code, files.keys()) == (0, FILES)
    assert re.search(r"(?m)^    \S*ansible-playbook deploy.yml$", first.output)  # With its path, if PATH lacks it.
    second = init(*NODES)
    assert (second.exit_code, read_tree()) == (0, files)
    assert "already has this deployment" in second.output


@pytest.mark.parametrize("name", sorted(FILES))
def test_interrupted_run_is_completed(name: str) -> None:
    init(*NODES)
    files = read_tree()
    Path(name).rename(Path(name).with_name(".0123.unfinished"))
    assert init(*NODES).exit_code == 0
    assert files.items() <= read_tree().items()


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        (["a", "b"], "nodes, not 2"),
        (["a", "b", "c", "d"], "nodes, not 4"),
        (["a", "b", "A"], "given twice"),
        (["fd00::1", "b", "[fd00:0::1]"], "given twice"),
        (["ann@a"], "includes a user"),
        (["a:2222"], "includes a port"),
        (["[fd00::1]:22"], "includes a port"),
        (["a,b,c"], "separate the hosts with spaces"),
        *(([host], "neither a host name") for host in ("", "{{ a }}", "a b", "10.0.0.256", "fe80::1%eth0", "a\n")),
        (["CHANGE_ME"], "neither a host name"),
        (["localhost", "b", "c"], "cannot connect to"),
        (["a", "--monitor", "::1"], "cannot connect to"),
        (["0.0.0.0"], "cannot connect to"),
        (["a", "--monitor", ""], "neither a host name"),
        (["a", "--name", "my cluster"], "not a cluster name"),
        *((["a", f"--user={user}"], "not a user name") for user in ("", "{{ ann }}", "-oProxyJump=x")),
    ],
)
def test_wrong_input_is_refused_before_anything_is_written(arguments: list[str], cause: str) -> None:
    result = init("--directory", "new", *arguments)
    assert (result.exit_code, os.listdir()) == (2, [])
    assert cause in result.output


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        *((name, "has other content") for name in sorted(FILES - {".gitignore"})),
        ("inventory", "is not a directory"),
        ("inventory/production.ini", "belongs to another inventory"),
        ("inventory/group_vars/all/vault.yml", "belongs to another inventory"),
    ],
)
def test_existing_file_is_never_overwritten(name: str, cause: str) -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text("mine")
    result = init(*NODES)
    assert (result.exit_code, read_tree()) == (1, {name: b"mine"})
    assert cause in result.output


def test_linked_gitignore_is_refused() -> None:
    Path(".gitignore").symlink_to("shared")
    assert "Git does not follow" in init(*NODES).output
    assert os.listdir() == [".gitignore"]


def test_own_directory_stops_being_world_writable() -> None:
    Path().chmod(0o777)
    assert init(*NODES).exit_code == 0
    assert stat.S_IMODE(Path().stat().st_mode) == 0o775


def test_shared_directory_is_refused() -> None:
    Path().chmod(0o1777)
    assert "Ansible would ignore" in init(*NODES).output
    assert (stat.S_IMODE(Path().stat().st_mode), os.listdir()) == (0o1777, [])


def test_next_steps_fit_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ANSIBLE_CONFIG", "/elsewhere/ansible.cfg")
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(init_module, "find_spec", lambda name: None)
    output = init("--directory", "my cluster", *NODES).output
    assert "[ansible]" in output
    assert f"cd '{tmp_path}/my cluster'\n    unset ANSIBLE_CONFIG\n    {SCRIPTS}/ansible-playbook deploy.yml" in output


@pytest.mark.parametrize(("arguments", "host"), [([], "node1"), (["--monitor", "B.example"], "node2")])
def test_node_can_monitor(arguments: list[str], host: str) -> None:
    init(*NODES, *arguments)
    groups = yaml.safe_load(Path("inventory/hosts.yml").read_text())["all"]["children"]
    assert groups["monitoring"] == {"hosts": {host: None}}


@pytest.mark.integration
@pytest.mark.parametrize(
    "existing",
    [b"", b"*.log", b"*.log\r\n/secrets/\r\n", b"/secrets/\n!secrets\n", b"# /secrets/\n /backups/\n", b"caf\xe9\n"],
)
def test_git_ignores_the_private_directories(existing: bytes) -> None:
    run("git", "-c", "init.defaultBranch=main", "init", "-q")
    Path(".gitignore").write_bytes(existing)
    init(*NODES)
    extended = Path(".gitignore").read_bytes()
    assert extended.startswith(existing)
    private = ["secrets/lab/ca.key", "backups/lab/1.backup", "reports/index.html"]
    assert run("git", "check-ignore", *private, *FILES).split() == private
    init(*NODES)
    assert Path(".gitignore").read_bytes() == extended


@pytest.mark.ansible
@pytest.mark.integration
def test_ansible_reads_every_value_as_it_was_typed() -> None:
    hosts = ["no", "0x10", "1:2:3:4:5:6:7:8", "2027-01-09", "null"]
    init(*hosts, "--monitor", "[fd00::1]", "--name", "010", "--user", "CAMPUS\\007", "--no-sudo")
    inventory = json.loads(run("ansible-inventory", "--list"))
    shared = {"ansible_user": "CAMPUS\\007", "ansible_become": False}
    shared |= {"cluster_name": "010", "cluster_deployment_dir": ".."}
    nodes = {f"node{i}": {"ansible_host": host, "paxosnode_id": i, **shared} for i, host in enumerate(hosts, 1)}
    assert inventory["_meta"]["hostvars"] == {**nodes, "monitor": {"ansible_host": "fd00::1", **shared}}
    assert inventory["paxosnodes"]["hosts"] == list(nodes)


@pytest.mark.ansible
@pytest.mark.integration
@pytest.mark.parametrize(
    "arguments",
    [
        ["localhost", "--no-sudo"],
        ["no", "0x10", "1:2:3:4:5:6:7:8", "--monitor", "no", "--name", "010"],
        [*(f"192.0.2.{number}" for number in range(1, 10)), "--monitor", "[fd00::1]", "--name", "a" * 63],
    ],
)
def test_playbooks_accept_the_inventory(arguments: list[str]) -> None:
    init(*arguments)
    assert "node1" in run("ansible-playbook", "paxos.twisted.check_inventory").partition("PLAY RECAP")[2]


@pytest.mark.ansible
@pytest.mark.integration
def test_generated_playbooks_import_those_of_the_collection() -> None:
    init(*NODES)
    # Ansible warns of the groups that the playbooks create while they run.
    output = run("ansible-playbook", "--list-hosts", "deploy.yml", "failover_test.yml", may_warn=True)
    assert ["node3" in plays for plays in output.split("playbook: ")[1:]] == [True, True]
