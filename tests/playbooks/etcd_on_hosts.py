"""Deploy the etcd application in the virtual lab, use it with etcdctl and run a failover. Use `make test-compat`.

This is too slow for `make test-lab`. The file name keeps it out of pytest's default collection.
"""

import json
import re
from pathlib import Path

import pytest

from tests.playbooks.test_virtual_lab import SECRETS, Run, playbook, run  # noqa: F401  # Imported as a fixture.

pytestmark = [pytest.mark.integration, pytest.mark.lab]

SETTINGS = ("-e", json.dumps({"cluster_application": "etcd", "cluster_tls_extra_names": ["etcd.example"]}))


def test_deployed_cluster_serves_etcdctl_and_passes_a_failover_test(run: Run, tmp_path: Path) -> None:  # noqa: F811
    output = run(*playbook("deploy", *SETTINGS, "--skip-tags", "monitoring"))
    print(output[-2000:])
    environment = dict(re.findall(r"export (ETCDCTL_\w+)=(\S+)", output), ETCDCTL_COMMAND_TIMEOUT="60s")
    assert run("etcdctl", "put", "greeting", "hello", **environment) == "OK\n"
    members = json.loads(run("etcdctl", "member", "list", "--write-out=json", **environment))["members"]
    assert [url for member in members for url in member["clientURLs"]] == environment["ETCDCTL_ENDPOINTS"].split(",")
    assert "DNS:etcd.example" in run("openssl", "x509", "-noout", "-text", "-in", str(SECRETS / "node-1.crt"))

    options = f"crash_test_scenarios=leader-killed crash_test_report_dir={tmp_path}"
    print(run(*playbook("failover_test", *SETTINGS, "-e", options))[-2000:])
    (scenario,) = json.loads((tmp_path / "report.json").read_text())["scenarios"]
    assert scenario["verdict"] in ("ok", "missed")
    assert run("etcdctl", "get", "greeting", **environment) == "greeting\nhello\n"
    assert "paxos-test/" in run("etcdctl", "get", "--prefix", "--keys-only", "paxos-test/", **environment)
