"""Upgrade a cluster that the playbooks of the previous release deployed, while the clients of both releases write."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.playbooks.virtual_lab.helpers import ANSIBLE, SECRETS, Run, parse_recap, playbook
from tests.releases import CountingLoad, Release

pytestmark = pytest.mark.stage("lab-upgrade")

CONFIG = SECRETS / "client/cluster.yml"
NODES = (1, 2, 3)

CUSTOM_SOURCE = ANSIBLE.parent / "tests/format_sensitive_application.py"
NO_LOAD = ("-e", "cluster_test_load_enabled=false")
"""The playbooks' own load would change the counter that the test checks."""

APPLICATIONS = {
    "bank": (),
    "custom": ("-e", f"cluster_application=sensitive cluster_application_source={CUSTOM_SOURCE}", *NO_LOAD),
}


def old_playbook(release: Release, name: str, *args: str) -> tuple[str, ...]:
    program = "env", f"--chdir={release.root}/ansible", str(release.python.with_name("ansible-playbook"))
    return (*program, "-i", "inventories/virtual", f"{name}.yml", "-e", f"cluster_cert_dir={SECRETS}", *args)


@pytest.fixture(scope="module", params=APPLICATIONS)
def application(request: pytest.FixtureRequest, run: Run, old_release: Release) -> Iterator[tuple[str, ...]]:
    """Deploy with the old checkout, and yield the application's options. upgrade.yml leaves monitoring alone."""
    application = APPLICATIONS[request.param]
    run(*old_playbook(old_release, "deploy", "--skip-tags=monitoring", *application))
    yield application
    assert "could be read" not in run(*playbook("destroy", "-e", "confirm=virtual", *application))


def find_interpreters(run: Run) -> set[str]:
    """Return the versions of the Pythons that the nodes' processes run."""
    command = "sudo /proc/$(systemctl show --property=MainPID --value paxosnode@virtual)/exe --version"
    return {run("./paxoslab", "ssh", f"node{node}", command).strip().rpartition(".")[0] for node in NODES}


def test_upgrade_and_rollback_under_load(
    run: Run, application: tuple[str, ...], old_release: Release, new_release: Release, tmp_path: Path
) -> None:
    """The playbook itself fails if a request of its own load fails, or if the leader changes more than once."""
    config = tmp_path / "cluster.yml"  # The clients load a custom application from its file.
    config.write_text(CONFIG.read_text().replace("application: sensitive", f"application: {CUSTOM_SOURCE}"))
    (tmp_path / "certs").symlink_to(CONFIG.with_name("certs"))
    rollback = "-e", f"cluster_source={old_release.root}"
    # Only the old playbooks return to the hosts' own Python, which an application may need.
    rollback_step = (
        (old_playbook(old_release, "upgrade", *rollback), old_release, old_release.format, "Python 3.11")
        if application
        else (playbook("upgrade", *rollback), old_release, old_release.format, "Python 3.15")
    )
    steps = [
        (playbook("upgrade"), new_release, old_release.format, "Python 3.15"),
        rollback_step,
        (playbook("upgrade", "-e", "upgrade_finalize=yes"), new_release, new_release.format, "Python 3.15"),
    ]
    assert find_interpreters(run) == {"Python 3.11"}
    with CountingLoad(config, [old_release, new_release], interval_s=0.2) as load:
        with load.paused():
            old_release.verify(config, dict.fromkeys(NODES, old_release), old_release.format)
        for command, release, format_version, interpreter in steps:
            output = run(*command, *application)
            if not application:
                # The benchmark of 0.6.0 changes real accounts, so the playbook does not run it after the rollback.
                assert ("none failed" if release is new_release else "Availability was not checked") in output
            with load.paused():
                release.verify(config, dict.fromkeys(NODES, release), format_version)
            assert find_interpreters(run) == {interpreter}
    assert len(run("./paxoslab", "ssh", "node1", "ls /opt/paxos-twisted-virtual/paxos-programs").split()) == 1


@pytest.mark.parametrize("application", ["bank"], indirect=True)
def test_deployment_from_before_0_5_0_is_refused(run: Run, application: tuple[str, ...]) -> None:
    """Such a deployment has no deployment.json, and its directories may lack the cluster's name."""
    run("./paxoslab", "ssh", "node1", "sudo mv /etc/paxosnode-virtual/deployment.json /root")
    run("./paxoslab", "ssh", "node2", "sudo mkdir /etc/paxosnode")
    run("./paxoslab", "ssh", "node2", "sudo cp /etc/paxosnode-virtual/cluster.yml /etc/paxosnode")
    try:
        output = run(*playbook("upgrade"), code=2)
    finally:
        run("./paxoslab", "ssh", "node1", "sudo mv /root/deployment.json /etc/paxosnode-virtual")
        run("./paxoslab", "ssh", "node2", "sudo rm -r /etc/paxosnode")
    assert "node1: /etc/paxosnode-virtual has no deployment.json" in output
    assert "node2: /etc/paxosnode has no deployment.json" in output
    assert "migrate it with a backup" in output
    assert not any(row["changed"] for row in parse_recap(output).values())
