"""A cluster that the real 0.4.0 deployed is refused, and then migrated as docs/operations.md describes."""

import json
import re
import shutil
from functools import partial
from pathlib import Path

import pytest

from paxos_twisted_client import connect
from tests.playbooks.virtual_lab.helpers import SECRETS, Run, parse_recap, playbook

pytestmark = [pytest.mark.stage("lab-upgrade"), pytest.mark.usefixtures("old_cluster")]

CONFIG = SECRETS / "client/cluster.yml"


def run_old(run: Run, release: Path, name: str, *args: str) -> str:
    """Run a playbook of the old checkout, and return its output."""
    program = "env", f"--chdir={release}/ansible", f"{release}/.venv/bin/ansible-playbook"
    settings = f"cluster_cert_dir={SECRETS} grafana_install_method=none"
    return run(*program, "-i", "inventories/virtual", f"{name}.yml", "-e", settings, *args)


@pytest.fixture(scope="module")
def old_cluster(run: Run, old_release: Path) -> None:
    run_old(run, old_release, "deploy")


def assert_refused(run: Run, command: str, hosts: tuple[str, ...] = ("node1", "monitor")) -> None:
    """Check that a playbook prints the steps, and changes no installed file or service on `hosts`."""
    describe = (
        "sudo find /etc /opt /usr/local -path /etc/prometheus/targets -prune -o -printf '%p %C@\\n';"
        "systemctl show --property=MainPID paxosnode@virtual prometheus"
    )
    before = [run("./paxoslab", "ssh", host, describe) for host in hosts]
    output = run(*playbook(*command.split()), code=2)
    assert "With the old checkout, run destroy.yml" in output
    assert not any(row["changed"] for row in parse_recap(output).values())
    assert [run("./paxoslab", "ssh", host, describe) for host in hosts] == before


@pytest.mark.parametrize(
    "command",
    [
        *("deploy", "upgrade", "scale", "renew", "rolling_restart", "backup", "verify_backup", "failover_test"),
        "deploy --limit monitor --tags monitoring",
        "destroy -e confirm=virtual",
        "replace -e replace_node=node1",
        "restore -e paxosnode_restore_from=restore.yml",
    ],
)
def test_running_cluster_is_refused(run: Run, command: str) -> None:
    assert_refused(run, command)


def test_stopped_node_with_the_oldest_paths_is_refused_while_a_host_is_down(run: Run) -> None:
    """Version 0.4.0 kept the paths of clusters that it had upgraded, which lack the cluster's name."""
    moves = {"/etc/paxosnode-virtual": "/etc/paxosnode", "/etc/paxos-twisted-virtual": "/etc/away"}
    run("./paxoslab", "power-cut", "node1")
    run("./paxoslab", "ssh", "node2", "sudo systemctl stop paxosnode@virtual")
    for path, moved in moves.items():
        run("./paxoslab", "ssh", "node2", f"sudo mv {path} {moved}")
    try:
        assert_refused(run, "deploy --limit node1,node2", hosts=("node2",))
    finally:
        for path, moved in moves.items():
            run("./paxoslab", "ssh", "node2", f"sudo mv {moved} {path}")
        run("./paxoslab", "boot", "node1")
        run("./paxoslab", "ssh", "node2", "sudo systemctl start paxosnode@virtual")


def migrate(run: Run, release: Path, directory: Path, application: str) -> Path:
    """Follow the documented steps, and return the client configuration from before the migration."""
    backup, certificates = str(directory / "final.backup"), directory / "saved-certs"
    settings = "-e", f"cluster_application={application}"
    assert "Migrate from 0.4.0" in run(*playbook("check_hosts", *settings), code=2)
    run(f"{release}/.venv/bin/paxosctl", "backup", backup, PAXOS_CONFIG=str(CONFIG))
    run("paxosctl", "config", "generate", "--application", application, "--out", f"{directory}/trial.yml")
    run("paxosctl", "--config", f"{directory}/trial.yml", "restore", backup, "all")
    shutil.copytree(SECRETS, certificates, symlinks=True)
    run_old(run, release, "destroy", *settings, "-e", "confirm=virtual")
    for node in "node1", "node2", "node3":
        run("./paxoslab", "ssh", node, "sudo chown root: /var/lib/paxosnode-virtual")
    shutil.copytree(certificates, SECRETS, symlinks=True)
    assert "all nodes agree" in run(*playbook("restore", *settings, "-e", f"paxosnode_restore_from={backup}"))
    return certificates / "client/cluster.yml"


def test_bank_is_migrated(run: Run, old_release: Path, tmp_path: Path) -> None:
    for program, *args in ("paxosctl", "status", "--wait=2m"), ("bankclient", "--timeout=60s", "deposit", "7", "100"):
        run(f"{old_release}/.venv/bin/{program}", *args, PAXOS_CONFIG=str(CONFIG))
    with connect(migrate(run, old_release, tmp_path, "bank"), "bank", timeout=60) as bank:
        assert bank.deposit(7, 1) == 101
    run(*playbook("check_hosts"))


@pytest.mark.requires("etcdctl")
def test_etcd_application_is_migrated(run: Run, old_release: Path, tmp_path: Path) -> None:
    settings = "-e", "cluster_application=etcd"
    run(*playbook("destroy", "-e", "confirm=virtual"))
    output = run_old(run, old_release, "deploy", *settings, "--skip-tags", "monitoring")
    variables = dict(re.findall(r"export (ETCDCTL_\w+)=(\S+)", output), ETCDCTL_COMMAND_TIMEOUT="60s")
    etcdctl = partial(run, "etcdctl", **variables)
    lease = etcdctl("lease", "grant", "3600").split()[1]
    etcdctl("put", "leased", "yes", f"--lease={lease}")
    old_revision = json.loads(etcdctl("put", "greeting", "hello", "--write-out=json"))["header"]["revision"]
    with connect(migrate(run, old_release, tmp_path, "etcd"), "etcd", timeout=60) as store:
        assert dict(store.items("")) == {"greeting": b"hello", "leased": b"yes"}
        with store.lock("migrated", ttl=60) as lock:
            assert lock.token > old_revision
    assert etcdctl("get", "greeting") == "greeting\nhello\n"
    assert "the second cluster has the same state" in " ".join(run(*playbook("backup", *settings)).split())
