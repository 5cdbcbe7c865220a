"""Upgrade clusters that the previous release deployed, keeping its lab, its inventory and its certificates."""

import json
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from paxos_twisted import __version__
from paxos_twisted.apps.etcd.errors import TOO_MANY_DELETED
from paxos_twisted.apps.etcd.limits import DELETED_KEYS_MAX
from paxos_twisted.apps.etcd.operations import Put, Txn
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted_client import connect
from tests.counting_client import KEY
from tests.old_clients import OLD_FORMAT, OLD_VERSION, OldClients
from tests.playbooks.virtual_lab.conftest import create_lab
from tests.playbooks.virtual_lab.helpers import SECRETS, Run, node_pids

pytestmark = pytest.mark.stage("lab-upgrade")

ALL_OLD, ALL_NEW = (dict.fromkeys((1, 2, 3), version) for version in (OLD_VERSION, __version__))
UNIT = "paxosnode.service"
NO_MONITORING = "--skip-tags=monitoring"
ETCDCTL = (
    "etcdctl",
    "--endpoints=" + ",".join(f"https://10.79.79.{node}:2379" for node in ALL_OLD),
    *(f"--cacert={SECRETS}/ca.crt", f"--cert={SECRETS}/operator.crt", f"--key={SECRETS}/operator.key"),
    *("--dial-timeout=60s", "--command-timeout=60s", "--write-out=json"),
)


class Deployment:
    """The steps that an operator takes, each with its checks."""

    def __init__(self, run: Run, release: Path, directory: Path) -> None:
        self.run, self.release = run, release
        self.config, self.backup = directory / "cluster.yml", directory / "old.backup"
        self.variables = {"cluster_cert_dir": str(SECRETS), "grafana_install_method": "none"}
        self.members = 3
        (directory / "certs").symlink_to(SECRETS)

    def play(self, name: str, *args: str, code: int = 0, is_old: bool = False) -> str:
        old_program = ("env", f"--chdir={self.release}/ansible", f"{self.release}/.venv/bin/ansible-playbook")
        inventory = ("-i", f"{self.release}/ansible/inventories/virtual")
        argv = (*(old_program if is_old else ["ansible-playbook"]), *inventory, f"{name}.yml", *args)
        output = self.run(*argv, "-e", json.dumps(self.variables), code=code, PAXOSLAB_MEMBERS=str(self.members))
        return " ".join(output.split())

    def run_on_node1(self, command: str) -> str:
        return self.run("./paxoslab", "ssh", "node1", f"sudo sh -ec '{command}'")

    def deploy(self, *args: str, **variables: str) -> None:
        self.variables |= variables
        self.play("deploy", *args, is_old=True)
        self.config.write_text(self.run_on_node1("cat /etc/paxosnode/cluster.yml"))

    def attempt_upgrade(self, *args: str) -> str:
        """Check that upgrade.yml fails without touching the nodes, and return its output."""
        show = f"systemctl is-active {UNIT}; systemctl cat {UNIT}; paxosctl --version"
        before = node_pids(self.run, UNIT), self.run_on_node1(show)
        output = self.play("upgrade", *args, code=2)
        assert (node_pids(self.run, UNIT), self.run_on_node1(show)) == before
        return output

    def upgrade(self, clients: OldClients) -> None:
        self.run_on_node1(f"cp /etc/systemd/system/{UNIT} /root")
        assert "none failed" in self.play("upgrade")
        clients.check(ALL_NEW, OLD_FORMAT)

    def roll_back_node1(self, clients: OldClients) -> None:
        self.run_on_node1(f"cp /root/{UNIT} /etc/systemd/system; systemctl daemon-reload; systemctl restart {UNIT}")
        clients.check(ALL_NEW | {1: OLD_VERSION}, OLD_FORMAT)

    def finalize(self, clients: OldClients) -> None:
        assert self.play("upgrade", "-e", "upgrade_finalize=yes").count("none failed") == 2
        clients.check(ALL_NEW, LATEST_FORMAT)

    def cut_power(self, clients: OldClients) -> None:
        for command in "power-cut", "boot":
            for node in ALL_NEW:
                self.run("./paxoslab", command, f"node{node}")
        clients.check(ALL_NEW, LATEST_FORMAT)

    def restore(self, count: int, format_version: int, *args: str) -> str:
        self.play("destroy", "-e", "confirm=virtual")
        settings = f"paxosnode_restore_from={self.backup} cluster_base_port=standard"
        output = self.play("restore", NO_MONITORING, "-e", settings, *args)
        with OldClients(self.release, self.config, count) as clients:
            clients.check(ALL_NEW, format_version)
        return output


@pytest.fixture
def lab(old_release: Path, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with create_lab(tmp_path_factory, f"{old_release}/ansible/paxoslab") as run:
        yield Deployment(run, old_release, tmp_path)


@contextmanager
def start_etcdctl(output: Path, *args: str) -> Iterator["subprocess.Popen[bytes]"]:
    with output.open("w") as file, subprocess.Popen([*ETCDCTL, *args], stdout=file) as process:
        try:
            yield process
        finally:
            process.kill()


def read_watched_versions(output: Path, count: int) -> list[int]:
    """Wait for the first `count` events of `etcdctl watch`, and return the key's version in each."""
    deadline = time.monotonic() + 60
    while len(versions := re.findall(r'"version":(\d+)\D', output.read_text())) < count:
        assert time.monotonic() < deadline, "the watch has stalled"
        time.sleep(0.1)
    return [int(version) for version in versions[:count]]


def test_bank_is_upgraded_under_load(lab: Deployment) -> None:
    lab.deploy()
    with OldClients(lab.release, lab.config) as clients:
        clients.check(ALL_OLD, OLD_FORMAT)
        backup_count = clients.back_up(lab.backup)
        assert "deploy_stop_all" in lab.attempt_upgrade("-e", "cluster_profile=lab")
        lab.upgrade(clients)
        old_source = ("-e", f"cluster_source={lab.release}")
        assert "none failed" in lab.play("upgrade", *old_source)
        clients.check(ALL_OLD, OLD_FORMAT)
        lab.finalize(clients)
        assert f"too new for version {OLD_VERSION}" in lab.attempt_upgrade(*old_source)
        lab.cut_power(clients)
    before = node_pids(lab.run, UNIT)
    lab.play("deploy")  # This upgrades the monitoring.
    assert node_pids(lab.run, UNIT) == before
    lab.restore(backup_count, OLD_FORMAT)


@pytest.mark.requires("etcdctl")
def test_etcd_is_upgraded_under_load(lab: Deployment, tmp_path: Path) -> None:
    def etcdctl(*args: str) -> dict:
        return json.loads(lab.run(*ETCDCTL, *args))

    def check_old_delete_limit() -> None:
        result = subprocess.run([*ETCDCTL, "del", "--prefix", "bulk/"], capture_output=True, text=True, check=False)
        assert TOO_MANY_DELETED.message in result.stderr

    lab.deploy(NO_MONITORING, cluster_application="etcd")
    puts = tuple(Put(b"bulk/%d" % number) for number in range(DELETED_KEYS_MAX + 1))
    with connect(lab.config, "etcd", timeout=60) as client:
        for start in range(0, len(puts), 100):
            client.execute(Txn(success=puts[start : start + 100]))
    lease, events = etcdctl("lease", "grant", "60")["ID"], tmp_path / "events.jsonl"
    etcdctl("put", "leased", "value", f"--lease={lease:x}")

    with (
        start_etcdctl(tmp_path / "renewals.jsonl", "lease", "keep-alive", f"{lease:x}") as renewer,
        start_etcdctl(events, "watch", "--rev=1", KEY),
        OldClients(lab.release, lab.config) as clients,
    ):
        clients.check(ALL_OLD, OLD_FORMAT)
        backup_count = clients.back_up(lab.backup)
        check_old_delete_limit()  # The new version replays this entry, and must not delete the keys either.
        lab.upgrade(clients)
        check_old_delete_limit()
        lab.roll_back_node1(clients)
        lab.finalize(clients)
        assert etcdctl("del", "--prefix", "bulk/")["deleted"] == len(puts)

        assert renewer.poll() is None
        assert etcdctl("get", "leased")["kvs"][0]["lease"] == lease
        assert read_watched_versions(events, clients.count) == list(range(1, clients.count + 1))
        lab.cut_power(clients)
    keep_format = "paxosnode_restore_keep_format=yes"
    assert keep_format in lab.restore(backup_count, LATEST_FORMAT)
    assert etcdctl("get", "--prefix", "--limit=1", "bulk/")["count"] == len(puts)
    old_recovery_revision = time.time_ns() // 1000  # The revision after a recovery by the previous release.
    lab.restore(backup_count, OLD_FORMAT, "-e", keep_format)
    assert etcdctl("get", "leased")["header"]["revision"] > old_recovery_revision


def test_application_with_batches_is_refused_until_it_is_adapted(lab: Deployment, tmp_path: Path) -> None:
    source, plain = tmp_path / "counter.py", (lab.release / "examples/counter.py").read_text()
    with_batches = plain + "    class op_batch_type(Message):\n        compact_result_type = int\n"
    source.write_text(f"from paxos_twisted.api import PackedOps\n{with_batches}")
    lab.members, limit = 1, "--limit=node1"
    lab.deploy(NO_MONITORING, limit, cluster_application="counter", cluster_application_source=str(source))
    add = "paxosclient counter add visits 10"
    assert "value=10" in lab.run_on_node1(add)

    assert re.search("cannot import name .*PackedOps.* Adapt counter to this release", lab.attempt_upgrade(limit))
    source.write_text(plain)
    assert "counter sets op_batch_type" in lab.attempt_upgrade(limit)
    lab.run_on_node1("paxosctl verify; paxosctl snapshot all")
    lab.variables["confirm_no_batches"] = "yes"
    declaration = re.search(r"harmless_edits = {.*?}", lab.attempt_upgrade(limit))[0]
    source.write_text(f"{plain}    {declaration}\n")
    lab.play("upgrade", limit, "-e", "cluster_test_load_enabled=false")
    assert "value=20" in lab.run_on_node1(add)
