"""One recorded log of each application has one outcome under every Python that we support and that is here."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from paxos_twisted.apps.registry import WITH_PROGRAM
from tests.apps import recorded

SUPPORTED = ("3.11", "3.12", "3.13", "3.14")
THIS = f"{sys.version_info.major}.{sys.version_info.minor}"
PACKAGES = Path(sys.prefix) / "other-pythons"
"""Where msgspec is put for Pythons that have none: all that the replicated state needs besides the standard library."""


def python(version: str) -> str | None:
    """A Python of this version: on the PATH, or made by pyenv."""
    made = sorted(Path.home().glob(f".pyenv/versions/{version}.*/bin/python"))
    return str(made[-1]) if made else shutil.which(f"python{version}")


def outcomes(program: str, packages: Path) -> dict[str, dict[str, str]] | None:
    """What the logs come to under a Python; None: it has no msgspec."""
    environment = os.environ | {"PYTHONPATH": str(packages), "PYTHONDONTWRITEBYTECODE": "1"}
    if subprocess.run([program, "-c", "import msgspec"], env=environment, capture_output=True, check=False).returncode:
        return None
    done = subprocess.run([program, recorded.__file__], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)  # type: ignore[no-any-return]


@pytest.fixture(scope="module")
def expected() -> dict[str, dict[str, str]]:
    return {name: recorded.replay(name) for name in WITH_PROGRAM}


@pytest.mark.integration
@pytest.mark.parametrize("version", SUPPORTED)
def test_replicas_under_two_versions_of_python_do_not_differ(version: str, expected: dict[str, dict[str, str]]) -> None:
    program = sys.executable if version == THIS else python(version)
    if program is None:
        pytest.skip(f"Python {version} is not here")
    packages = PACKAGES / version
    found = outcomes(program, packages)
    if found is None:
        command = [sys.executable, "-m", "pip", "install", "--quiet", "--only-binary", ":all:", "--no-deps"]
        where = ["--python-version", version, "--target", str(packages)]
        installed = subprocess.run(
            [*command, *where, f"msgspec=={msgspec.__version__}"], capture_output=True, text=True, check=False
        )
        if installed.returncode:
            pytest.skip(f"Python {version} has no msgspec, and it cannot be had: {installed.stderr.strip()[-200:]}")
        found = outcomes(program, packages)
    assert found == expected


def test_the_logs_are_hostile() -> None:
    """They hold what has divided replicas before, or could."""
    bodies = {name: recorded.body(name) for name in WITH_PROGRAM}
    for name in ("kv", "chat", "auction"):
        assert all(letter.encode() in bodies[name] for letter in recorded.NEW_LETTERS)
