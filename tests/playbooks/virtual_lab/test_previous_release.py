"""Upgrade a cluster that the playbooks of the previous release deployed, while the clients of both releases write."""

import pytest

from tests.playbooks.virtual_lab.helpers import SECRETS, Run, parse_recap, playbook
from tests.releases import CountingLoad, Release

pytestmark = [pytest.mark.stage("lab-upgrade"), pytest.mark.usefixtures("old_cluster")]

CONFIG = SECRETS / "client/cluster.yml"
NODES = (1, 2, 3)


@pytest.fixture(scope="module")
def old_cluster(run: Run, old_release: Release) -> None:
    """Deploy with the old checkout. upgrade.yml does not change the monitoring, so leave that out."""
    program = "env", f"--chdir={old_release.root}/ansible", str(old_release.python.with_name("ansible-playbook"))
    options = "-e", f"cluster_cert_dir={SECRETS}", "--skip-tags=monitoring"
    run(*program, "-i", "inventories/virtual", "deploy.yml", *options)


def test_upgrade_and_rollback_under_load(run: Run, old_release: Release, new_release: Release) -> None:
    """The playbook itself fails if a request of its own load fails, or if the leader changes more than once."""
    steps = [
        ((), new_release, old_release.format),
        (("-e", f"cluster_source={old_release.root}"), old_release, old_release.format),
        (("-e", "upgrade_finalize=yes"), new_release, new_release.format),
    ]
    with CountingLoad(CONFIG, [old_release, new_release], interval_s=0.2) as load:
        with load.paused():
            old_release.verify(CONFIG, dict.fromkeys(NODES, old_release), old_release.format)
        for options, release, format_version in steps:
            # The benchmark of 0.6.0 changes real accounts, so the playbook does not run it after the rollback.
            verdict = "none failed" if release is new_release else "Availability was not checked"
            assert verdict in run(*playbook("upgrade", *options))
            with load.paused():
                release.verify(CONFIG, dict.fromkeys(NODES, release), format_version)


def test_deployment_from_before_0_5_0_is_refused(run: Run) -> None:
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
