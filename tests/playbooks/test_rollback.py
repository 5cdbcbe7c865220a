"""The comparison that keeps an outdated checkout from undoing a deployment."""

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
    return load_module(ANSIBLE / "plugins/filter" / "rollback.py")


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


def is_release_refused(rollback: Any, installed: dict[str, Any], paths: dict[str, str]) -> bool:
    return bool(rollback.release_rollbacks({"node1": {"programs": {"source": installed}}}, paths))


@pytest.mark.parametrize(
    ("version", "is_refused"), [("0.10.0", True), ("0.6.0", True), ("0.6.0.dev0", False), ("0.5.0", False), ("", False)]
)
def test_higher_version_is_kept(rollback: Any, tmp_path: Path, version: str, is_refused: bool) -> None:
    (tmp_path / "pyproject.toml").write_text('[project]\nversion = "0.6.0.dev0"\n')
    installed = {"version": version, "commits": {}}
    assert is_release_refused(rollback, installed, {"cluster_source": str(tmp_path)}) == is_refused


GIT_FUNCTIONS = """
git() { command git -c user.name=Ann -c user.email=ann@example.com "$@"; }
commit() {
  year=$1; shift; echo "# $year" >> shop.py; git add .; GIT_COMMITTER_DATE=$year-01-01T00:00Z git commit -m "$year" "$@"
}
"""

BOTH = {"cluster_source", "cluster_application_source"}


@pytest.mark.requires("git")
@pytest.mark.parametrize(
    ("script", "refused"),
    [
        pytest.param("true", BOTH, id="behind"),
        pytest.param("commit 2003", BOTH, id="behind, with a later commit of its own"),
        pytest.param("git fetch; commit 2003", BOTH, id="fetched but not merged"),
        pytest.param("git pull; git checkout HEAD~", BOTH, id="gone back"),
        pytest.param("git pull; git checkout -b old HEAD~; commit 2003", BOTH, id="a later commit on an old branch"),
        pytest.param("rm -rf .git", BOTH, id="a copy without a history"),
        pytest.param("git pull", set(), id="the same commit"),
        pytest.param("git pull; commit 2000", set(), id="ahead, with a slow clock"),
        pytest.param(
            "rm -rf .git; sed -i s/1.2/1.3/ pyproject.toml",
            {"cluster_application_source"},
            id="a new version without a history",
        ),
    ],
)
def test_commit_that_the_checkout_lacks_is_kept(rollback: Any, tmp_path: Path, script: str, refused: set[str]) -> None:
    def run_in(name: str, commands: str) -> None:
        subprocess.run(["sh", "-ec", GIT_FUNCTIONS + commands], cwd=tmp_path / name, check=True, capture_output=True)

    def list_sources(name: str) -> dict[str, str]:
        return {"cluster_source": f"{tmp_path}/{name}", "cluster_application_source": f"{tmp_path}/{name}/shop.py"}

    (tmp_path / "theirs").mkdir()
    (tmp_path / "theirs/pyproject.toml").write_text('[project]\nversion = "1.2"\n')
    run_in("theirs", "git init; commit 2001; git clone . ../ours; commit 2002")
    installed = rollback.describe_source(list_sources("theirs"))
    run_in("ours", script)
    for variable, path in list_sources("ours").items():
        assert is_release_refused(rollback, installed, {variable: path}) == (variable in refused)


@pytest.mark.parametrize(("ours", "is_refused"), [("", True), ("ann revoked 9\n", True), ("ann deleted 10\r\n", False)])
def test_cutoffs_are_kept(rollback: Any, ours: str, is_refused: bool) -> None:
    machines = make_machines(("ca.cutoffs", "ann revoked 10\n"))
    found = rollback.certificate_rollbacks(machines, {"ca.cutoffs": ours}, ["ours"])
    assert [entry["kind"] for entry in found] == is_refused * ["revocations"]
