"""Tests for packaging `cluster_application_source`."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
BUILD = (sys.executable, ROOT / "ansible/roles/cluster/files/build_application.py", "tally")

PYPROJECT = """\
[build-system]
requires = ["hatchling"]
build-backend = "hatchling.build"
[project]
name = "shop"
version = "1"
entry-points."paxos_twisted.applications".tally = "shop.rules"
"""

pytestmark = pytest.mark.ansible


def build(source: Path, cache: Path) -> dict[str, str]:
    offline = {"PIP_NO_BUILD_ISOLATION": "0", "PIP_NO_INDEX": "1"}  # pip inverts the first: 0 disables isolation.
    return json.loads(subprocess.check_output([*BUILD, source, cache], env=os.environ | offline))


@pytest.mark.parametrize(
    ("source", "module"),
    [("rules.py", "rules.py"), ("shop", "shop/state_machine.py"), ("project", "project/shop/rules.py")],
)
def test_wheel_is_loadable_and_depends_only_on_contents(tmp_path: Path, source: str, module: str) -> None:
    file, cache = tmp_path / module, tmp_path / "cache"
    file.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(ROOT / "examples" / "counter.py", file)
    if source == "project":
        (tmp_path / source / "pyproject.toml").write_text(PYPROJECT)
        file.with_name("__init__.py").touch()
    first = build(tmp_path / source, cache)
    command = [Path(sys.executable).with_name("paxosclient"), "tally", "--help"]
    assert b"the Add operation" in subprocess.check_output(command, env=os.environ | {"PYTHONPATH": first["unpacked"]})
    assert build(Path(first["wheel"]), cache) == first

    os.utime(file, (10**9, 10**9))
    file.with_name("__pycache__").mkdir()
    (file.with_name("__pycache__") / "rules.pyc").touch()
    assert build(tmp_path / source, cache) == first
    file.write_text(file.read_text() + "# edited\n")
    assert build(tmp_path / source, cache) != first


@pytest.mark.parametrize(
    ("name", "message"),
    [("missing.py", "does not exist"), ("empty.whl", "is not a Python file"), ("my-app.py", "not a valid module name")],
)
def test_invalid_source_is_explained(tmp_path: Path, name: str, message: str) -> None:
    if name != "missing.py":
        (tmp_path / name).touch()
    result = subprocess.run([*BUILD, tmp_path / name, tmp_path], capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert message in result.stderr


def test_module_within_a_package_gets_no_entry_point_that_would_hide_it(tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "__init__.py").touch()
    shutil.copy(ROOT / "examples" / "counter.py", tmp_path / "shop" / "rules.py")
    built = json.loads(subprocess.check_output([*BUILD[:2], "shop.rules", tmp_path / "shop", tmp_path / "cache"]))
    command = [Path(sys.executable).with_name("paxosclient"), "shop.rules", "--help"]
    assert b"the Add operation" in subprocess.check_output(command, env=os.environ | {"PYTHONPATH": built["unpacked"]})
