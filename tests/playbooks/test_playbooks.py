"""Playbook checks that need no hosts: lint, argument specs and input validation.

Tests that run Ansible require `make setup`.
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

from paxos_twisted.apps.auction.cli import AuctionCli
from paxos_twisted.apps.bank.cli import BankCli
from paxos_twisted.apps.chat.cli import ChatCli
from paxos_twisted.apps.cli import AppCli
from paxos_twisted.apps.kv.cli import KvCli
from paxos_twisted.apps.registry import APPLICATIONS, BUILTIN_APPS
from paxos_twisted.config.reference import iter_keys
from paxos_twisted.config.schema import ClusterFile, section_keys
from paxos_twisted_client.cli.command_parser import CommandBuilder
from tests.playbooks.test_inventory_checks import load_module

pytestmark = pytest.mark.stage("checks")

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


def find_program(name: str) -> str:
    """Return the path of an Ansible program, preferring this virtual environment, or skip the test."""
    path = shutil.which(name, path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', '')}")
    if path is None:
        pytest.skip(f"{name} is not installed; run: make setup")
    return path


def run(*args: str, code: int, cwd: Path = ANSIBLE) -> str:
    environ = {**os.environ, "ANSIBLE_NOCOLOR": "1", "NO_COLOR": "1", "PYTHONWARNINGS": ""}
    environ["PATH"] = f"{Path(args[0]).parent}{os.pathsep}{os.environ.get('PATH', '')}"
    result = subprocess.run(
        ["nice", *args],  # Yield the CPU to any concurrent virtual lab tests.
        cwd=cwd,
        env=environ,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=1800,
        check=False,
    )
    output = result.stdout + result.stderr
    assert result.returncode == code, f"{' '.join(args)}: {result.returncode}\n{output[-6000:]}"
    return output


def read_yaml(path: Path) -> Any:
    return yaml.safe_load(path.read_text())


def role_options(role: str) -> dict[str, Any]:
    (spec,) = read_yaml(ANSIBLE / "roles" / role / "meta/argument_specs.yml")["argument_specs"].values()
    options: dict[str, Any] = spec.get("options", {})
    return options


@pytest.mark.parametrize("role", ROLES)
def test_defaults_match_argument_specs(role: str) -> None:
    specs = role_options(role)
    for name, value in read_yaml(ANSIBLE / "roles" / role / "defaults/main.yml").items() if has_defaults(role) else ():
        assert name in specs, f"{name} is missing in meta/argument_specs.yml"
        if not (isinstance(value, str) and "{{" in value):
            assert isinstance(value, TYPES[specs[name]["type"]]), f"{name}: {value!r}"
            assert value in specs[name].get("choices", [value])


@pytest.mark.parametrize("role", ROLES)
def test_documented_variables_are_prefixed_and_used(role: str) -> None:
    texts = "".join(path.read_text() for path in ANSIBLE.rglob("*.yml") if path.name != "argument_specs.yml")
    texts += "".join(path.read_text() for path in ANSIBLE.rglob("*.j2"))
    texts += "".join(
        path.read_text() for name in ("filter", "plugin_utils") for path in (ANSIBLE / "plugins" / name).glob("*.py")
    )
    for name, option in role_options(role).items():
        assert name.startswith(f"{role}_") and option["description"]
        assert re.search(rf"\b{name}\b", texts), f"{name} is described but used nowhere"


@pytest.mark.parametrize(
    "name", [name for role in ROLES for name, option in role_options(role).items() if option["type"] == "bool"]
)
def test_boolean_variables_use_bool_filter(name: str) -> None:
    """Command-line values are strings, and the string "false" is truthy."""
    paths = [*ANSIBLE.glob("*.yml"), *ANSIBLE.glob("roles/*/t*/*")]
    code = re.sub(r"(?m)^ *#.*", "", "\n".join(path.read_text() for path in paths))
    assert not re.findall(rf"\b{name}\b(?!=| is | (\| default\(\w+\) )?\| bool).*", code)


def has_defaults(role: str) -> bool:
    return (ANSIBLE / "roles" / role / "defaults/main.yml").exists()


def test_role_variables_match_config_schema() -> None:
    specs, defaults = role_options("cluster"), read_yaml(ANSIBLE / "roles/cluster/defaults/main.yml")
    template = (ANSIBLE / "roles/cluster/templates/cluster.yml.j2").read_text()
    shared = load_module(ANSIBLE / "plugins/plugin_utils/cluster_checks.py").SHARED_KEYS
    tuning = "alpha", "read_mode", "snapshot_interval_slots", "failure_detector", "timeouts", "multipaxos", "epaxos"
    local = "http_anonymous_read", "grafana_url", "tls_extra_names", "bench_metrics_port", "tunnel"
    assert {*shared, *tuning, *local, "auction"} == section_keys(ClusterFile).keys()
    for key_path, key in iter_keys(ClusterFile):
        name, _, subkey = key_path.partition(".")
        if name == "auction":  # It serves the assignments, whose servers share one host.
            continue
        if key.is_required or name in ("nodes[]", "bench_metrics_port", "tunnel"):  # Only clients get the last two.
            continue
        assert f"\n{name}: {{{{ cluster_{name} " in template
        option = specs[f"cluster_{name}"]
        if subkey:
            assert subkey in option["description"]
        else:
            assert defaults.get(f"cluster_{name}", key.default) == key.default
            choices = () if option["type"] == "list" else get_args(key.value_type)
            assert set(option.get("choices", ())) == set(choices)


@pytest.mark.parametrize(
    "app_cli", [BankCli(), KvCli(), ChatCli(), AuctionCli()], ids=lambda app_cli: app_cli.application
)
def test_deployment_probe_succeeds_on_empty_state(app_cli: AppCli) -> None:
    """A rejected probe exits with status 1, which would fail the deployment."""
    probes = read_yaml(ANSIBLE / "roles/bankclient/vars/main.yml")["bankclient_probe_commands"]
    assert probes.keys() == set(BUILTIN_APPS)
    op = CommandBuilder.from_tokens(app_cli, probes[app_cli.application]).build_op()
    assert app_cli.succeeded(op, APPLICATIONS[app_cli.application].state_machine().apply(op, 1))


@pytest.mark.ansible
def test_ansible_lint_passes_production_profile() -> None:
    output = run(find_program("ansible-lint"), "--nocolor", "--offline", code=0)
    assert "Profile 'production' was required, and it passed" in output


@pytest.mark.ansible
def test_syntax_check_passes_with_every_inventory() -> None:
    args = (find_program("ansible-playbook"), "--syntax-check")
    for inventory in sorted(path.name for path in (ANSIBLE / "inventories").iterdir()):
        run(*args, "-i", f"inventories/{inventory}", *PLAYBOOKS, code=0)


@pytest.mark.ansible
def test_unknown_and_invalid_variables_are_rejected() -> None:
    invalid_args = ("-i", "inventories/virtual", "-e", "cluster_engine=raft", "-e", "cluster_nmae=x")
    output = run(find_program("ansible-playbook"), "deploy.yml", *invalid_args, code=2)
    assert "cluster_engine is 'raft'; it must be" in output
    assert "unknown variable cluster_nmae; did you mean cluster_name?" in output


@pytest.mark.ansible
def test_destroy_requires_confirmation() -> None:
    output = run(
        find_program("ansible-playbook"), "-i", "inventories/virtual", "destroy.yml", "-e", "confirm=yes", code=2
    )
    assert "This removes the cluster and all its data from" in output
    assert "No changes were made. To proceed, pass the cluster's name: -e confirm=virtual" in " ".join(output.split())


@pytest.mark.ansible
def test_unknown_scenario_error_lists_choices() -> None:
    args = ("-i", "inventories/virtual", "failover_test.yml", "-e", "crash_test_scenarios=leader-kiled")
    output = " ".join(run(find_program("ansible-playbook"), *args, code=2).split())
    assert "Unknown scenario leader-kiled. Choose from one-client," in output


@pytest.mark.ansible
def test_backup_file_is_looked_up_in_the_current_directory() -> None:
    args = ("-i", "ansible/inventories/virtual", "ansible/restore.yml", "-e", "paxosnode_restore_from=my.backup")
    output = run(find_program("ansible-playbook"), *args, code=2, cwd=ANSIBLE.parent)
    assert f"{ANSIBLE.parent}/my.backup is not a file" in " ".join(output.split())


def test_deploy_documents_all_tags() -> None:
    """An undocumented tag would go untested."""
    texts = [
        path.read_text()
        for path in (ANSIBLE / "deploy.yml", *ANSIBLE.glob("pre*.yml"), *ANSIBLE.glob("roles/**/*.yml"))
    ]
    tags = {tag for text in texts for line in re.findall(r" tags: \[(.*)\]", text) for tag in line.split(", ")}
    assert tags - set(re.findall(r"\w+", " ".join(re.findall(r"--tags .*", texts[0])))) == {"always"}


def list_plays(name: str) -> list[dict[str, Any]]:
    """Return the plays of a playbook in order, including those that it imports."""
    key = "ansible.builtin.import_playbook"
    return [
        play for entry in read_yaml(ANSIBLE / name) for play in (list_plays(entry[key]) if key in entry else [entry])
    ]


@pytest.mark.parametrize("name", ["deploy.yml", "scale.yml", "replace.yml", "restore.yml"])
def test_new_membership_reaches_the_controller(name: str) -> None:
    """The summary writes the controller's client configuration."""
    assert list_plays(name)[-1]["tasks"][-1]["ansible.builtin.include_role"]["tasks_from"] == "summary"


@pytest.mark.parametrize("name", PLAYBOOKS)
def test_tags_cannot_select_a_play_without_the_ownership_check(name: str) -> None:
    is_checked = False
    for play in list_plays(name):
        if play.get("tags") == ["always"]:
            is_checked |= bool(re.search("preflight_(owner|hosts)'", str(play)))
        else:
            assert is_checked or "'tags':" not in str(play), play["name"]


@pytest.mark.ansible
@pytest.mark.parametrize("tag", ["nodes", "clients"])
def test_tools_are_activated_only_after_compatibility_check(tag: str) -> None:
    """After `upgrade finalize`, an older release's tools cannot take backups."""
    tasks = run(find_program("ansible-playbook"), "deploy.yml", "--list-tasks", "--tags", tag, code=0)
    assert "Activate the release's command-line tools\t" in tasks.partition("Run node preflight checks")[2]
    for name in ("release", "install"):
        assert "current" not in (ANSIBLE / f"roles/cluster/tasks/{name}.yml").read_text()


@pytest.mark.ansible
@pytest.mark.parametrize(
    ("name", "check"),
    [
        ("deploy.yml", "Write the node's systemd unit"),
        ("replace.yml", "remaining nodes form a quorum"),
        ("replace.yml", "preflight checks for Grafana"),
        ("replace.yml", "Build the release"),
    ],
)
def test_no_node_is_stopped_before_the_last_check(name: str, check: str) -> None:
    tasks = run(find_program("ansible-playbook"), name, "--list-tasks", code=0)
    assert check in tasks.partition("Stop the node")[0]


@pytest.mark.ansible
def test_daemonctl_is_installed_without_monitoring() -> None:
    tasks = run(find_program("ansible-playbook"), "deploy.yml", "--list-tasks", "--skip-tags", "monitoring", code=0)
    assert "Install daemonctl" in tasks


def test_requests_to_the_cluster_bypass_the_proxy() -> None:
    """Campus hosts often name a proxy in /etc/environment. Only downloads may use it."""

    def find_proxied_urls(node: Any) -> list[str]:
        if isinstance(node, list):
            return [url for item in node for url in find_proxied_urls(item)]
        if not isinstance(node, dict):
            return []
        if request := node.get("module_defaults", node).get("ansible.builtin.uri"):
            return [] if request.get("use_proxy") is False else [request["url"]]
        return find_proxied_urls(list(node.values()))

    paths = [*ANSIBLE.glob("*.yml"), *ANSIBLE.glob("roles/*/tasks/*.yml")]
    downloads = ["{{ cluster_archive.source }}.sha256", "{{ grafana_repo_key }}"]
    assert sorted(find_proxied_urls([read_yaml(path) for path in paths])) == downloads


def test_tasks_use_commands_instead_of_importing_the_server() -> None:
    """Linters do not see embedded Python, and the deployed release may have other internals than this checkout."""
    for path in [*ANSIBLE.glob("*.yml"), *ANSIBLE.glob("roles/**/*.yml")]:
        assert not re.search("(from|import) paxos_twisted", path.read_text()), path


def list_tasks() -> list[dict[str, Any]]:
    """Return all plays, blocks and tasks of the playbooks and roles."""
    pending = [entry for path in ANSIBLE.glob("roles/*/tasks/*.yml") for entry in read_yaml(path)]
    pending += [play for name in PLAYBOOKS for play in read_yaml(ANSIBLE / name)]
    for task in pending:
        pending += [child for section in ("tasks", "block", "rescue", "always") for child in task.get(section, [])]
    return pending


def test_tasks_on_the_controller_cannot_use_sudo() -> None:
    tasks = [task for task in list_tasks() if task.get("delegate_to") == "localhost"]
    assert tasks
    assert [
        task["name"]
        for task in tasks
        if task.get("vars", {}).get("ansible_connection") != "paxos.twisted.paxos_controller"
    ] == []


def test_apt_waits_for_its_lock() -> None:
    assert any("paxos.twisted.paxos_apt" in task for task in list_tasks())
    assert [task["name"] for task in list_tasks() if "ansible.builtin.apt" in task] == []


def test_imported_roles_share_their_variables_whatever_ansible_cfg_says() -> None:
    """`private_role_vars` would hide them from the tasks that follow."""
    imports = [task for task in list_tasks() if "ansible.builtin.import_role" in task]
    assert imports
    assert [task["name"] for task in imports if not task["ansible.builtin.import_role"].get("public")] == []
