"""The collection, in the clone and in the wheel, and where it keeps a deployment's files. No test needs a host."""

import json
import os
import re
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
import yaml
from packaging.version import Version

from paxos_twisted import __version__
from tests.environments import build_wheel, commit_all, copy_repository, install_wheel
from tests.playbooks.test_playbooks import ANSIBLE, PLAYBOOKS, ROLES, find_program, list_plays, read_yaml, role_options
from tests.playbooks.test_playbooks import run as run_program

pytestmark = pytest.mark.ansible

COLLECTION = ANSIBLE / "collections/ansible_collections/paxos/twisted"
HOSTS = """
paxosnodes: {hosts: {node1: {ansible_host: 192.0.2.1, paxosnode_id: 1}}}
clients: {hosts: {node1: {}}}
monitoring: {hosts: {node1: {}}}
"""
SHOW_PATHS = """
- import_playbook: paxos.twisted.check_inventory
- hosts: node1
  gather_facts: false
  tasks:
    - {import_role: {name: paxos.twisted.backup}, when: false}
    - {import_role: {name: paxos.twisted.crash_test}, when: false}
    - debug: {msg: "<{{ cluster_secrets_dir }}> <{{ backup_fetch_dir }}> <{{ crash_test_report_dir | dirname }}>"}
"""


def run(python, *args, cwd, code=0, **environment):
    """Run one of Ansible's programs without our ansible.cfg."""
    result = subprocess.run(
        [python, "-P", "-m", "ansible", *map(str, args)],
        cwd=cwd,
        env=os.environ | {"ANSIBLE_NOCOLOR": "1", "XDG_CACHE_HOME": str(cwd / "cache")} | environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == code, result.stdout + result.stderr
    return result.stdout


@pytest.fixture(scope="module")
def clone(tmp_path_factory):
    """A repository with two commits."""
    clone = copy_repository(tmp_path_factory.mktemp("clone"))
    commit_all(clone)
    (clone / "ansible/roles/cluster/README.md").write_text("Edited.\n")
    commit_all(clone)
    return clone


@pytest.fixture(scope="module")
def wheel(clone, tmp_path_factory):
    return build_wheel(clone, tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def installed(wheel, tmp_path_factory):
    """The interpreter of an environment that has the wheel and Ansible, and no clone."""
    return install_wheel(wheel, tmp_path_factory.mktemp("venv"), ["ansible-core"])


@pytest.fixture
def inventory(tmp_path):
    directory = tmp_path / f"hosts-{tmp_path.name}"
    directory.mkdir()
    (directory / "hosts.yml").write_text(HOSTS)
    return directory


def find_paths(python, inventory, cwd, *options, **environment):
    """Return the directories of the secrets, the backups and the reports, and the output."""
    (cwd / "show.yml").write_text(SHOW_PATHS)
    output = run(python, "playbook", "-i", inventory, "show.yml", *options, cwd=cwd, **environment)
    return [Path(path) for path in re.findall(r"<(/\S+)>", output)], output


def test_collection_has_every_playbook_and_the_version():
    assert sorted(path.name for path in COLLECTION.glob("playbooks/*.yml")) == PLAYBOOKS
    assert all(path.resolve() == ANSIBLE / path.name for path in COLLECTION.glob("playbooks/*"))
    assert Version(read_yaml(COLLECTION / "galaxy.yml")["version"]) == Version(__version__)


@pytest.mark.parametrize("name", PLAYBOOKS)
def test_plays_do_not_depend_on_the_defaults_of_ansible_cfg(name):
    assert {(play.get("strategy"), play.get("gather_facts")) for play in list_plays(name)} == {("linear", False)}


def test_wheel_has_every_file_of_the_roles_and_plugins(clone, wheel):
    tracked = subprocess.check_output(["git", "ls-files", "roles", "plugins"], cwd=clone / "ansible", text=True).split()
    with zipfile.ZipFile(wheel) as archive:
        for name in tracked:
            assert archive.read(f"ansible_collections/paxos/twisted/{name}") == (clone / "ansible" / name).read_bytes()


def test_source_archive_gives_the_same_wheel(clone, tmp_path):
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", tmp_path], cwd=clone, check=True)
    (archive,) = tmp_path.glob("*.tar.gz")
    with tarfile.open(archive) as tar:
        tar.extractall(tmp_path / "unpacked")
    (tree,) = (tmp_path / "unpacked").iterdir()
    assert build_wheel(tree, tmp_path / "a").read_bytes() == build_wheel(clone, tmp_path / "b").read_bytes()


def test_installed_collection_passes_the_lint_of_its_metadata(wheel, tmp_path):
    """test_playbooks.py lints the playbooks and the roles."""
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    lint = find_program("ansible-lint"), "--nocolor", "galaxy.yml", "meta/runtime.yml"
    assert "'production'" in run_program(*lint, code=0, cwd=tmp_path / "ansible_collections/paxos/twisted")


def test_installed_playbooks_pass_the_syntax_check(installed, inventory, tmp_path):
    names = [f"paxos.twisted.{Path(name).stem}" for name in PLAYBOOKS]
    assert "verify_backup" in run(installed, "playbook", "-i", inventory, "--syntax-check", *names, cwd=tmp_path)


def test_ansible_doc_shows_the_arguments_of_every_role(installed, tmp_path):
    output = run(installed, "doc", "--type=role", *(f"paxos.twisted.{role}" for role in ROLES), cwd=tmp_path)
    assert [name for role in ROLES for name in role_options(role) if not re.search(rf"(?m)^\W*{name}\b", output)] == []


def test_files_are_beside_the_inventory_and_hidden_from_git_and_ansible(installed, inventory, tmp_path):
    hidden = inventory / ".paxos"
    expected = [hidden / "secrets/lab", hidden / "backups/lab", hidden / "reports"]
    assert find_paths(installed, inventory / "hosts.yml", tmp_path)[0] == expected
    expected[0].mkdir(parents=True)
    (expected[0] / "ca.key").write_text("secret")
    assert find_paths(sys.executable, inventory, tmp_path, ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED="1")[0] == expected
    script = "git init --quiet && git ls-files --others --exclude-standard"
    assert subprocess.check_output(script, shell=True, cwd=inventory, text=True).split() == ["hosts.yml"]


def test_relative_paths_start_in_the_deployment_directory(installed, inventory, tmp_path):
    link = tmp_path / "elsewhere/inventory"
    link.parent.mkdir()
    link.symlink_to(inventory)
    paths, _ = find_paths(installed, link, tmp_path, "-e", "cluster_deployment_dir=../site cluster_cert_dir=ca")
    assert paths == [tmp_path / "site/ca", tmp_path / "site/backups/lab", tmp_path / "site/reports"]


def test_secrets_cannot_be_put_into_the_installed_package(installed, inventory, tmp_path):
    variables = json.dumps({"cluster_cert_dir": "{{ playbook_dir }}/secrets"})
    args = "-i", inventory, "paxos.twisted.check_inventory", "-e", variables
    assert "is inside the installed package" in run(installed, "playbook", *args, cwd=tmp_path, code=2)


def test_files_that_a_clone_has_for_another_inventory_are_used_until_they_are_moved(clone, inventory, tmp_path):
    old = [clone / "ansible/.secrets" / f"{inventory.name}-lab", clone / "backups" / f"{inventory.name}-lab"]
    for directory in old:
        directory.mkdir(parents=True)
        (directory / "file").touch()
    (inventory / ".paxos/secrets/lab").mkdir(parents=True)
    environment = {"ANSIBLE_COLLECTIONS_PATH": str(clone / "ansible/collections")}
    paths, output = find_paths(sys.executable, inventory, tmp_path, **environment)
    assert paths[:2] == old

    subprocess.run(["sh", "-ec", "\n".join(re.findall(r"(?m)^.* && mv .*$", output))], check=True)
    paths, output = find_paths(sys.executable, inventory, tmp_path, **environment)
    assert paths[:2] == [inventory / ".paxos/secrets/lab", inventory / ".paxos/backups/lab"]
    assert all((directory / "file").exists() for directory in paths[:2])
    assert "WARNING" not in output


def test_deployment_directory_neither_adopts_nor_replaces_other_secrets(clone, inventory, tmp_path):
    old = clone / "ansible/.secrets" / f"{inventory.name}-lab"
    old.mkdir(parents=True)
    (old / "ca.key").touch()
    args = "-i", inventory, "paxos.twisted.check_inventory", "-e", "cluster_deployment_dir=.."
    collections = str(clone / "ansible/collections")
    output = run(sys.executable, "playbook", *args, cwd=tmp_path, code=2, ANSIBLE_COLLECTIONS_PATH=collections)
    assert f"mv {old} {tmp_path}/secrets/lab" in output


def test_monitoring_settings_can_be_in_the_deployment_directory(installed, inventory, tmp_path):
    (tmp_path / "site").mkdir()
    for name in "routes", "password":
        (tmp_path / "site" / name).write_text(f"own {name}")
    tasks = [{"import_role": {"name": f"paxos.twisted.{role}"}, "when": False} for role in ("prometheus", "grafana")]
    tasks.append({"debug": {"msg": "{{ prometheus_alertmanager_text }}, {{ grafana_admin_password }}"}})
    (tmp_path / "site.yml").write_text(yaml.safe_dump([{"hosts": "all", "gather_facts": False, "tasks": tasks}]))
    variables = (
        "cluster_deployment_dir=../site prometheus_alertmanager_config=routes grafana_admin_password_file=password"
    )
    assert "own routes, own password" in run(
        installed, "playbook", "-i", inventory, "site.yml", "-e", variables, cwd=tmp_path
    )


def test_installed_package_finds_the_files_of_an_inventory_in_a_clone(installed, clone, tmp_path):
    (clone / "ansible/inventories/lab/hosts.yml").write_text(HOSTS)
    paths, _ = find_paths(installed, clone / "ansible/inventories/lab", tmp_path)
    assert paths == [clone / "ansible/.secrets/lab-lab", clone / "backups/lab-lab", clone / "reports"]


def test_playbooks_of_a_clone_never_deploy_something_else(installed, clone, inventory, tmp_path):
    """Ansible finds the collection beside the playbook that the command line names, but not beside an imported one."""
    run(installed, "playbook", "-i", inventory, clone / "ansible/check_inventory.yml", cwd=tmp_path)
    (tmp_path / "site.yml").write_text(f"- import_playbook: {clone}/ansible/check_inventory.yml")
    output = run(installed, "playbook", "-i", inventory, "site.yml", cwd=tmp_path, code=2)
    assert f"ANSIBLE_COLLECTIONS_PATH={clone}/ansible/collections" in output


def build_release(kind, source, directory):
    command = [sys.executable, "-P", ANSIBLE / "roles/cluster/files/build_release.py", kind, source, directory]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_hosts_get_the_same_wheel_from_a_clone_and_from_an_installation(clone, wheel, tmp_path):
    site = tmp_path / "site"
    subprocess.run(
        [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-index", "-t", site, wheel], check=True
    )
    (clone / "ansible/roles/cluster/README.md").write_text("Hosts do not need this.\n")
    results = [build_release("tree", clone, tmp_path / "a"), build_release("installed", site, tmp_path / "b")]
    built, repacked = (Path(json.loads(result.stdout)["wheel"]) for result in results)
    assert built.read_bytes() == repacked.read_bytes()
    with zipfile.ZipFile(wheel) as whole, zipfile.ZipFile(built) as release:
        left_out = set(whole.namelist()) - set(release.namelist())
    assert [name for name in left_out if not re.match(r"ansible_collections/|.*/extra_metadata/", name)] == []

    (site / "paxos_twisted/api.py").unlink()
    assert "api.py was changed or deleted" in build_release("installed", site, tmp_path / "b").stderr


def test_installed_package_knows_which_releases_it_includes(installed, clone, inventory, tmp_path):
    last, first = subprocess.check_output(["git", "rev-list", "HEAD"], cwd=clone, text=True).split()
    releases = {
        "same": (__version__, last),
        "earlier": (__version__, first),
        "older": ("0.6.0", "f" * 40),
        "later": (__version__, "f" * 40),
        "newer": ("99.0", first),
    }
    machines = {
        host: {"programs": {"source": {"version": version, "commits": {"cluster_source": commit}}}}
        for host, (version, commit) in releases.items()
    }
    sources = "{'cluster_source': 'root' | paxos.twisted.project_path}"
    ahead = f"machines | paxos.twisted.release_rollbacks({sources}) | map(attribute='hosts') | flatten | sort"
    checks = [
        f"{ahead} == ['later', 'newer']",
        f"({sources} | paxos.twisted.describe_source).commits.cluster_source == '{last}'",
    ]
    play = {
        "hosts": "all",
        "gather_facts": False,
        "vars": {"machines": machines},
        "tasks": [{"assert": {"that": checks}}],
    }
    (tmp_path / "site.yml").write_text(yaml.safe_dump([play]))
    run(installed, "playbook", "-i", inventory, "site.yml", cwd=tmp_path)
