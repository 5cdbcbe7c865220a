"""Tests that replaying the recorded logs gives identical results on every supported Python that is installed."""

import json
import os
import shutil
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

from paxos_twisted.apps.registry import BUILTIN_APPS
from tests.apps import recorded

SUPPORTED_VERSIONS = ("3.11", "3.12", "3.13", "3.14", "3.15")
CURRENT_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
PACKAGES_DIR = Path(sys.prefix) / "other-pythons"
"""The directory in which the state machines' dependencies are installed for other interpreters."""
REQUIREMENTS = [f"{name}=={metadata.version(name)}" for name in ("blake3", "msgspec", "sortedcontainers")]


def find_interpreter(version: str) -> str | None:
    """Return the path of an interpreter from pyenv or `PATH`, or None."""
    pyenv_builds = sorted(Path.home().glob(f".pyenv/versions/{version}.*/bin/python"))
    return str(pyenv_builds[-1]) if pyenv_builds else shutil.which(f"python{version}")


def replay_with(interpreter: str, packages: Path) -> dict[str, dict[str, str]] | None:
    """Return the replay digests computed by `interpreter`, or None if a dependency is missing."""
    environment = os.environ | {"PYTHONPATH": str(packages), "PYTHONDONTWRITEBYTECODE": "1"}
    if subprocess.run(
        [interpreter, "-c", "import blake3, msgspec, sortedcontainers"],
        env=environment,
        capture_output=True,
        check=False,
    ).returncode:
        return None
    process = subprocess.run(
        [interpreter, recorded.__file__], env=environment, capture_output=True, text=True, check=False
    )
    assert process.returncode == 0, process.stderr
    return json.loads(process.stdout)  # type: ignore[no-any-return]


@pytest.fixture(scope="module")
def expected() -> dict[str, dict[str, str]]:
    return {name: recorded.replay(name) for name in recorded.RECORDED_APPS}


@pytest.mark.integration
@pytest.mark.parametrize("version", SUPPORTED_VERSIONS)
@pytest.mark.stage("platforms")
def test_replay_is_identical_across_python_versions(version: str, expected: dict[str, dict[str, str]]) -> None:
    interpreter = sys.executable if version == CURRENT_VERSION else find_interpreter(version)
    if interpreter is None:
        pytest.skip(f"Python {version} is not installed")
    packages = PACKAGES_DIR / version
    actual = replay_with(interpreter, packages)
    if actual is None:
        command = [sys.executable, "-m", "pip", "install", "--quiet", "--only-binary", ":all:", "--no-deps"]
        target_options = ["--python-version", version, "--target", str(packages)]
        installed = subprocess.run(
            [*command, *target_options, *REQUIREMENTS], capture_output=True, text=True, check=False
        )
        if installed.returncode:
            pytest.skip(f"cannot install packages for Python {version}: {installed.stderr.strip()[-200:]}")
        actual = replay_with(interpreter, packages)
    assert actual == expected


def test_logs_contain_version_dependent_characters() -> None:
    logs = {name: recorded.read_log(name) for name in BUILTIN_APPS}
    for name in ("kv", "chat", "auction"):
        assert all(char.encode() in logs[name] for char in recorded.VERSION_DEPENDENT_CHARS)
