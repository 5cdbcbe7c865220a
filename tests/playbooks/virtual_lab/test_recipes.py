"""Follow docs/recipes.md from top to bottom, with encrypted secrets and a service that keeps sending requests."""

import json
import re
import tarfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from paxos_twisted_client import ClusterRecoveredError, PaxosError, connect
from tests.playbooks.virtual_lab.helpers import ANSIBLE, NETWORK, Run, node_pids, run_on_monitor
from tests.playbooks.webhook import run_webhook

pytestmark = pytest.mark.stage("lab-recipes")

PAGE = ANSIBLE.parent / "docs/recipes.md"
RECIPES = dict(re.findall(r"(?ms)^## (.*?)\n(.*?)(?=^## |\Z)", PAGE.read_text()))

NODES = ("node1", "node2", "node3")
STATE_DIR = "/var/lib/paxosnode-lab"
BACKUP_DIR = "/var/backups/paxos-twisted-lab"
SAVED_ACCOUNT, BUSY_ACCOUNT = 17, 18


@dataclass
class Deployment:
    """An inventory and its secrets, in a directory of their own."""

    run: Run
    directory: Path
    followed: set[str]

    @property
    def secrets(self) -> Path:
        return self.directory / "secrets"

    @property
    def service_config(self) -> Path:
        return self.directory / "shop/cluster.yml"

    def shell(self, script: str, code: int = 0) -> str:
        environment = {
            "ANSIBLE_INVENTORY": str(self.directory / "inventory"),
            "ANSIBLE_VAULT_PASSWORD_FILE": str(self.directory / "vault-password"),
        }
        return self.run("sh", "-ec", f"cd {ANSIBLE.parent}\n{script}", code=code, **environment)

    def set_variables(self, variables: dict) -> None:
        file = self.directory / "inventory/group_vars/all.yml"
        file.write_text(json.dumps((json.loads(file.read_text()) if file.exists() else {}) | variables))

    def follow(self, title: str, example: str = "", actual: str = "") -> str:
        """Apply a recipe's variables and run its commands, with `actual` in place of `example`."""
        self.followed.add(title)
        output = ""
        for language, text in re.findall(r"(?ms)^```(\w+)\n(.*?)^```", RECIPES[title].replace(example, actual)):
            if language == "yaml":
                self.set_variables(yaml.safe_load(text))
            else:
                output += self.shell(text)
        files = filter(Path.is_file, self.secrets.rglob("*"))
        assert [path for path in files if b"PRIVATE KEY" in path.read_bytes()] == []
        return output

    def read_balance(self) -> int:
        with connect(self.service_config, "bank", timeout=60) as bank:
            return bank.balance(SAVED_ACCOUNT)


@pytest.fixture(scope="module")
def deployment(run: Run, tmp_path_factory: pytest.TempPathFactory) -> Deployment:
    deployment = Deployment(run, tmp_path_factory.mktemp("deployment"), set())
    directory = deployment.directory
    lab = json.loads(run("inventories/virtual/hosts.py"))
    hosts = lab["_meta"]["hostvars"]
    groups = {"paxosnodes": NODES, "monitoring": ["monitor"], "clients": ["monitor"]}
    (directory / "inventory/group_vars").mkdir(parents=True)
    inventory = {group: {"hosts": {name: hosts[name] for name in names}} for group, names in groups.items()}
    (directory / "inventory/hosts.yml").write_text(json.dumps(inventory))
    (directory / "vault-password").write_text("the team's password\n")
    deployment.set_variables(lab["all"]["vars"])
    deployment.set_variables(
        {
            "cluster_cert_dir": str(deployment.secrets),
            "backup_fetch_dir": str(directory / "backups"),
            "collect_to": str(directory / "collected"),
            "grafana_install_method": "none",
        }
    )
    deployment.shell(f"ansible-playbook deploy.yml\nansible-vault encrypt {deployment.secrets}/*.key")
    return deployment


@contextmanager
def service_under_load(config: Path) -> Iterator[list[type[Exception]]]:
    """Keep one client depositing, and yield the kinds of error that it gets. It must work again in the end."""
    errors, stop = [], threading.Event()

    def deposit() -> None:
        while not stop.wait(0.02):
            try:
                bank.deposit(BUSY_ACCOUNT, 1)
            except PaxosError as error:
                errors.append(type(error))

    with connect(config, "bank", timeout=10) as bank:
        thread = threading.Thread(target=deposit)
        thread.start()
        try:
            yield errors
            wait_until(lambda: ClusterRecoveredError in errors)
        finally:
            stop.set()
            thread.join()
        assert bank.balance(SAVED_ACCOUNT) == 100


def wait_until(condition, timeout_s: float = 300) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(1)


def list_backups(run: Run, host: str) -> set[str]:
    return set(run("./paxoslab", "ssh", host, f"sudo find {BACKUP_DIR} -name '*.backup'").split())


def test_webhook_gets_the_test_alert(deployment: Deployment) -> None:
    with run_webhook(f"{NETWORK}.254") as webhook:
        deployment.follow("Get notified", "https://alerts.example.org/hook", webhook.url)
        assert webhook.firing("PaxosTestAlert")
    deployment.set_variables({"prometheus_alert_webhook": ""})


def test_service_works_with_the_printed_commands(deployment: Deployment) -> None:
    output = deployment.follow("Give a service a certificate")
    commands = "\n".join(re.findall(r"(?m)^ +((?:mkdir|\(cd|ansible-vault) .*shop-lab-credentials.*)", output))
    deployment.shell(commands.replace(str(Path.home() / "shop-lab-credentials"), str(deployment.directory / "shop")))
    with connect(deployment.service_config, "bank", timeout=60) as bank:
        bank.deposit(SAVED_ACCOUNT, 100)


def test_immediate_backup_keeps_the_schedule(run: Run, deployment: Deployment) -> None:
    show = "systemctl cat paxos-backup@lab.timer paxos-backup@lab.service"
    deployment.follow("Schedule backups", "hourly", "minutely")
    before = run_on_monitor(run, show)
    deployment.set_variables({"backup_retention_count": 1})  # An inventory that is older than the command above.
    assert "goes on keeping 48 backups" in " ".join(deployment.follow("Take a backup now").split())
    assert run_on_monitor(run, show) == before
    assert list_backups(run, "node1")


def test_lost_data_is_restored_with_one_command(run: Run, deployment: Deployment) -> None:
    authority = (deployment.secrets / "ca.crt").read_bytes()
    with service_under_load(deployment.service_config):
        for node in NODES:
            run("./paxoslab", "ssh", node, f"sudo rm -r {STATE_DIR}/data")
        before = node_pids(run, "paxosnode@lab")
        assert "-e confirm=lab" in deployment.shell("ansible-playbook ansible/restore.yml", code=2)
        assert node_pids(run, "paxosnode@lab") == before
        output = deployment.follow("Restore a backup")
    assert (deployment.secrets / "ca.crt").read_bytes() == authority
    (memory,) = set(re.findall(rf"{STATE_DIR}/memory-until-\w+\.backup", output))
    run("./paxoslab", "ssh", "node1", f"sudo /opt/paxos-twisted-lab/current/bin/paxosctl backup --verify {memory}")
    for host in ("monitor", "node1"):
        earlier = list_backups(run, host)
        wait_until(lambda host=host, earlier=earlier: list_backups(run, host) - earlier)


def test_running_cluster_is_restored_only_from_a_good_backup(run: Run, deployment: Deployment, tmp_path: Path) -> None:
    with connect(deployment.service_config, "bank", timeout=60) as bank:
        bank.deposit(SAVED_ACCOUNT, 1)
    restore = "ansible-playbook ansible/restore.yml --tags nodes -e confirm=lab -e paxosnode_restore_from="
    before = node_pids(run, "paxosnode@lab")
    (tmp_path / "bad.jsonl").write_text('{"table": "unknown"}\n')
    assert "No node was stopped" in " ".join(deployment.shell(f"{restore}{tmp_path}/bad.jsonl", code=2).split())
    assert (node_pids(run, "paxosnode@lab"), deployment.read_balance()) == (before, 101)
    deployment.shell(f"{restore}{min((deployment.directory / 'backups').glob('*.backup'))}")
    assert deployment.read_balance() == 100
    run("./paxoslab", "ssh", "node2", f"sudo sh -c 'ls {STATE_DIR}/data-until-*/node.db'")


def test_renewal_includes_the_service(deployment: Deployment) -> None:
    before = (deployment.secrets / "shop.crt").read_bytes()
    deployment.follow("Renew the certificates")
    assert (deployment.secrets / "shop.crt").read_bytes() != before
    assert deployment.read_balance() == 100


def test_logs_are_printed_and_collected(deployment: Deployment) -> None:
    output = deployment.follow("Read the nodes' log")
    assert re.search(r"\d{4}-\d\d-\d\d.\d\d:\d\d:\d\d.* node[123] ", output)
    deployment.follow("Report a bug")
    with tarfile.open(deployment.directory / "collected.tar.gz") as archive:
        assert [name for name in archive.getnames() if name.endswith((".tar.gz", ".key"))] == []
        assert any(name.endswith("nodes.log") for name in archive.getnames())


def test_reinstalled_hosts_start_empty_only_after_destroy(run: Run, deployment: Deployment) -> None:
    """Only the controller's record shows that these nodes had a cluster."""
    run_on_monitor(run, "rm /etc/paxos-twisted-lab/cluster.yml")
    files = f"{STATE_DIR} /etc/paxosnode-lab /etc/systemd/system/paxosnode@lab.service"
    for node in NODES:
        run("./paxoslab", "ssh", node, f"sudo systemctl disable --now paxosnode@lab && sudo rm -r {files}")
    refusal = " ".join(deployment.shell("ansible-playbook deploy.yml", code=2).split())
    assert "deployed-lab.json records that the cluster was deployed" in refusal
    assert re.search(r"(ansible/destroy\.yml|paxos\.twisted\.destroy) -e confirm=lab", refusal)
    deployment.follow("Start again without the data")
    assert deployment.read_balance() == 0
    assert list_backups(run, "monitor")


def test_every_recipe_was_followed(deployment: Deployment) -> None:
    assert deployment.followed == RECIPES.keys()
