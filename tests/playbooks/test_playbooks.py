"""The playbooks as texts: they pass ansible-lint, their settings are described, and what they refuse without a machine.

Without Ansible (`make setup`) only the settings are checked.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, get_args

import pytest
import yaml

from paxos_twisted.apps.auction.cli import AuctionSide
from paxos_twisted.apps.bank.cli import BankSide
from paxos_twisted.apps.chat.cli import ChatSide
from paxos_twisted.apps.cli import ClientSide
from paxos_twisted.apps.kv.cli import KvSide
from paxos_twisted.apps.registry import APPLICATIONS, WITH_PROGRAM
from paxos_twisted.config.reference import every_key
from paxos_twisted.config.schema import ClusterFile, keys_of
from paxos_twisted_client.cli.command_parser import Form
from tests.playbooks.test_inventory_checks import load

ANSIBLE = Path(__file__).resolve().parents[2] / "ansible"
ROLES = sorted(path.name for path in (ANSIBLE / "roles").iterdir())
PLAYBOOKS = sorted(path.name for path in ANSIBLE.glob("*.yml") if path.name != "requirements.yml")
TYPES: dict[str, type | tuple[type, ...]] = {
    "bool": bool,
    "dict": dict,
    "float": (int, float),
    "int": int,
    "list": list,
    "path": str,
    "raw": object,
    "str": str,
}


def program(name: str) -> str:
    """A program of Ansible: of this virtual environment, or else on the path."""
    found = shutil.which(name, path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', '')}")
    if found is None:
        pytest.skip(f"{name} is not here; run: make setup")
    return found


def run(*words: str, code: int, cwd: Path = ANSIBLE) -> str:
    environ = {**os.environ, "ANSIBLE_NOCOLOR": "1", "NO_COLOR": "1", "PYTHONWARNINGS": ""}
    environ["PATH"] = f"{Path(words[0]).parent}{os.pathsep}{os.environ.get('PATH', '')}"
    done = subprocess.run(
        ["nice", *words],  # the virtual machines, which work meanwhile, take longer
        cwd=cwd,
        env=environ,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=1800,
        check=False,
    )
    output = done.stdout + done.stderr
    assert done.returncode == code, f"{' '.join(words)}: {done.returncode}\n{output[-6000:]}"
    return output


def read(path: Path) -> Any:
    return yaml.safe_load(path.read_text())


def options(role: str) -> dict[str, Any]:
    found: dict[str, Any] = read(ANSIBLE / "roles" / role / "meta/argument_specs.yml")["argument_specs"]["main"]
    options: dict[str, Any] = found.get("options", {})
    return options


@pytest.mark.parametrize("role", ROLES)
def test_every_setting_is_described_and_has_the_type_it_says(role: str) -> None:
    described = options(role)
    for name, value in read(ANSIBLE / "roles" / role / "defaults/main.yml").items() if has_defaults(role) else ():
        assert name in described, f"{name} is missing in meta/argument_specs.yml"
        if not (isinstance(value, str) and "{{" in value):
            assert isinstance(value, TYPES[described[name]["type"]]), f"{name}: {value!r}"
            assert value in described[name].get("choices", [value])


@pytest.mark.parametrize("role", ROLES)
def test_every_described_setting_is_of_its_role_and_used(role: str) -> None:
    texts = "".join(path.read_text() for path in ANSIBLE.rglob("*.yml") if path.name != "argument_specs.yml")
    texts += "".join(path.read_text() for path in ANSIBLE.rglob("*.j2"))
    texts += "".join(path.read_text() for path in (ANSIBLE / "filter_plugins").glob("*.py"))
    for name, option in options(role).items():
        assert name.startswith(f"{role}_") and option["description"]
        assert re.search(rf"\b{name}\b", texts), f"{name} is described but used nowhere"


@pytest.mark.parametrize(
    "name", [name for role in ROLES for name, one in options(role).items() if one["type"] == "bool"]
)
def test_a_truth_value_may_be_given_on_the_command_line(name: str) -> None:
    """There it is a text, and "false" is true."""
    paths = [*ANSIBLE.glob("*.yml"), *ANSIBLE.glob("roles/*/t*/*")]
    code = re.sub(r"(?m)^ *#.*", "", "\n".join(path.read_text() for path in paths))
    assert not re.findall(rf"\b{name}\b(?! is | (\| default\(\w+\) )?\| bool).*", code)


def has_defaults(role: str) -> bool:
    return (ANSIBLE / "roles" / role / "defaults/main.yml").exists()


def test_the_playbooks_have_the_settings_of_cluster_yml_as_they_are_declared() -> None:
    described, defaults = options("cluster"), read(ANSIBLE / "roles/cluster/defaults/main.yml")
    template = (ANSIBLE / "roles/cluster/templates/cluster.yml.j2").read_text()
    shared = load(ANSIBLE / "filter_plugins/paxos.py").SHARED
    assert {*shared, "pages", "bench_metrics_port"} == keys_of(ClusterFile).keys()
    for place, key in every_key(ClusterFile):
        name, _, below = place.partition(".")
        if key.is_required or name in ("nodes[]", "bench_metrics_port"):  # The latter is in the bankclient role.
            continue
        assert f"\n{name}: {{{{ cluster_{name} " in template
        option = described[f"cluster_{name}"]
        if below:
            assert below in option["description"]
        else:
            assert defaults.get(f"cluster_{name}", key.default) == key.default
            assert set(option.get("choices", ())) == set(get_args(key.kind))


@pytest.mark.parametrize("side", [BankSide(), KvSide(), ChatSide(), AuctionSide()], ids=lambda side: side.application)
def test_what_a_deployment_asks_is_answered_by_an_empty_application(side: ClientSide) -> None:
    """The clients' programs end with exit code 1 for a "no", and that would be taken for a failed deployment."""
    questions = read(ANSIBLE / "roles/bankclient/vars/main.yml")["bankclient_questions"]
    assert questions.keys() == set(WITH_PROGRAM)
    op = Form.from_words(side, questions[side.application]).op()
    assert side.did(op, APPLICATIONS[side.application].state_machine().apply(op, 1))


@pytest.mark.ansible
def test_ansible_lint_is_content_with_the_profile_for_production() -> None:
    output = run(program("ansible-lint"), "--nocolor", "--offline", code=0)
    assert "Profile 'production' was required, and it passed" in output


@pytest.mark.ansible
def test_every_playbook_is_understood_with_every_inventory() -> None:
    words = (program("ansible-playbook"), "--syntax-check")
    for inventory in sorted(path.name for path in (ANSIBLE / "inventories").iterdir()):
        run(*words, "-i", f"inventories/{inventory}", *PLAYBOOKS, code=0)


@pytest.mark.ansible
def test_settings_that_do_not_exist_or_cannot_be_are_refused() -> None:
    wrong = ("-i", "inventories/virtual", "-e", "cluster_engine=raft", "-e", "cluster_nmae=x")
    output = run(program("ansible-playbook"), "deploy.yml", *wrong, code=2)
    assert "cluster_engine is 'raft'; it must be" in output
    assert "unknown variable cluster_nmae; did you mean cluster_name?" in output


@pytest.mark.ansible
def test_nothing_is_destroyed_without_being_asked_for() -> None:
    output = run(program("ansible-playbook"), "-i", "inventories/virtual", "destroy.yml", code=2)
    assert "This removes the cluster and all its data from" in output
    assert "No changes were made. To proceed, pass -e confirm=yes." in " ".join(output.split())


@pytest.mark.ansible
def test_an_unknown_scenario_is_told_with_those_there_are() -> None:
    words = ("-i", "inventories/virtual", "failover_test.yml", "-e", "crash_test_scenarios=leader-kiled")
    output = " ".join(run(program("ansible-playbook"), *words, code=2).split())
    assert "Unknown scenario leader-kiled. Choose from one-client," in output


def test_deploy_names_all_its_tags() -> None:
    """A tag that nobody is told of is never tried, and fails for the first who finds it."""
    texts = [
        path.read_text() for path in (ANSIBLE / "deploy.yml", ANSIBLE / "prepare.yml", *ANSIBLE.glob("roles/**/*.yml"))
    ]
    tags = {tag for text in texts for line in re.findall(r" tags: \[(.*)\]", text) for tag in line.split(", ")}
    assert tags - set(re.findall(r"\w+", " ".join(re.findall(r"--tags .*", texts[0])))) == {"always"}


@pytest.mark.ansible
@pytest.mark.parametrize("tag", ["nodes", "clients"])
def test_a_release_that_the_nodes_refuse_does_not_replace_the_commands(tag: str) -> None:
    """After `members upgrade` those of the older version can make no backup."""
    tasks = run(program("ansible-playbook"), "deploy.yml", "--list-tasks", "--tags", tag, code=0)
    assert "Activate the release's command-line tools\t" in tasks.partition("Check that the release supports")[2]
    assert "current" not in (ANSIBLE / "roles/cluster/tasks/release.yml").read_text()


@pytest.mark.ansible
@pytest.mark.parametrize(
    ("name", "check"), [("deploy.yml", "cluster : Write "), ("replace.yml", "remaining nodes form a quorum")]
)
def test_no_node_is_stopped_before_the_last_check(name: str, check: str) -> None:
    tasks = run(program("ansible-playbook"), name, "--list-tasks", code=0)
    assert check in tasks.partition("Stop the node")[0]


def test_the_timer_deletes_only_its_own_backups(tmp_path: Path) -> None:
    others = {"1.backup", "shop.backup", "shop.backup.unfinished"}
    for name in (*others, "2001-01-01T000000Z.backup", "2001-01-02T000000Z.backup.unfinished"):
        (tmp_path / name).touch()
    script = (ANSIBLE / "roles/backup/files/paxos-backup").read_text().replace("/var/lib/", "/nowhere/")
    paxosctl = 'paxosctl() { touch "$new"; }\n'
    subprocess.run(["sh", "-c", paxosctl + script, "paxos-backup", tmp_path, "1"], check=True)
    left = {path.name for path in tmp_path.iterdir()}
    assert others < left
    assert [name[:4] > "2001" for name in left - others] == [True]
    assert subprocess.run(["sh", "-c", paxosctl + script, "paxos-backup", tmp_path, "0"], check=False).returncode == 2
    assert {path.name for path in tmp_path.iterdir()} == left


@pytest.mark.ansible
def test_other_peoples_folders_are_no_releases(tmp_path: Path) -> None:
    """Old releases are deleted, and cluster_install_dir may be /opt."""
    program("ansible-playbook")
    for name in ("0123456789ab", "containerd"):
        (tmp_path / name).mkdir()
    assert load(ANSIBLE / "library/paxos_facts.py").programs(str(tmp_path))["releases"] == ["0123456789ab"]
