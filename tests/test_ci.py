"""The CI workflow, and the tier and skip rules in conftest.py."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]

SAMPLE = """
from pytest import mark, skip
def test_unit(): pass
def test_skip(): skip()
@mark.integration
@mark.smoke
def test_smoke(): pass
@mark.requires("no-such-program")
def test_tool(): pass
@mark.integration
@mark.long
def test_soak(): pass
@mark.integration
@mark.lab
def test_deploy(): pass
@mark.integration
@mark.compat
def test_patroni(): pass
"""


@pytest.mark.requires("actionlint")
def test_workflows_pass_actionlint() -> None:
    subprocess.run(["actionlint", *ROOT.glob(".github/workflows/*.yml")], check=True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("tier", "ci", "outcomes", "status"),
    [
        ("quick", "", {"unit": "PASSED", "skip": "FAILED", "smoke": "PASSED"}, 1),
        ("extended", "", {"tool": "SKIPPED"}, 0),
        ("extended", "true", {"tool": "ERROR"}, 1),
        ("integration", "", {"soak": "PASSED"}, 0),
        ("lab", "", {"deploy": "PASSED"}, 0),
        ("compat", "", {"patroni": "PASSED"}, 0),
    ],
)
def test_tier_selection_and_skips(tmp_path: Path, tier: str, ci: str, outcomes: dict[str, str], status: int) -> None:
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    shutil.copy(ROOT / "tests" / "conftest.py", tmp_path)
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    command = [sys.executable, "-m", "pytest", "-v", "-rN", f"--tier={tier}", "test_sample.py"]
    result = subprocess.run(
        command, cwd=tmp_path, env=os.environ | {"CI": ci}, capture_output=True, text=True, check=False
    )
    assert dict(re.findall(r"::test_(\w+) ([A-Z]+)", result.stdout)) == outcomes, result.stdout + result.stderr
    assert result.returncode == status
