"""The life of a deployment whose controller has only the installed package, from a wheel or from a Git URL."""

import json
import shlex
import shutil
import sys
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.environments import build_wheel, commit_all, copy_repository
from tests.playbooks.virtual_lab.helpers import NETWORK, Run, node_pids, parse_recap, run_on_monitor

pytestmark = pytest.mark.stage("lab-package")

UNIT = "paxosnode@lab.service"

OWN_CONFIG = """
[defaults]
inventory = inventory/hosts.yml
strategy = free
forks = 3
private_role_vars = True
inject_facts_as_vars = False
internal_poll_interval = 0.005
"""
"""An ansible.cfg that has little in common with ours. Among other things, it prints results as JSON."""

OWN_PLAYBOOK = """
- hosts: clients[0]
  gather_facts: false
  strategy: linear
  become: true
  roles: [paxos.twisted.backup]
  tasks:
    - include_role: {name: paxos.twisted.cluster, tasks_from: verify}
"""


@dataclass
class User:
    """Someone with a virtual environment and an empty directory."""

    run: Run
    home: Path
    requirements: list[str]
    """What to install for the first release, and for a later one with the same version."""

    @property
    def directory(self) -> Path:
        return self.home / "deployment"

    def shell(self, script: str, code: int = 0) -> str:
        login = json.loads(self.run("inventories/virtual/hosts.py"))["all"]["vars"]
        return self.run(
            *("sh", "-ec", f"cd {self.directory}\n{script}"),
            code=code,
            PATH=f"{self.home}/venv/bin:/usr/bin:/bin",
            XDG_CACHE_HOME=str(self.home / "cache"),
            ANSIBLE_PRIVATE_KEY_FILE=login["ansible_ssh_private_key_file"],
            ANSIBLE_SSH_COMMON_ARGS=login["ansible_ssh_common_args"],
            PAXOS_CONFIG=str(self.directory / "secrets/lab/client/cluster.yml"),
        )

    def reinstall(self, release: int) -> None:
        self.shell(f"pip install --quiet --force-reinstall --no-deps {shlex.quote(self.requirements[release])}")

    def list_installed_files(self) -> set[Path]:
        files = self.home.glob("venv/lib/*/site-packages/ansible_collections/**/*")
        return {path for path in files if "__pycache__" not in path.parts}


@pytest.fixture(scope="module", params=["wheel", "git"])
def user(request: pytest.FixtureRequest, run: Run, tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
    home = tmp_path_factory.mktemp(request.param)
    source = copy_repository(home / "source")
    requirements = []
    for release in "first", "second":
        (source / "paxos_twisted/release.txt").write_text(release)
        commit = commit_all(source)
        url = (
            build_wheel(source, home / release).as_uri()
            if request.param == "wheel"
            else f"git+{source.as_uri()}@{commit}"
        )
        requirements.append(f"paxos-twisted[ansible] @ {url}")
    if request.param == "wheel":
        shutil.rmtree(source)
    user = User(run, home, requirements)
    user.directory.mkdir()
    run(sys._base_executable, "-m", "venv", str(home / "venv"))

    user.shell(f"pip install --quiet {shlex.quote(requirements[0])}")
    login = json.loads(run("inventories/virtual/hosts.py"))["all"]["vars"]["ansible_user"]
    user.shell(f"paxosctl init --user {login} --monitor {NETWORK}.100 {NETWORK}.1 {NETWORK}.2 {NETWORK}.3")
    with (user.directory / "inventory/group_vars/all.yml").open("a") as file:
        file.write("grafana_install_method: none\nprometheus_listen_address: 0.0.0.0\n")  # The lab may be offline.
    if request.param == "git":
        (user.directory / "ansible.cfg").write_text(OWN_CONFIG)
    installed = user.list_installed_files()
    yield user
    user.shell("ansible-playbook paxos.twisted.destroy -e confirm=lab")
    assert user.list_installed_files() == installed
    shutil.rmtree(home)


def read_release(user: User) -> str:
    return run_on_monitor(user.run, "cat /opt/paxos-twisted-lab/current/lib/*/site-packages/paxos_twisted/release.txt")


def fetch(path: str) -> str:
    with urllib.request.urlopen(f"http://{NETWORK}.100:9090/{path}", timeout=60) as response:
        return response.read().decode()


def test_deployment_gives_a_monitored_cluster(user: User) -> None:
    output = user.shell("git init --quiet\nansible-playbook deploy.yml")
    assert f"export PAXOS_CONFIG={user.directory}/secrets/lab/client/cluster.yml\n" in output
    assert "balance 100" in user.shell("bankclient deposit 17 100")
    assert read_release(user) == "first"

    deadline = time.monotonic() + 120
    while len(json.loads(fetch("api/v1/query?query=paxos_node_info"))["data"]["result"]) < 3:
        assert time.monotonic() < deadline
        time.sleep(1)
    assert "PaxosNoLeader" in fetch("api/v1/rules")
    assert 'id="paxosnoleader"' in fetch("user/runbooks.html")
    assert "overview.json" in run_on_monitor(user.run, "ls /etc/grafana/paxos/*")


def test_failover_test_passes(user: User) -> None:
    user.shell("ansible-playbook failover_test.yml -e crash_test_scenarios=leader-killed")
    (report,) = user.directory.glob("reports/*/report.json")
    assert json.loads(report.read_text())["scenarios"][0]["verdict"] in ("ok", "over limit")


def test_upgrade_deploys_the_installed_release_unless_it_is_older(user: User) -> None:
    user.reinstall(1)
    user.shell("ansible-playbook paxos.twisted.upgrade -e cluster_test_load_enabled=yes")
    assert read_release(user) == "second"

    before = node_pids(user.run, UNIT)
    user.reinstall(0)
    output = user.shell("ansible-playbook paxos.twisted.upgrade", code=2)
    assert "confirm_older=release" in output
    assert not any(row["changed"] for row in parse_recap(output).values())
    assert node_pids(user.run, UNIT) == before
    user.reinstall(1)


def test_backup_by_a_playbook_of_the_user_is_restored(user: User) -> None:
    (user.directory / "own.yml").write_text(OWN_PLAYBOOK)
    user.shell("ansible-playbook own.yml\nansible-playbook paxos.twisted.verify_backup")
    (backup,) = user.directory.glob("backups/lab/*.backup")
    assert "balance 101" in user.shell("bankclient deposit 17 1")
    user.shell(f"ansible-playbook paxos.twisted.restore -e confirm=lab -e paxosnode_restore_from={backup}")
    assert "balance 100" in user.shell("bankclient balance 17")


def test_git_sees_no_secret(user: User) -> None:
    assert (user.directory / "secrets/lab/ca.key").exists()
    visible = user.shell("git ls-files --others --exclude-standard").split()
    assert {Path(name).suffix for name in visible} == {".yml", ".cfg", ""}
    assert not [name for name in visible if name.startswith(("secrets", "backups", "reports"))]
