"""Fixtures that create a virtual lab for each test file and deploy to it."""

import json
import os
import re
import shutil
import subprocess
import sys
import urllib.error
import urllib.request
import zipfile
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest
from virtual import host, image
from virtual.main import _find_leftovers
from virtual.plan import Lab, LabError

from tests.playbooks.virtual_lab.helpers import (
    ANSIBLE,
    SECRETS,
    SUBNET,
    Run,
    Versions,
    playbook,
)

SEARCH_PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', '')}"


def find_skip_reason() -> str | None:
    """Return the reason this host cannot run the lab, or None."""
    try:
        host.check_prerequisites()
    except LabError as error:
        return "; ".join(str(error).splitlines())
    if shutil.which("ansible-playbook", path=SEARCH_PATH) is None:
        return "ansible-playbook is not installed; run: make setup"
    if not image.image_path().is_dir():
        try:
            urllib.request.urlopen(f"{image.MIRROR}/dists/{image.SUITE}/Release", timeout=15).close()
        except (OSError, urllib.error.URLError) as error:
            return f"the Debian mirror cannot be reached: {image.MIRROR}: {error}"
    return None


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    """Create the lab and yield a function that runs commands in the ansible directory."""
    reason = find_skip_reason()
    if reason is not None:
        pytest.skip(reason)
    sockets = tmp_path_factory.mktemp("ssh")
    temporary = tmp_path_factory.mktemp("ansible")
    environ = {
        **os.environ,
        "PATH": SEARCH_PATH,
        "PAXOSLAB_SUBNET": SUBNET,
        "PAXOSLAB_MEMBERS": "3",
        "ANSIBLE_SSH_CONTROL_PATH_DIR": str(sockets),
        "ANSIBLE_LOCAL_TEMP": str(temporary),
        "ANSIBLE_NOCOLOR": "1",
    }

    def run(*args: str, code: int = 0, **environment: str) -> str:
        result = subprocess.run(
            args,
            cwd=ANSIBLE,
            env=environ | environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=1200,
            check=False,
        )
        assert result.returncode == code, (
            f"{' '.join(args)}: {result.returncode}\n{result.stdout[-6000:]}\n{result.stderr}"
        )
        for verdict in re.findall(
            r"\d+ commands answered, none failed; [a-z ]+ \d+ ms", " ".join(result.stdout.split())
        ):
            print(f"under load: {os.environ['PYTEST_CURRENT_TEST'].rpartition('::')[2].split()[0]}: {verdict}")
        return result.stdout

    run("./paxoslab", "down")
    try:
        run("./paxoslab", "up", "--data-mb", "300")
        yield run
    finally:
        for path in sockets.iterdir():
            subprocess.run(["ssh", "-o", f"ControlPath={path}", "-O", "exit", "lab"], capture_output=True, check=False)
        run("./paxoslab", "down")
        records = list(SECRETS.glob("deployed-*.json"))
        shutil.rmtree(SECRETS, ignore_errors=True)
    assert records == []  # They would keep the next lab from creating a cluster.
    assert _find_leftovers(Lab.from_subnet(SUBNET)) == []


@pytest.fixture(scope="module")
def deployed_lab(run: Run) -> str:
    """Deploy a monitored three-node cluster to the lab, and return the playbook's output."""
    return run(*playbook("deploy"))


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> Versions:
    """Return the deploy options of two releases: "next", which has an extra wheel, and "broken"."""
    directory = tmp_path_factory.mktemp("versions")
    packages = ("paxos_twisted", "client/paxos_twisted_client", "lab/paxos_twisted_lab")
    for version, name in product(("next", "broken"), ("pyproject.toml", "README.md", "LICENSE", *packages)):
        path = directory / version / name
        path.parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (ANSIBLE.parent / name).is_dir() else shutil.copy2)(ANSIBLE.parent / name, path)
    with (directory / "next/paxos_twisted/__init__.py").open("a") as file:
        file.write(
            "\nfrom paxos_twisted_lab.local.next_version import emulate_future_version\nemulate_future_version()\n"
        )
    # Disable request deduplication, so that retried commands are applied twice and failover_test.yml must fail.
    with (directory / "broken/paxos_twisted/server/options.py").open("a") as file:
        file.write("\nfrom paxos_twisted_lab.simulator.mutants import MUTANTS\n")
        file.write("MUTANTS['no-session-table'].patch(setattr)\n")

    wheel = directory / "extra-1-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("extra.py", "")
        archive.writestr("extra-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: extra\nVersion: 1\n")
        archive.writestr("extra-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        archive.writestr("extra-1.dist-info/RECORD", "")
    return {
        "next": ("-e", json.dumps({"cluster_source": str(directory / "next"), "cluster_extra_wheels": [str(wheel)]})),
        "broken": ("-e", f"cluster_source={directory / 'broken'}"),
    }
