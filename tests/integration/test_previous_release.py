"""Upgrade and roll back local nodes of the previous release, while the clients of both releases write.

If both releases have the same format, finalizing changes nothing. Some tests therefore replace all nodes of a
cluster in format 8 at once, and finalize that.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest
import yaml

from paxos_twisted.common.types import NodeId
from paxos_twisted.security.tls_contexts import load_credentials
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import RELAXED_CONFIG
from tests.releases import CountingLoad, Release

pytestmark = [pytest.mark.integration, pytest.mark.stage("lab-upgrade")]

WRITE_INTERVAL_S = 0.01
"""This is short, so that writes are in flight when a node stops."""

FREQUENT_SNAPSHOTS = "snapshot_interval_slots: 100\n"
"""With this setting, a node restarts from a snapshot of the other release. Without it, it replays the whole log."""

CLUSTERS = {
    "multipaxos": {"engine": "multipaxos", "application": "etcd", "extra_config": FREQUENT_SNAPSHOTS},
    "monarchical": {"engine": "multipaxos", "application": "bank", "profile": "lab"},
    "epaxos": {"engine": "epaxos", "application": "kv", "extra_config": FREQUENT_SNAPSHOTS},
    "primary-backup": {"engine": "primary-backup", "application": "auction", "extra_config": FREQUENT_SNAPSHOTS},
    "custom": {
        "engine": "multipaxos",
        "application": str(Path(__file__).parents[1] / "format_sensitive_application.py"),
        "extra_config": FREQUENT_SNAPSHOTS,
    },
    "no-partitions": {
        "engine": "primary-backup",
        "application": "chat",
        "extra_config": "primary_backup: {mode: no-partitions}\n",
    },
}
"""The options of `LocalCluster.create` for every engine and mode. Each has another application, to cover those too."""

RATES_VERSION_2 = """
class RatesV2(Rates):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.rates = self.get_rates()
"""


def create_cluster(release: Release, directory: Path, options: dict[str, str]) -> LocalCluster:
    options = options | {"extra_config": RELAXED_CONFIG + options.get("extra_config", "")}
    program = f"""
from paxos_twisted.apps.registry import find_application
from paxos_twisted_lab.local.cluster import LocalCluster
options = {options!r}
options["application"] = find_application(options.get("application", "bank")).name
LocalCluster.create({str(directory)!r}, **options)
"""
    release.run("python", "-c", program)
    return LocalCluster(directory)


def start_nodes(cluster: LocalCluster, release: Release, *nodes: NodeId) -> None:
    """Start nodes (all by default) with the release's code, and wait until the whole cluster is ready."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "executable", str(release.python))
        patch.chdir(release.root)  # `python -m` can prefer the packages in the working directory.
        cluster.start(*nodes)
    cluster.wait_ready()


class MixedCluster:
    """A loaded cluster of three old nodes, whose releases can be changed one node at a time.

    Attributes:
        releases: The release that each node runs.
    """

    def __init__(self, cluster: LocalCluster, load: CountingLoad, old_release: Release, case: str) -> None:
        self.releases = dict.fromkeys(cluster.members, old_release)
        self._cluster = cluster
        self._load = load
        self._format = old_release.format
        self._case = case

    def find_leader(self) -> NodeId:
        """Return the leader. EPaxos has none, so its last node goes through the leader's steps."""
        cluster = self._cluster
        last = max(cluster.members)
        if self._case == "epaxos":
            return last
        if self._case == "monarchical":  # Another node leads only until the last one has taken over again.
            cluster.wait_until(lambda: cluster.leader() == last, 60, f"node {last} does not lead")
        return cluster.leader()

    def replace(self, node: NodeId, release: Release, stop: Callable[[NodeId], object]) -> None:
        """Stop a node, check that the other two serve without it, and start it with the given release."""
        previous_release = self.releases[node]
        print(f"node {node}: {stop.__name__} {previous_release.version}, start {release.version}")
        assert self._cluster.alive() == sorted(self.releases), "a node has exited"
        stop(node)
        self._load.check()
        start_nodes(self._cluster, release, node)
        self.releases[node] = release
        with self._load.paused():
            # The tools of one release must be able to query the nodes of the other.
            previous_release.verify(self._cluster.config_path, self.releases, self._format)
        assert self._cluster.take_failures() == []

    def replace_followers(self, *releases: Release) -> None:
        """Give the followers these releases, in the order of their IDs. This must not depose the leader."""
        leader = self.find_leader()
        followers = [node for node in sorted(self.releases) if node != leader]
        for node, release in zip(followers, releases, strict=True):
            if self.releases[node] is not release:
                self.replace(node, release, self._cluster.stop)
                assert self.find_leader() == leader


@pytest.mark.parametrize("case", CLUSTERS)
def test_rolling_upgrade_under_load(old_release: Release, new_release: Release, tmp_path: Path, case: str) -> None:
    with create_cluster(old_release, tmp_path, CLUSTERS[case]) as cluster:
        finalize = ("paxosctl", "--config", cluster.config_path, "upgrade", "finalize")
        start_nodes(cluster, old_release)
        with CountingLoad(cluster.config_path, [old_release, new_release], WRITE_INTERVAL_S) as load:
            load.check()
            mixed = MixedCluster(cluster, load, old_release, case)

            # Upgrade as documented, and roll back in the same way. While the second follower is down, the leader's
            # only quorum includes a node of the other release. The leader then hands over to such a node.
            for release in new_release, old_release:
                mixed.replace_followers(release, release)
                if release is new_release:
                    # While an old node remains, this may not change the format, as the next step verifies.
                    result = run(*finalize)
                    has_new_format = new_release.format > old_release.format
                    assert ("does not support the new format" if has_new_format else "nothing to do") in result.stderr
                mixed.replace(mixed.find_leader(), release, cluster.stop)

            # Crash the leader, so that an old and a new node must agree on its successor. The election can
            # favor a node for its ID, so try both orders.
            for followers in (new_release, old_release), (old_release, new_release):
                mixed.replace_followers(*followers)
                mixed.replace(mixed.find_leader(), new_release, cluster.kill)

            for node in cluster.members:
                if mixed.releases[node] is old_release:
                    mixed.replace(node, new_release, cluster.stop)
            result = run(*finalize)
            assert result.returncode == 0, result.stderr
            load.check()

            # The data that both releases wrote survives a crash of all nodes.
            cluster.kill_all()
            start_nodes(cluster, new_release)
            with load.paused():
                new_release.verify(cluster.config_path, mixed.releases, new_release.format)
        assert cluster.take_failures() == []


def put_through_etcd_port(cluster: LocalCluster, node: NodeId) -> None:
    address = cluster.config.node(node).etcd
    tls = load_credentials(cluster.directory / "certs/operator.crt").client_context
    with closing(HTTPSConnection(address.host, address.port, timeout=60, context=tls)) as connection:
        connection.request("POST", "/v3/kv/put", b'{"key": "YQ=="}')
        assert connection.getresponse().status == 200


def test_locks_and_watches_of_both_releases_outlast_every_step(
    old_release: Release, new_release: Release, tmp_path: Path
) -> None:
    with create_cluster(old_release, tmp_path, CLUSTERS["multipaxos"]) as cluster, ExitStack() as stack:
        start_nodes(cluster, old_release)
        holders = []
        for release, locks in (old_release, ["old", "new"]), (new_release, ["new", "old"]):
            argv = [release.python, "-I", Path(__file__).parents[1] / "locking_client.py", cluster.config_path, *locks]
            holder = stack.enter_context(
                subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
            )
            stack.callback(holder.kill)
            assert holder.stdout.readline() == b"ok\n", "see the captured standard error"
            holders.append(holder)

        def check() -> None:
            for holder in holders:
                holder.stdin.write(b"\n")
                assert holder.stdout.readline() == b"ok\n", "see the captured standard error"
            for node in cluster.members:
                put_through_etcd_port(cluster, node)

        for release in new_release, old_release, new_release:
            for node in cluster.members:
                cluster.stop(node)
                start_nodes(cluster, release, node)
                check()
        check_output("paxosctl", "--config", cluster.config_path, "upgrade", "finalize")
        check()


def test_each_release_installs_the_snapshots_of_the_other(
    old_release: Release, new_release: Release, tmp_path: Path
) -> None:
    with create_cluster(old_release, tmp_path, {"engine": "multipaxos", "application": "kv"}) as cluster:
        start_nodes(cluster, old_release)
        receiver, *senders = cluster.members
        for sending, receiving in (old_release, new_release), (new_release, old_release):
            for node in senders:
                cluster.stop(node)
                start_nodes(cluster, sending, node)
            cluster.stop(receiver)
            with connect(cluster.config_path, timeout=60) as client:
                for key in range(200):  # Compaction retains 8 MiB of the log.
                    client.put(str(key), os.urandom(60_000))
            for node in senders:
                take_snapshot(cluster, node)
            start_nodes(cluster, receiving, receiver)
            releases = dict.fromkeys(senders, sending) | {receiver: receiving}
            new_release.verify(cluster.config_path, releases, old_release.format)
            assert re.search(r'messages_received_total.*type="SnapshotData".* [1-9]', cluster.apis[receiver].metrics())


@pytest.mark.parametrize("case", ["multipaxos", "epaxos", "primary-backup", "custom"])
def test_cluster_in_format_8_opens_and_is_finalized(
    format_8_release: Release, new_release: Release, tmp_path: Path, case: str
) -> None:
    with create_cluster(format_8_release, tmp_path, CLUSTERS[case]) as cluster:
        start_nodes(cluster, format_8_release)
        releases = dict.fromkeys(cluster.members, new_release)
        with CountingLoad(cluster.config_path, [format_8_release], WRITE_INTERVAL_S) as load:
            load.check()
            with load.paused():
                cluster.kill_all()
                start_nodes(cluster, new_release)
                new_release.verify(cluster.config_path, releases, format_8_release.format)
            load.check()
            check_output("paxosctl", "--config", cluster.config_path, "upgrade", "finalize")
            load.check()
            with load.paused():
                cluster.kill_all()
                start_nodes(cluster, new_release)
                new_release.verify(cluster.config_path, releases, new_release.format)
            load.check()
        assert cluster.take_failures() == []


def run_and_stop(cluster: LocalCluster, release: Release, application: Path, *arguments: object) -> str:
    """Start the nodes, run a `paxosclient` command, kill the nodes, and return the output."""
    start_nodes(cluster, release)
    output = release.run("paxosclient", application, "--config", cluster.config_path, *arguments)
    cluster.kill_all()
    return output


def test_table_that_format_8_overlooks_is_replicated_only_by_a_new_version(
    format_8_release: Release, new_release: Release, tmp_path: Path
) -> None:
    application = Path(shutil.copy(Path(__file__).parents[1] / "indirect_table_application.py", tmp_path / "rates.py"))
    with create_cluster(format_8_release, tmp_path / "cluster", {"application": str(application)}) as cluster:
        client = "paxosclient", application, "--config", cluster.config_path
        finalize = "paxosctl", "--config", cluster.config_path, "upgrade", "finalize"
        run_and_stop(cluster, format_8_release, application, "pay", "ann")
        start_nodes(cluster, new_release)
        assert "define a new version" in run(*finalize).stderr

        cluster.kill_all()
        application.write_text(application.read_text() + RATES_VERSION_2)
        start_nodes(cluster, new_release)
        check_output(*finalize)
        new_release.run(*client, "set-rate", 10)

        # The nodes restart from a snapshot of the old format, which lacks the table, and repeat the finalization.
        cluster.kill_all()
        start_nodes(cluster, new_release)
        assert new_release.run(*client, "pay", "ann").split() == [str(2 + 10)]
        new_release.verify(cluster.config_path, dict.fromkeys(cluster.members, new_release), new_release.format)


def test_helper_with_the_name_of_the_upgrade_hook_behaves_alike_in_both_releases(
    format_8_release: Release, new_release: Release, tmp_path: Path
) -> None:
    application = Path(__file__).parents[1] / "hook_name_application.py"
    with create_cluster(format_8_release, tmp_path, {"application": str(application)}) as cluster:
        run_and_stop(cluster, format_8_release, application, "upgrade")
        start_nodes(cluster, new_release)
        check_output("paxosctl", "--config", cluster.config_path, "upgrade", "finalize")
        cluster.kill_all()
        start_nodes(cluster, new_release)
        assert new_release.run("paxosclient", application, "--config", cluster.config_path, "upgrade").split() == ["2"]


def test_direct_subclass_of_the_state_machine_runs_after_the_edit_that_the_node_asks_for(
    format_8_release: Release, new_release: Release, tmp_path: Path
) -> None:
    source = (Path(__file__).parents[1] / "direct_subclass_application.py").read_text()
    application = tmp_path / "visits.py"
    application.write_text(source.replace("uses_time = True", "time_ms = 0"))  # This process must accept it too.
    with create_cluster(format_8_release, tmp_path / "cluster", {"application": str(application)}) as cluster:
        application.write_text(source)
        node = "paxosnode", "--config", cluster.config_path, "--node-id", 1
        run_and_stop(cluster, format_8_release, application, "visit", "ann")
        assert "must inherit from Timestamped" in run(*node).stderr

        source = source.replace("state_machine import StateMachine", "optional import Timestamped")
        source = source.replace("(StateMachine)", "(Timestamped)")
        application.write_text(source)
        refusal = run(*node)
        declaration = re.search("`(harmless_edits.*?)`", refusal.stdout + refusal.stderr)
        assert declaration, refusal
        application.write_text(f"{source}\n    {declaration[1]}\n")
        start_nodes(cluster, new_release)
        check_output("paxosctl", "--config", cluster.config_path, "upgrade", "finalize")
        new_release.verify(cluster.config_path, dict.fromkeys(cluster.members, new_release), new_release.format)


def take_snapshot(cluster: LocalCluster, node: NodeId) -> None:
    api = cluster.apis[node].with_timeout(60)
    slot = api.status().adu
    api.post("snapshot", {})
    cluster.wait_until(
        lambda: (snapshot := api.status().snapshot) is not None and snapshot.slot >= slot, 60, "no snapshot was taken"
    )


def test_playbooks_read_the_revocations_of_an_old_node(old_release: Release, tmp_path: Path) -> None:
    """destroy.yml and restore.yml must save them, although that release cannot list them."""
    root = Path(__file__).parents[2]
    role = root / "ansible/roles/cluster"
    paths = yaml.safe_load((role / "vars/main.yml").read_text())["cluster_revocation_modules"]
    sources = json.dumps([(path, (root / path).read_text()) for path in paths])
    with create_cluster(old_release, tmp_path / "cluster", {}) as cluster:
        start_nodes(cluster, old_release)
        for command in (("add", "ann"), ("delete", "ann")):
            old_release.run("paxosctl", "--config", cluster.config_path, "user", *command)
        node = cluster.config.node(cluster.leader())
        arguments = map(str, (node.data_dir, cluster.config.cert_dir, node.id, node.http))
        argv = [old_release.python, "-IBc", (role / "files/read_revocations.py").read_text(), *arguments]
        assert subprocess.check_output(argv, input=sources, text=True).startswith("ann deleted ")
        cluster.stop(node.id)
        assert subprocess.check_output(argv, input=sources, text=True).startswith("ann deleted ")
