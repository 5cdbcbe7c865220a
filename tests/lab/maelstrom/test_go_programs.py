"""Verdicts for programs built on Maelstrom's Go library. MAELSTROM_SEEDS=10 runs the correct ones on ten seeds."""

import subprocess
from pathlib import Path

import pytest

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted_lab.maelstrom import harness, stalls
from tests.lab.maelstrom.running import SEEDS, find_failure, run_concurrently, run_node

pytestmark = [
    pytest.mark.integration,
    pytest.mark.requires("go"),
    pytest.mark.usefixtures("tolerate_busy_host"),
    pytest.mark.stage("compat"),
]

WRONG = [
    ("kafka", "blind-write", "inconsistent offsets"),
    ("kafka", "repeat-last", "nonmonotonic poll"),
    ("kafka", "skip-first", "acknowledged at offset 0, but no poll returned it"),
    ("kafka", "string-offset", "malformed reply (Expected `int`, got `str`"),
    ("txn-rw-register", "first-write", "intermediate read (G1b)"),
    ("txn-rw-register", "no-rollback", "aborted read (G1a)"),
]


@pytest.fixture(scope="module")
def binary(tmp_path_factory: pytest.TempPathFactory) -> str:
    path = str(tmp_path_factory.mktemp("go") / "node")
    subprocess.run(
        ["go", "build", "-buildvcs=false", "-o", path], cwd=Path(__file__).parent / "programs/go", check=True
    )
    return path


@pytest.mark.parametrize("seed", SEEDS)
def test_correct_programs_pass(seed: int, binary: str, tmp_path: Path) -> None:
    cases = [
        run_node(tmp_path, workload, "correct", [binary, workload], seed=seed, rate=300, availability=1)
        for workload in ("kafka", "txn-rw-register")
    ]
    for result in run_concurrently(*cases):
        assert result.verdict is Verdict.OK, result.text


def test_wrong_programs_fail_with_an_explanation(binary: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(harness, "CONVERGENCE_TIMEOUT_S", 1.0)
    monkeypatch.setattr(stalls, "OVERLOADED_FRACTION", float("inf"))
    cases = [
        find_failure(tmp_path, workload, name, command=[binary, workload], rate=200) for workload, name, _ in WRONG
    ]
    for (_, name, explanation), result in zip(WRONG, run_concurrently(*cases), strict=True):
        assert result.verdict is Verdict.VIOLATION, (name, result.text)
        assert explanation in result.text, name
