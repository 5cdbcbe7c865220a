"""Unmodified etcdctl works over TLS."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.compat.helpers import TIMEOUT_S, build_client_flags, list_endpoints
from tests.server.etcd.conftest import etcd_cluster  # noqa: F401 - a fixture

pytestmark = [pytest.mark.integration, pytest.mark.requires("etcdctl"), pytest.mark.stage("core")]


class Etcdctl:
    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self._argv = ["timeout", str(TIMEOUT_S), "etcdctl", "--dial-timeout=60s", "--command-timeout=60s"]
        self._argv += build_client_flags(cluster)

    def run(self, command: str, text: str = "", *, fails: bool = False) -> str:
        """Return the standard output, or the standard error if the command is expected to fail."""
        result = subprocess.run(self._argv + command.split(), input=text, capture_output=True, text=True, check=False)
        assert bool(result.returncode) == fails, result
        return result.stderr if fails else result.stdout

    def put(self, key: str, value: str) -> int:
        return json.loads(self.run(f"put {key} -w json", value))["header"]["revision"]

    @contextmanager
    def start(self, command: str) -> Iterator[Callable[[int], list[str]]]:
        """Run a command during the block, and yield a function that reads a number of lines from it."""
        with subprocess.Popen(self._argv + command.split(), stdout=subprocess.PIPE, text=True) as process:
            try:
                yield lambda count: [process.stdout.readline().strip() for _ in range(count)]
            finally:
                process.terminate()


@pytest.fixture
def etcdctl(request: pytest.FixtureRequest) -> Etcdctl:
    return Etcdctl(request.getfixturevalue("etcd_cluster"))


def test_keys_history_and_compaction(etcdctl: Etcdctl) -> None:
    first, second = etcdctl.put("a/1", "old"), etcdctl.put("a/1", "new")
    assert etcdctl.run("get a/ --prefix") == "a/1\nnew\n"
    assert etcdctl.run(f"get a/1 --rev {first}") == "a/1\nold\n"
    assert etcdctl.run("del a/1 --prev-kv") == "1\na/1\nnew\n"
    etcdctl.run(f"compaction {second}")
    assert "has been compacted" in etcdctl.run(f"get a/1 --rev {first}", fails=True)


def test_request_size_limit(etcdctl: Etcdctl) -> None:
    etcdctl.put("large", "x" * 1_570_000)
    assert "request is too large" in etcdctl.run("put large", "y" * 1_800_000, fails=True)
    assert etcdctl.run("get large").count("x") == 1_570_000


def test_transaction(etcdctl: Etcdctl) -> None:
    script = 'version("t") = "0"\n\nput t new\n\nget t\n\n'
    assert etcdctl.run("txn", script).split() == ["SUCCESS", "OK"]
    assert etcdctl.run("txn", script).split() == ["FAILURE", "t", "new"]


def test_lease(etcdctl: Etcdctl) -> None:
    lease = etcdctl.run("lease grant 600").split()[1]
    etcdctl.run(f"put leased value --lease {lease}")
    assert "TTL(600)" in etcdctl.run(f"lease keep-alive --once {lease}")
    assert "attached keys([leased])" in etcdctl.run(f"lease timetolive {lease} --keys")
    etcdctl.run(f"lease revoke {lease}")
    assert etcdctl.run("get leased") == ""


def test_lock_runs_a_command_and_is_released(etcdctl: Etcdctl) -> None:
    assert etcdctl.run("lock job printenv ETCD_LOCK_KEY").startswith("job/")
    assert etcdctl.run("get job/ --prefix") == ""


def test_observer_sees_each_elected_leader(etcdctl: Etcdctl) -> None:
    with etcdctl.start("elect --listen office") as observe:
        for name in ("ann", "bob"):
            with etcdctl.start(f"elect office {name}") as read:
                assert read(2)[1] == observe(2)[1] == name


def test_cluster_commands(etcdctl: Etcdctl) -> None:
    members = json.loads(etcdctl.run("member list -w json"))["members"]
    assert ",".join(member["clientURLs"][0] for member in members) == list_endpoints(etcdctl.cluster)
    statuses = json.loads(etcdctl.run("endpoint status -w json"))
    assert [status["Status"]["leader"] for status in statuses] == [etcdctl.cluster.leader()] * 3
    etcdctl.run("endpoint health")
    assert "paxosctl user" in etcdctl.run("user list", fails=True)


def test_watch_continues_after_the_leader_is_killed(etcdctl: Etcdctl) -> None:
    cluster = etcdctl.cluster
    with etcdctl.start(f"watch w --rev {etcdctl.put('w', 'before')}") as read:
        assert read(3) == ["PUT", "w", "before"]
        cluster.kill(leader := cluster.leader())
        cluster.leader(other_than=leader)
        etcdctl.put("w", "after")
        assert read(3) == ["PUT", "w", "after"]
    cluster.start(leader)
    cluster.wait_ready()
