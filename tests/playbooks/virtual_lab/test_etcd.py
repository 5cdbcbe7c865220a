"""Deploy the etcd application, and run etcdctl and the playbooks."""

import json
import os
import re
import subprocess
from functools import partial
from itertools import islice
from pathlib import Path

import pytest

from tests.playbooks.virtual_lab.helpers import (
    SECRETS,
    SUBNET,
    Run,
    Versions,
    playbook,
)

pytestmark = pytest.mark.stage("lab-applications")

SETTINGS = ("-e", json.dumps({"cluster_application": "etcd", "cluster_tls_extra_names": ["etcd.example"]}))


@pytest.fixture(scope="module")
def environment(run: Run) -> dict[str, str]:
    """Deploy the cluster, write one key, and return the etcdctl variables that the playbook printed."""
    output = run(*playbook("deploy", *SETTINGS, "--skip-tags", "monitoring"))
    variables = dict(re.findall(r"export (ETCDCTL_\w+)=(\S+)", output), ETCDCTL_COMMAND_TIMEOUT="60s")
    assert run("etcdctl", "put", "greeting", "hello", **variables) == "OK\n"
    return variables


def test_cluster_passes_a_failover_test(run: Run, environment: dict[str, str], tmp_path: Path) -> None:
    members = json.loads(run("etcdctl", "member", "list", "--write-out=json", **environment))["members"]
    assert [url for member in members for url in member["clientURLs"]] == environment["ETCDCTL_ENDPOINTS"].split(",")
    assert "DNS:etcd.example" in run("openssl", "x509", "-noout", "-text", "-in", str(SECRETS / "node-1.crt"))

    options = f"crash_test_scenarios=leader-killed crash_test_report_dir={tmp_path}"
    print(run(*playbook("failover_test", *SETTINGS, "-e", options))[-2000:])
    (scenario,) = json.loads((tmp_path / "report.json").read_text())["scenarios"]
    assert scenario["verdict"] in ("ok", "over limit")
    assert run("etcdctl", "get", "greeting", **environment) == "greeting\nhello\n"
    assert "paxos-test/" in run("etcdctl", "get", "--prefix", "--keys-only", "paxos-test/", **environment)


@pytest.mark.usefixtures("environment")
def test_backup_is_created_and_restored(run: Run) -> None:
    output = " ".join(run(*playbook("backup", *SETTINGS)).split())
    assert "is valid: cluster virtual" in output
    assert "the second cluster has the same state" in output


def test_upgrade_preserves_keys_leases_and_watches(run: Run, environment: dict[str, str], versions: Versions) -> None:
    lease = run("etcdctl", "lease", "grant", "60", **environment).split()[1]
    run("etcdctl", "put", "leased", "before", f"--lease={lease}", **environment)
    start = partial(subprocess.Popen, env=os.environ | environment, stdout=subprocess.PIPE, text=True)
    with (
        start(["etcdctl", "lease", "keep-alive", lease]) as renewer,
        start(["timeout", "20m", "etcdctl", "watch", "--rev=1", "leased"]) as watcher,
    ):
        try:
            assert "none failed" in run(
                *playbook("upgrade", *SETTINGS, *versions["next"], "-e", "upgrade_finalize=yes")
            )
            run("etcdctl", "put", "leased", "after", f"--lease={lease}", **environment)
            assert "".join(islice(watcher.stdout, 6)).split() == ["PUT", "leased", "before", "PUT", "leased", "after"]
            assert renewer.poll() is None
        finally:
            renewer.terminate()
            watcher.terminate()
    assert run("etcdctl", "get", "greeting", **environment) == "greeting\nhello\n"


def test_added_member_serves_existing_keys(run: Run, environment: dict[str, str], versions: Versions) -> None:
    run("./paxoslab", "up", "--nodes", "5", "--data-mb", "300")
    assert "none failed" in run(
        *playbook("scale", *SETTINGS, *versions["next"], "--skip-tags", "monitoring"), PAXOSLAB_MEMBERS="5"
    )
    members = json.loads(run("etcdctl", "member", "list", "--write-out=json", **environment))["members"]
    assert len(members) == 5
    new_member = environment | {"ETCDCTL_ENDPOINTS": members[-1]["clientURLs"][0]}
    assert run("etcdctl", "get", "greeting", **new_member) == "greeting\nhello\n"


def test_node_serves_at_a_new_address(
    run: Run, environment: dict[str, str], versions: Versions, tmp_path: Path
) -> None:
    """An etcd client verifies the address, so the deployment must reissue the node's certificate."""
    address = SUBNET.replace(".0/24", ".50")
    run("./paxoslab", "ssh", "node3", f"sudo ip address add {address}/24 dev host0")
    (tmp_path / "moved.yml").write_text(json.dumps({"all": {"hosts": {"node3": {"paxosnode_address": address}}}}))
    options = "-i", str(tmp_path / "moved.yml"), "-e", "deploy_stop_all=yes", "--skip-tags", "monitoring"
    run(*playbook("deploy", *SETTINGS, *versions["next"], *options), PAXOSLAB_MEMBERS="5")
    moved = environment | {"ETCDCTL_ENDPOINTS": f"https://{address}:2379"}
    assert run("etcdctl", "get", "greeting", **moved) == "greeting\nhello\n"
