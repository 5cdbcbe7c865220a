"""One cluster on Debian 11, 12 and 13, whose own Pythons are 3.9, 3.11 and 3.13."""

import hashlib
import json
import sys

import pytest

from tests.playbooks.virtual_lab.helpers import ANSIBLE, parse_recap
from tests.playbooks.virtual_lab.test_shared_hosts import Group, run_as_root

pytestmark = pytest.mark.stage("lab-shared")

HOSTS = {"node3": "12", "node4": "11", "node5": "13"}
LOCK_FILE = ANSIBLE.parent / "requirements/python.json"

ADD_USER = """
useradd --uid 2002 --create-home --shell /bin/bash bob
mkdir ~bob/.ssh && cp ~lab/.ssh/authorized_keys ~bob/.ssh && chown -R bob: ~bob
"""

NO_MONITORING = ("--skip-tags", "monitoring")
"""Debian 11 and a user without root would need the standalone servers, which cannot be downloaded everywhere."""


@pytest.fixture(scope="module", autouse=True)
def _hosts(run):
    """Add two machines. Those that exist keep their system."""
    run("./paxoslab", "up", "--nodes", "4", "--suite", "bullseye", "--data-mb", "300")
    run("./paxoslab", "up", "--nodes", "5", "--suite", "trixie", "--data-mb", "300")
    for host, release in HOSTS.items():
        assert run_as_root(run, host, "cat /etc/debian_version").startswith(f"{release}.")
        run_as_root(run, host, ADD_USER)


def describe_own_archive(directory):
    """Return the inventory variables of a controller that cannot reach the channel, as the guide sets them."""
    return {
        "cluster_python_archive": str(directory / "python.tar.gz"),
        "cluster_python_checksum": f"sha256:{hashlib.sha256((directory / 'python.tar.gz').read_bytes()).hexdigest()}",
    }


@pytest.mark.parametrize("user", ["lab", "bob"], ids=["with root", "without root, from an archive"])
def test_cluster_runs_the_locked_interpreter_and_fails_over(run, tmp_path, user):
    variables = {}
    if user == "bob":
        run(sys.executable, "plugins/plugin_utils/interpreter.py", "x86_64", str(tmp_path / "python.tar.gz"))
        variables = describe_own_archive(tmp_path)
    group = Group.create(run, user, tmp_path, tuple(HOSTS), **variables)
    group.play("deploy", *NO_MONITORING)
    version = json.loads(LOCK_FILE.read_text())["version"]
    for host in HOSTS:
        process = "/proc/$(pgrep --newest --full '[b]in/python.* .*paxosnode')"
        assert run_as_root(run, host, f"{process}/exe --version").strip() == f"Python {version}"
    results = group.run_failover_test("leader-killed,all-killed")
    assert {result["safety"] for result in results.values()} <= {"ok", "partly checked"}
    assert not any(row["changed"] for row in parse_recap(group.play("deploy", *NO_MONITORING)).values())
    group.play("destroy", "-e", "confirm=lab")
    assert run_as_root(run, "node4", "find /opt /home -name 'cluster_python-*'") == ""
