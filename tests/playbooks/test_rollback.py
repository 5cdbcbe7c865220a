"""The comparison that keeps an outdated checkout from undoing a deployment."""

import os
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.security.ca import CLOCK_SKEW_ALLOWANCE, issue_certificates
from tests.playbooks.test_inventory_checks import ANSIBLE, load_module

pytestmark = pytest.mark.ansible


@pytest.fixture(scope="module")
def rollback() -> Any:
    return load_module(ANSIBLE / "filter_plugins" / "rollback.py")


@pytest.fixture
def certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Return an "old" operator certificate and a "new" one, which was issued a minute later but expires earlier."""
    issue_certificates(tmp_path, "lab", {})
    old = (tmp_path / "operator.crt").read_text()
    later_ns = time.time_ns() + 60 * 10**9
    with monkeypatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: later_ns)
        issue_certificates(tmp_path, "lab", {}, force=True, days=100)
    return {"old": old, "new": (tmp_path / "operator.crt").read_text(), "damaged": "<<<<<<<"}


def make_machines(*certificates: tuple[str, str], authority: str = "ours") -> dict[str, Any]:
    return {host: {"authorities": [authority], "certificates": certificates} for host in ("node1", "node2")}


@pytest.mark.parametrize(
    ("theirs", "ours", "is_refused"),
    [("new", "old", True), ("old", "new", False), ("new", "new", False), ("damaged", "old", False)],
)
def test_later_certificate_is_kept(
    rollback: Any, certificates: dict[str, str], theirs: str, ours: str, is_refused: bool
) -> None:
    machines = make_machines(("operator.crt", certificates[theirs]))
    found = rollback.certificate_rollbacks(machines, {"operator.crt": certificates[ours]}, ["ours"])
    assert [(entry["kind"], entry["hosts"]) for entry in found] == is_refused * [("certificates", ["node1", "node2"])]


def test_issue_times_account_for_the_backdating(rollback: Any) -> None:
    assert CLOCK_SKEW_ALLOWANCE.total_seconds() == rollback.BACKDATING_S


@pytest.mark.parametrize(
    ("files", "missing"),
    [({}, "node-4, node-5"), ({"ca.revoked": "node-5\nnode-44\n"}, "node-4"), ({"ca.revoked": "node-5 node-4"}, "")],
)
def test_revocations_are_kept(rollback: Any, files: dict[str, str], missing: str) -> None:
    found = rollback.certificate_rollbacks(make_machines(("ca.revoked", "node-4\nnode-5\n")), files, ["ours"])
    assert [entry["text"] for entry in found] == bool(missing) * [f"ca.revoked lists {missing}, but yours does not"]


def test_files_of_a_lost_ca_do_not_block_its_replacement(rollback: Any) -> None:
    assert rollback.certificate_rollbacks(make_machines(("ca.revoked", "node-4"), authority="lost"), {}, ["ours"]) == []


@pytest.mark.parametrize(
    ("installed", "source", "is_refused"),
    [
        (("0.10.0", 1), ("0.9.0", 2), True),
        (("0.6.0", 0), ("0.6.0.dev0", 2), True),
        (("0.5.0", 2), ("0.6.0", 1), False),
        (("0.6.0", 2), ("0.6.0", 1), True),
        (("0.6.0", 2), ("0.6.0", 2), False),
        (("0.6.0", 2), ("0.6.0", 0), False),
        (("", 0), ("0.6.0", 1), False),
    ],
)
def test_later_release_is_kept(
    rollback: Any, installed: tuple[str, int], source: tuple[str, int], is_refused: bool
) -> None:
    def describe(version: str, committed_at: int) -> dict[str, Any]:
        return {"version": version, "commit": "abc" if committed_at else "", "committed_at": committed_at}

    machines = {"node1": {"programs": {"source": describe(*installed)}}}
    assert bool(rollback.release_rollbacks(machines, describe(*source))) == is_refused


@pytest.mark.requires("git")
def test_source_has_a_commit_only_in_a_repository(rollback: Any, tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text('[project]\nversion = "1.2"\n')
    assert rollback.describe_source(str(tmp_path)) == {"version": "1.2", "commit": "", "committed_at": 0}
    script = "git init -q && git -c user.name=Ann -c user.email=ann@example.com commit -q --allow-empty -m first"
    environment = os.environ | {"GIT_COMMITTER_DATE": "1700000000 +0000"}
    subprocess.run(["sh", "-c", script], cwd=tmp_path, env=environment, check=True)
    assert rollback.describe_source(str(tmp_path))["committed_at"] == 1_700_000_000


def test_version_of_a_release_without_a_record_is_found(tmp_path: Path) -> None:
    (tmp_path / "lib/python3.11/site-packages/paxos_twisted-0.5.0.dist-info").mkdir(parents=True)
    facts = load_module(ANSIBLE / "library" / "paxos_facts.py")
    assert facts.read_source(str(tmp_path))["version"] == "0.5.0"
