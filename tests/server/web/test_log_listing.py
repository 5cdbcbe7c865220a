"""Tests for `/admin/log` and `paxosctl log`, on simulated nodes."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from click.testing import CliRunner, Result

from paxos_twisted.admin.admin_client import AdminClient, NodeUnreachableError
from paxos_twisted.admin.schemas import LogEntry, LogPage
from paxos_twisted.cli.main import cli
from paxos_twisted.config.render import make_config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.server.web import log_listing
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from tests.admin.statuses import make_status


class Harness:
    """A simulated cluster that has applied some commands, and that `paxosctl` reaches through its admin API."""

    def __init__(self, engine: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        cluster = self.cluster = SimCluster(1, ClusterSpec(engine=engine))
        cluster.start()
        cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
        (client,) = cluster.add_clients(1, WorkloadProfile(requests=12, reads=False, restart_share=0))
        cluster.run_until(lambda: client.served_count == 12, 9000, "the writes are acknowledged")
        cluster.run(500)
        self.config = tmp_path / "cluster.yml"
        self.config.write_text(make_config(engine=engine))
        monkeypatch.setattr(AdminClient, "post", lambda api, name, body: self.post(api.node, name, body))
        monkeypatch.setattr(AdminClient, "status", lambda api: make_status(api.node, applied=self.applied(api.node)))

    def applied(self, node: int) -> int:
        if (driver := self.cluster.nodes[node].driver) is None:
            raise NodeUnreachableError("connection refused")
        return driver.state.applied

    def post(self, node: int, name: str, body: dict[str, Any]) -> Any:
        components = Mock(
            driver=self.cluster.nodes[node].driver, clients=Mock(availability=Mock(cluster_conflict="", files_lost=""))
        )
        admin_api = AdminApi(Mock(), Mock(), Mock(is_stopped=False), lambda: components, Mock(), Mock())
        return msgspec.to_builtins(admin_api.actions()[name](dict(body)))

    def run(self, *arguments: str) -> Result:
        return CliRunner().invoke(cli, ["log", "-c", str(self.config), *arguments], catch_exceptions=False)

    def list_slots(self, *arguments: str) -> dict[str, list[int]]:
        pages = json.loads(self.run("--json", *arguments).stdout)["nodes"]
        return {node: [entry["slot"] for entry in page["entries"]] for node, page in pages.items()}


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize(("limit", "value"), [("PAGE_ENTRIES_MAX", 3), ("PAGE_BYTES_MAX", 1)])
@pytest.mark.stage("checks")
def test_slots_are_listed_across_pages(
    engine: str, limit: str, value: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = Harness(engine, tmp_path, monkeypatch)
    monkeypatch.setattr(log_listing, limit, value)
    last = harness.applied(1)
    assert harness.list_slots("-n", "8") == {node: list(range(last - 7, last + 1)) for node in "123"}
    assert harness.list_slots("2", "--from", "1", "-n", "7") == {"2": list(range(1, 8))}
    result = harness.run()
    assert result.exit_code == 0
    assert result.stdout.count("client/seq") == (3 if engine == "epaxos" else 1)
    assert harness.run("--from", str(last + 1)).stderr == f"no slots from {last + 1} onward are retained\n"


@pytest.mark.parametrize("engine", ["multipaxos", "primary-backup"])
@pytest.mark.stage("checks")
def test_listing_survives_a_restart(engine: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness(engine, tmp_path, monkeypatch)
    before = harness.run("--from", "0", "-n", "8").stdout
    assert before.count(" 1 2 3 ") == 8
    harness.cluster.kill(1)
    result = harness.run("--from", "0", "-n", "8")
    assert (result.exit_code, result.stderr) == (4, "node 1: connection refused\n")
    assert (result.stdout.count(" 2 3 "), result.stdout.count(" 1 2 3 ")) == (8, 0)
    harness.cluster.restart(1)
    harness.cluster.run(2000)
    assert harness.run("--from", "0", "-n", "8").stdout == before


def test_different_commands_are_a_violation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness("multipaxos", tmp_path, monkeypatch)
    post = harness.post

    def diverge(node: int, name: str, body: dict[str, Any]) -> Any:
        page = post(node, name, body)
        page["entries"][2]["checksum"] += node == 2
        return page

    monkeypatch.setattr(harness, "post", diverge)
    result = harness.run("--from", "0", "-n", "4")
    assert (result.exit_code, result.stderr) == (3, "the nodes do NOT agree on slot 2\n")
    assert [line.split()[0] for line in result.stdout.splitlines()[3:-1]] == ["0", "1", "2", "2", "3"]


def test_repeated_requests_are_marked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness("multipaxos", tmp_path, monkeypatch)
    requests = [("a", 1), ("", 0), ("b", 1), ("a", 1), ("", 0), ("a", 2), ("a", 1)]
    page = LogPage("log", [LogEntry(slot, "op", slot, *request) for slot, request in enumerate(requests)])
    monkeypatch.setattr(AdminClient, "read_log", lambda *_: page)
    marked = [line for line in harness.run().stdout.splitlines() if "duplicate" in line]
    assert [line.split()[0] for line in marked] == ["3", "6"]
    assert all("(duplicate of slot 0)" in line for line in marked)
