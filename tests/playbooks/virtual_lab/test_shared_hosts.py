"""Several clusters on the same three hosts: those of two users without sudo, and then two with root.

Ann's services run under her systemd instance. Her home directory is shared between the hosts, and she names the
monitoring programs. Bob's services are daemons, and his monitoring programs come from archives.
"""

import hashlib
import json
import os
import re
import shlex
import subprocess
import tarfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from virtual.plan import SHARED_MOUNT, Lab

from paxos_twisted.config.config import load
from paxos_twisted_client import connect
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS
from tests.playbooks.virtual_lab.helpers import ANSIBLE, SUBNET, Run, Versions, parse_recap

pytestmark = pytest.mark.stage("lab-shared")

LAB = Lab.from_subnet(SUBNET, nodes=5)
NODES = ("node1", "node2", "node3")
PROGRAMS = f"{SHARED_MOUNT}/programs/usr/bin"
LOCAL_ROOT = "/srv/local"
"""A public directory on each host's own disk."""
STANDALONE_BINARIES = {
    "prometheus_binary": f"{PROGRAMS}/prometheus",
    "node_exporter_binary": f"{PROGRAMS}/prometheus-node-exporter",
    "grafana_install_method": "none",
}

ADD_USERS = f"""
apt-get -qq update && apt-get -qq install --no-install-recommends libpam-systemd cron
useradd --uid 2001 --home-dir {SHARED_MOUNT}/ann --shell /bin/bash ann
useradd --uid 2002 --create-home --shell /bin/bash bob
for user in ann bob; do
    home=$(getent passwd $user | cut -d: -f6)
    mkdir -p $home/.ssh && cp ~lab/.ssh/authorized_keys $home/.ssh && chown -R $user: $home && chmod 755 $home
done
loginctl enable-linger ann
mkdir -p -m 1777 {LOCAL_ROOT}
"""

UNPACK_PROGRAMS = f"""
cd /tmp && apt-get -qq download prometheus prometheus-node-exporter
for package in prometheus*.deb; do dpkg --extract $package {SHARED_MOUNT}/programs; done
"""


@dataclass
class Group:
    """A group of students with its own inventory and SSH connections. Every group calls its cluster "lab"."""

    run: Run
    user: str
    directory: Path

    @classmethod
    def create(cls, run: Run, user: str, directory: Path, hosts: tuple[str, ...] = NODES, **variables: Any) -> Group:
        """Write the group's inventory. The first host also runs the monitoring."""
        common = json.loads(run("inventories/virtual/hosts.py"))["all"]["vars"]
        common |= {"ansible_user": user, "ansible_become": user == "lab", "cluster_test_load_enabled": True}
        nodes = {name: {"ansible_host": LAB.machine(name).address, "paxosnode_id": int(name[-1])} for name in hosts}
        groups = {
            "paxosnodes": {"hosts": nodes},
            "clients": {"hosts": nodes},
            "monitoring": {"hosts": {hosts[0]: None}},
        }
        variables = common | {"cluster_cert_dir": str(directory / "secrets"), "backup_fetch_dir": ""} | variables
        (directory / "hosts.json").write_text(json.dumps({"all": {"vars": variables, "children": groups}}))
        return cls(run, user, directory)

    @property
    def config(self) -> Path:
        """The client configuration that deploy.yml writes on the controller."""
        return self.directory / "secrets/client/cluster.yml"

    def play(self, name: str, *args: str, code: int = 0) -> str:
        """Run a playbook, log out, and return the output."""
        command = ("ansible-playbook", "-i", str(self.directory / "hosts.json"), f"{name}.yml", *args)
        sockets = self.directory / "ssh"
        try:
            return self.run(*command, code=code, ANSIBLE_SSH_CONTROL_PATH_DIR=str(sockets))
        finally:
            for path in sockets.glob("*"):
                subprocess.run(["ssh", "-S", path, "-O", "exit", "host"], capture_output=True, check=False)

    def run_failover_test(self, scenarios: str) -> dict[str, Any]:
        """Run failover_test.yml, and return its results by scenario."""
        self.play("failover_test", "-e", f"crash_test_scenarios={scenarios} crash_test_report_dir={self.directory}/out")
        report = json.loads((self.directory / "out/report.json").read_text())
        return {scenario["name"]: scenario for scenario in report["scenarios"]}

    @contextmanager
    def undisturbed(self, pattern: str) -> Iterator[None]:
        """Run a benchmark and checked deposits meanwhile. No node whose command line matches may restart."""
        before, stop = find_nodes(self.run, pattern), threading.Event()
        assert [len(pids) for pids in before] == [1, 1, 1]

        def deposit_until_stopped() -> None:
            with connect(self.config, "bank") as bank:
                balance = bank.balance(8008)
                while not stop.wait(0.1):
                    balance += 1
                    assert bank.deposit(8008, 1) == balance

        def benchmark_until_stopped() -> None:
            # With the lab profile's window of one command, a fixed `--rate` would overload a cluster on a busy host.
            while not stop.wait(5):
                self.run("bankclient", "--bench", "-n", "200", PAXOS_CONFIG=str(self.config))

        with ThreadPoolExecutor() as threads:
            loads = [threads.submit(job) for job in (deposit_until_stopped, benchmark_until_stopped)]
            try:
                yield
            finally:
                stop.set()
            for future in loads:
                future.result()
        assert find_nodes(self.run, pattern) == before


def run_as_root(run: Run, host: str, script: str) -> str:
    return run("./paxoslab", "ssh", host, f"sudo sh -ec {shlex.quote(script)}")


def find_nodes(run: Run, pattern: str) -> list[list[str]]:
    """Return the IDs of the node processes on each host whose command line matches."""
    return [run_as_root(run, host, f"pgrep -f '{pattern}.*--node-i[d]' || true").split() for host in NODES]


def make_archive(name: str, program: Path, member: str, directory: Path) -> dict[str, str]:
    """Pack a program as its project does, and return the role variables for the archive."""
    path = directory / f"{name}.tar.gz"
    with tarfile.open(path, "w:gz", compresslevel=1) as archive, program.open("rb") as file:
        entry = archive.gettarinfo(program, f"{name}-1.0/{member}")
        entry.mode = 0o755
        archive.addfile(entry, file)
    return {f"{name}_archive": str(path), f"{name}_checksum": f"sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}"}


@pytest.fixture(scope="module")
def shared_hosts(run: Run) -> None:
    """Create the accounts, and unpack Debian's monitoring programs without installing them."""
    for host in NODES:
        run_as_root(run, host, ADD_USERS)
    run_as_root(run, "node1", UNPACK_PROGRAMS)


@pytest.fixture(scope="module")
def ann(run: Run, shared_hosts: None, tmp_path_factory: pytest.TempPathFactory) -> Group:
    group = Group.create(
        run, "ann", tmp_path_factory.mktemp("ann"), cluster_data_root=LOCAL_ROOT, **STANDALONE_BINARIES
    )
    assert "(systemctl --user)" in group.play("deploy")
    return group


@pytest.fixture(scope="module")
def bob(run: Run, shared_hosts: None, tmp_path_factory: pytest.TempPathFactory) -> Group:
    directory, programs = tmp_path_factory.mktemp("bob"), LAB.shared_dir / "programs/usr/bin"
    group = Group.create(
        run,
        "bob",
        directory,
        cluster_profile="lab",
        **make_archive("prometheus", programs / "prometheus", "prometheus", directory),
        **make_archive("node_exporter", programs / "prometheus-node-exporter", "node_exporter", directory),
        **make_archive("grafana", Path(__file__).parents[1] / "fake_grafana.py", "bin/grafana", directory),
    )
    assert "twistd daemons" in group.play("deploy")
    return group


@pytest.mark.usefixtures("shared_hosts")
def test_missing_sudo_and_wrong_checksum_are_reported(run: Run, tmp_path: Path) -> None:
    archive = make_archive("node_exporter", Path(__file__), "node_exporter", tmp_path)
    group = Group.create(run, "bob", tmp_path, **archive)
    output = group.play("deploy", "-e", "ansible_become=true", code=2)
    assert "set ansible_become: false to deploy without root" in " ".join(output.split())
    output = " ".join(group.play("deploy", "-e", f"node_exporter_checksum=sha256:{'0' * 64}", code=2).split())
    assert "did not match" in output and "--skip-tags monitoring" in output
    assert run_as_root(run, "node1", "find ~bob -name '*paxos*'") == ""


def test_port_conflict_is_reported_before_any_change(run: Run, ann: Group, tmp_path: Path) -> None:
    port = load(ann.config).nodes[0].address.port
    output = Group.create(run, "bob", tmp_path, cluster_base_port=port - 1).play("deploy", code=2)
    assert f"node1: port {port} is in use by another user's process" in " ".join(output.split())
    assert not any(row["changed"] for row in parse_recap(output).values())


def test_services_outlive_the_login_sessions(run: Run, ann: Group, bob: Group) -> None:
    for host in NODES:
        for user, state in (("ann", "lingering"), ("bob", "closing")):  # Neither has an open session.
            wait = f"until loginctl show-user {user} | grep -qx State={state}; do sleep 0.2; done"
            run_as_root(run, host, f"timeout 300 sh -c '{wait}'")
    for group in (ann, bob):
        run("paxosctl", "status", "--wait", "30s", PAXOS_CONFIG=str(group.config))


@pytest.mark.usefixtures("ann", "bob")
@pytest.mark.parametrize(("owner", "reader"), [("ann", "bob"), ("bob", "ann")])
def test_users_cannot_read_each_others_keys_or_data(run: Run, owner: str, reader: str) -> None:
    find = (
        f"find {SHARED_MOUNT} {LOCAL_ROOT} /home /tmp /var/tmp /run -user {owner} -type f -path '*paxos*' "
        "-not -path '*/systemd/*'"
    )
    paths = run_as_root(run, "node1", find).splitlines()
    assert {"node.db", "node-1.key", "operator.key", "prometheus.key"} <= {Path(path).name for path in paths}
    print_readable = shlex.quote('while read -r path; do test ! -r "$path" || echo "$path"; done')
    readable = {
        user: run_as_root(run, "node1", f"{find} | runuser -u {user} -- sh -c {print_readable}")
        for user in (owner, reader)
    }
    assert "node.db" in readable[owner]
    assert readable[reader] == ""


@pytest.mark.usefixtures("ann")
def test_service_refuses_a_directory_that_another_user_has_recreated(run: Run) -> None:
    directory = f"{LOCAL_ROOT}/paxos-monitoring-ann-lab-node1"
    systemctl = "runuser -u ann -- env XDG_RUNTIME_DIR=/run/user/2001 systemctl --user"
    restart = f"{systemctl} restart paxos-node-exporter@lab:node1"
    run_as_root(run, "node1", f"mv {directory} {directory}.old; runuser -u bob mkdir {directory}")
    try:
        run_as_root(run, "node1", f"! {restart}")
    finally:
        run_as_root(run, "node1", f"mv -T {directory}.old {directory}; {restart}")


def test_clusters_reject_each_others_clients(run: Run, ann: Group, bob: Group) -> None:
    identity = str(bob.directory / "secrets/operator.crt")
    with pytest.raises(AssertionError, match="certificate"):
        run("bankclient", "--identity", identity, "--timeout", "3s", "balance", "1", PAXOS_CONFIG=str(ann.config))


def test_renamed_host_resumes_its_node_and_its_backups(run: Run, ann: Group) -> None:
    """After a reboot under another name, systemd starts none of the units that name the old one."""
    units = "paxosnode@lab:node2.service paxos-backup@lab:node2.timer"
    systemctl = "runuser -u ann -- env XDG_RUNTIME_DIR=/run/user/2001 systemctl --user"
    ann.play("backup")
    original = run_as_root(run, "node2", "hostname").strip()
    for name in ("renamed", original):
        run_as_root(run, "node2", f"hostname {name}; {systemctl} stop {units}")
        ann.play("deploy", "--tags", "nodes")
        assert run_as_root(run, "node2", f"{systemctl} is-active {units}").split() == ["active", "active"]
    assert sorted(path.name for path in (LAB.shared_dir / "ann/.local/state/paxos-twisted/lab").iterdir()) == [*NODES]


def test_one_group_fails_over_maintains_and_destroys_while_the_other_works(run: Run, ann: Group, bob: Group) -> None:
    with bob.undisturbed("/home/bob/"):
        results = ann.run_failover_test("all")
        skipped = {name for name in SCENARIOS if results[name]["verdict"] == "skipped"}
        assert skipped == {"limited-bandwidth", "disk-full", "power-loss", "leaders-killed-in-a-row"}
        assert all("requires root" in str(results[name]) for name in ("limited-bandwidth", "disk-full", "power-loss"))
        assert "none failed" in ann.play("upgrade", "-e", "cluster_alpha=4096")
        assert "the second cluster has the same state" in " ".join(ann.play("backup").split())
        ann.play("destroy", "-e", "confirm=lab")
    assert_nothing_is_left(run, "ann")


def test_cluster_serves_with_one_host_off_and_another_rebooted(run: Run, bob: Group) -> None:
    def find_node(host: str) -> str:
        return run_as_root(run, host, "pgrep -u bob -f -- '--node-i[d]'")

    def deposit() -> None:
        run("bankclient", "--timeout", "120s", "deposit", "5005", "1", PAXOS_CONFIG=str(bob.config))

    for verb, host in (("power-cut", "node3"), ("power-cut", "node2"), ("boot", "node2")):
        run("./paxoslab", verb, host)
    try:
        deposit()
        run_as_root(run, "node2", f"kill -KILL {find_node('node2')}")
        deposit()

        run_as_root(run, "node2", "runuser -l bob -c '.local/state/paxos-twisted/lab/node2/daemonctl stop'")
        output = bob.play("deploy", "--limit", "node1", "-e", "paxosnode_ready_timeout=1", code=2)
        assert "no quorum: connected to 0 of 2 peers" in output
        before = find_node("node1")
        output = bob.play("deploy", "-e", "paxosnode_log_level=debug")
        assert re.search(r"Left out: +node3 cannot be reached.*\s+Deferred: +node1", output)
        assert find_node("node1") == before
        deposit()
        assert "node3 cannot be reached" in bob.play("deploy", "-e", "deploy_stop_all=yes", code=2)
    finally:
        run("./paxoslab", "boot", "node3")

    run("paxosctl", "status", "--wait", "120s", PAXOS_CONFIG=str(bob.config))
    pids = [find_node(host) for host in NODES]
    assert "node3 is not selected" in bob.play("deploy", "--limit", "node1,node2")
    assert [host for host, pid in zip(NODES, pids, strict=True) if find_node(host) != pid] == ["node2"]


def test_interrupted_restore_of_a_fetched_backup_resumes(run: Run, bob: Group, tmp_path: Path) -> None:
    run("bankclient", "deposit", "4004", "44", PAXOS_CONFIG=str(bob.config))
    bob.play("backup", "-e", f"backup_fetch_dir={tmp_path}")
    (backup,) = tmp_path.glob("*.backup")
    directories = {host: f"~bob/.local/state/paxos-twisted/lab/{host}" for host in NODES}
    for host, base in directories.items():
        run_as_root(run, host, f"runuser -u bob {base}/daemonctl stop paxosnode && rm -r {base}/state/data")
    assert "paxos.twisted.restore" in bob.play("deploy", code=2)
    restore = ("restore", "--tags", "nodes", "-e", f"paxosnode_restore_from={os.path.relpath(backup, ANSIBLE)}")
    run_as_root(run, "node3", f"touch {directories['node3']}/state/data")  # The restore fails on this host.
    bob.play(*restore, "-e", "confirm=lab", code=2)
    run_as_root(run, "node3", f"rm {directories['node3']}/state/data")
    assert "a restore was interrupted" in bob.play("deploy", code=2)
    bob.play(*restore, "-e", "confirm=lab")
    assert "balance 44" in run("bankclient", "balance", "4004", PAXOS_CONFIG=str(bob.config))
    assert "-e confirm=lab" in bob.play(*restore, code=2)


def test_quorum_is_recovered_and_nodes_are_replaced_without_root(run: Run, bob: Group) -> None:
    def run_on(host: str, script: str) -> None:
        script = f"cd ~/.local/state/paxos-twisted/lab/{host} && ./daemonctl stop paxosnode && {script}"
        run_as_root(run, host, f"runuser -l bob -c {shlex.quote(script)}")

    run("bankclient", "deposit", "6006", "66", PAXOS_CONFIG=str(bob.config))
    run("paxosctl", "verify", PAXOS_CONFIG=str(bob.config))
    for host in ("node1", "node2"):
        run_on(host, "rm -r state/data")
    recover = "releases/current/bin/paxosctl --config node/cluster.yml force-new-cluster 3 --yes"
    run_on("node3", f"{recover} && ./daemonctl start paxosnode")
    bob.play("scale", "-e", json.dumps({"paxosnode_init_hosts": NODES[:2], "cluster_test_load_enabled": False}))
    assert "none failed" in bob.play("replace", "-e", "replace_node=node3")
    assert "3 members" in run("paxosctl", "member", "list", PAXOS_CONFIG=str(bob.config))
    assert "balance 66" in run("bankclient", "balance", "6006", PAXOS_CONFIG=str(bob.config))


def test_daemons_are_maintained_and_removed(run: Run, bob: Group, versions: Versions, tmp_path: Path) -> None:
    bob.run_failover_test("leader-killed,leader-paused,all-killed")
    assert "none failed" in bob.play("upgrade", *versions["next"])
    assert "the second cluster has the same state" in " ".join(bob.play("backup").split())
    assert "@daily" in run_as_root(run, "node1", "crontab -u bob -l")
    assert "node2: service active" in bob.play("status")
    bob.play("collect", "-e", f"collect_to={tmp_path}/collected")
    with tarfile.open(tmp_path / "collected.tar.gz") as archive:
        readme, log = (archive.extractfile(f"collected/{name}").read().decode() for name in ("README.txt", "nodes.log"))
    assert readme.partition("Missing or incomplete:")[2].split() == ["nothing"]
    assert set(re.findall(r"(?m)^\S+Z (\S+) ", log)) == set(NODES)
    bob.play("destroy", "-e", "confirm=lab")
    assert_nothing_is_left(run, "bob")
    assert "paxos" not in run_as_root(run, "node1", "crontab -u bob -l || true")


def assert_nothing_is_left(run: Run, user: str) -> None:
    """Check that the user has no process or file of a cluster, except backups and systemd's time stamps."""
    files = (
        f"find ~{user} /srv /var/tmp -user {user} -not -type d -path '*paxos*' -not -path '*-backups/*' "
        "-not -name 'stamp-*'"
    )
    for host in NODES:
        assert run_as_root(run, host, f"{files}; pgrep -a -u {user} -f 'paxo[s]|prometheu[s]' || true") == ""


@pytest.mark.usefixtures("shared_hosts")
def test_clusters_with_root_do_not_affect_each_other(run: Run, tmp_path_factory: pytest.TempPathFactory) -> None:
    """The first cluster gets the hosts' monitoring packages and commands, and the second runs its own servers."""
    power = {"crash_test_power_off_command": ["false"], "crash_test_power_on_command": ["false"]}
    first, second = (
        Group.create(run, "lab", tmp_path_factory.mktemp(name), cluster_name=name, **STANDALONE_BINARIES, **power)
        for name in ("first", "second")
    )
    assert ":9090" in first.play("deploy")
    services = "systemctl show --property=MainPID prometheus prometheus-node-exporter"
    before = run_as_root(run, "node1", services)
    with first.undisturbed("/etc/paxosnode-first/"):
        assert ":9090" not in second.play("deploy")
        results = second.run_failover_test("all-killed,leader-partitioned,power-loss")
        assert "would also affect another cluster" in str(results["power-loss"])
        second.play("destroy", "-e", "confirm=second")
    assert run_as_root(run, "node1", services) == before
    assert "first" in run_as_root(run, "node1", "paxosctl status --wait 30s")
    assert run_as_root(run, "node1", "find /etc /opt /var/lib /run -maxdepth 4 -name '*paxos*second*'") == ""
