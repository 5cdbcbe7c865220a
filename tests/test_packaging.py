"""Tests of the installed wheel's console scripts and twistd plugin, including read-only installs."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from paxos_twisted.security.ca import issue_certificates
from paxos_twisted_lab.local.ports import allocate_ports
from tests.environments import build_wheel, install_wheel

ROOT = Path(__file__).resolve().parent.parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

pytestmark = pytest.mark.integration


def run(command: Sequence[object], cwd: Path) -> str:
    """Run a command in a clean environment, assert that it succeeds and return its output."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PAXOS_"))}
    argv = [str(argument) for argument in command]
    result = subprocess.run(
        argv, cwd=cwd, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False
    )
    assert result.returncode == 0, f"{' '.join(argv)}\n{result.stdout}\n{result.stderr}"
    return result.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel as `make wheel` does."""
    return build_wheel(ROOT, tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Install the wheel in a new environment that reuses the test environment's dependencies."""
    venv_dir = tmp_path_factory.mktemp("installed") / "venv"
    run([sys.executable, "-m", "venv", "--without-pip", venv_dir], venv_dir.parent)
    pip = [
        sys.executable,
        "-m",
        "pip",
        "--disable-pip-version-check",
        "--python",
        venv_dir / "bin" / "python",
        "install",
    ]
    run([*pip, "--quiet", "--no-deps", "--no-index", wheel], venv_dir.parent)
    # Add the path after pip has run, so that pip sees an empty environment. Nested .pth files are not processed, so the
    # test environment's editable install stays hidden.
    (site_packages(venv_dir) / "borrowed.pth").write_text(sysconfig.get_path("purelib") + "\n")
    yield venv_dir
    shutil.rmtree(venv_dir)


def site_packages(venv_dir: Path) -> Path:
    (packages,) = venv_dir.glob("lib/python3*/site-packages")
    return packages


def test_wheel_contains_only_packages_collection_plugin_and_license(wheel: Path) -> None:
    names = zipfile.ZipFile(wheel).namelist()
    info = f"paxos_twisted-{PROJECT['version']}.dist-info"
    assert {name.split("/")[0] for name in names} == {
        "ansible_collections",
        "paxos_twisted",
        "paxos_twisted_client",
        "paxos_twisted_lab",
        "twisted",
        info,
    }
    assert [name for name in names if name.startswith("twisted/")] == ["twisted/plugins/paxosnode_plugin.py"]
    assert {"paxos_twisted/py.typed", "paxos_twisted_client/py.typed", f"{info}/licenses/LICENSE"} <= set(names)
    assert not [name for name in names if "plugin/" in name or "__pycache__" in name or "dropin" in name]


def test_package_is_imported_from_the_wheel(installed: Path) -> None:
    module_path = run([installed / "bin" / "python", "-c", "import paxos_twisted as p; print(p.__file__)"], installed)
    assert Path(module_path.strip()).is_relative_to(installed)


def test_etcd_messages_load_from_the_wheel(installed: Path) -> None:
    run([installed / "bin" / "python", "-c", "from paxos_twisted.server.etcd.pb import PutRequest"], installed)


@pytest.mark.parametrize("script", sorted(PROJECT["scripts"]))
def test_console_script_prints_version(installed: Path, script: str) -> None:
    assert PROJECT["version"] in run([installed / "bin" / script, "--version"], installed)


def twistd_command(venv_dir: Path, *arguments: str) -> list[str | Path]:
    """Return a command that runs `twistd` with the environment's own interpreter."""
    return [venv_dir / "bin" / "python", "-c", "from twisted.scripts.twistd import run; run()", *arguments]


def test_twistd_lists_paxosnode_plugin(installed: Path) -> None:
    assert "paxosnode" in run(twistd_command(installed, "--help"), installed)


def test_twistd_shows_paxosnode_options(installed: Path) -> None:
    assert "--config" in run(twistd_command(installed, "-n", "paxosnode", "--help"), installed)


def without_dac_override(command: Sequence[str | Path]) -> list[str | Path]:
    """Wrap a command so that file permissions apply even to root."""
    if os.geteuid() != 0:
        return list(command)
    return ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override", "--", *command]


def test_read_only_install_works_without_plugin_cache(installed: Path, tmp_path: Path) -> None:
    venv_dir = tmp_path / "venv"
    shutil.copytree(installed, venv_dir, symlinks=True)
    for cache in venv_dir.rglob("dropin.cache"):
        cache.unlink()
    run(["chmod", "-R", "a-w", venv_dir], tmp_path)
    try:
        probe = without_dac_override(["touch", site_packages(venv_dir) / "twisted" / "plugins" / "probe"])
        assert subprocess.run(probe, capture_output=True, check=False).returncode != 0, "the install is not read-only"
        assert "paxosnode" in run(without_dac_override(twistd_command(venv_dir, "--help")), tmp_path)
        assert "--config" in run(without_dac_override(twistd_command(venv_dir, "-n", "paxosnode", "--help")), tmp_path)
        assert not list(venv_dir.rglob("dropin.cache"))
    finally:
        run(["chmod", "-R", "u+w", venv_dir], tmp_path)


CLIENT_PROGRAM = """
import asyncio, importlib.util, sys
from paxos_twisted_client import connect

async def read():
    async with connect("cluster.yml", timeout=100) as kv:
        print(await kv.get("greeting"))

assert not importlib.util.find_spec("cryptography")
options = dict(endpoints=sys.argv[1], cluster="demo", identity="certs/operator.crt", timeout=100)
with connect(**options) as kv:
    kv.put("greeting", "hello")
asyncio.run(read())
for application in "bank", "chat", "auction":
    with connect(None, application, **options):
        pass
"""


def test_client_works_with_only_the_documented_dependencies(wheel: Path, tmp_path: Path) -> None:
    (packages,) = re.findall(r"--no-deps \.\n\$ pip install (.*)", (ROOT / "docs" / "installation.md").read_text())
    python = install_wheel(wheel, tmp_path / "venv", packages.split(), no_deps=True)
    address = f"127.0.0.1:{allocate_ports(1)[0]}"
    config = tmp_path / "cluster.yml"
    config.write_text(f"cluster: demo\napplication: kv\nnodes: [{{id: 1, address: '{address}', data_dir: data}}]\n")
    issue_certificates(tmp_path / "certs", "demo", {1: ["127.0.0.1"]})
    command = [sys.executable, "-m", "paxos_twisted.server", f"--config={config}", "--node-id=1", "--init"]
    with subprocess.Popen(command) as node:
        try:
            assert run([python, "-c", CLIENT_PROGRAM, address], tmp_path) == "b'hello'\n"
        finally:
            node.kill()
