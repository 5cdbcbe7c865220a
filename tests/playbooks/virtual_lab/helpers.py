"""Commands and checks that the virtual lab tests share."""

import json
import os
import re
import shlex
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from string import Template
from urllib.parse import urlencode

from tests.monitoring.expressions import dashboard_expressions

ANSIBLE = Path(__file__).resolve().parents[3] / "ansible"

SUBNET = os.environ.get("PAXOS_TEST_SUBNET", "10.79.79.0/24")
"""A non-default subnet, to avoid disturbing a developer's lab."""

NETWORK = SUBNET.removesuffix(".0/24")
SECRETS = ANSIBLE / ".secrets" / f"virtual-{NETWORK}"

Run = Callable[..., str]
Versions = dict[str, tuple[str, ...]]


def playbook(name: str, *args: str) -> tuple[str, ...]:
    offline = ("-e", "grafana_repo=http://127.0.0.1:1")  # Behave the same with and without internet access.
    backups = ("-e", f"backup_fetch_dir={SECRETS}/backups")
    return ("ansible-playbook", "-i", "inventories/virtual", f"{name}.yml", *offline, *backups, *args)


def parse_recap(output: str) -> dict[str, dict[str, int]]:
    """Return the PLAY RECAP counters by host."""
    lines = output.partition("PLAY RECAP")[2].splitlines()
    rows = {line.split(" :")[0].strip(): re.findall(r"(\w+)=(\d+)", line) for line in lines if " : " in line}
    return {name: {key: int(value) for key, value in row} for name, row in rows.items()}


def node_pids(run: Run, unit: str = "paxosnode@virtual.service") -> dict[str, str]:
    """Return each node's PID, for detecting restarts."""
    show = ("sudo", "systemctl", "show", "--property=MainPID", "--value", unit)
    return {name: run("./paxoslab", "ssh", name, *show).strip() for name in ("node1", "node2", "node3")}


def run_on_monitor(run: Run, script: str) -> str:
    """Run a shell script as root on the monitoring host and return its output."""
    return run("./paxoslab", "ssh", "monitor", f"sudo sh -ec {shlex.quote(script)}")


def empty_panels(metric_pattern: str, since: float) -> set[str]:
    """Return the panels that use a matching metric and have had no data in the deployed Prometheus since `since`."""
    expressions = [entry for entry in dashboard_expressions() if re.search(metric_pattern, entry.expr)]
    assert expressions
    empty = set()
    for entry in expressions:
        variables = {"cluster": "virtual", "node": ".*", "__rate_interval": "4s", "__range": "60s", "__range_s": 60}
        query = Template(entry.expr).safe_substitute(variables)
        form = urlencode({"query": query, "start": since, "end": time.time(), "step": 0.5}).encode()
        with urllib.request.urlopen(f"http://{NETWORK}.100:9090/api/v1/query_range", form, timeout=60) as response:
            result = json.load(response)["data"]["result"]
        if all(value == "NaN" for series in result for _, value in series["values"]):
            empty.add(entry.location)
    return empty


def assert_archive_has_no_secrets(directory: Path) -> None:
    """Archive `directory`, following symlinks as `zip -r` does, and search it for keys and tokens."""
    archive = subprocess.run(["tar", "-chf", "-", "-C", directory, "."], capture_output=True, check=True).stdout
    assert b"report.json" in archive
    assert not re.findall(rb'PRIVATE KEY|token": ?"|_TOKEN=|machines\.json|grafana-admin-password', archive)


def run_failover_test(run: Run, scenario_names: list[str], report_dir: Path) -> str:
    """Run failover_test.yml, check its report and return its output."""
    scenarios = f"crash_test_scenarios={','.join(scenario_names)}"
    output = run(*playbook("failover_test", "-e", scenarios, "-e", f"crash_test_report_dir={report_dir}"))
    assert "violation" not in output
    report = json.loads((report_dir / "report.json").read_text())
    verdicts = {scenario["name"]: scenario["verdict"] for scenario in report["scenarios"]}
    assert verdicts.keys() == set(scenario_names)
    assert set(verdicts.values()) <= {"ok", "over limit"}
    assert {path.name for path in report_dir.glob("*.jsonl")} == {f"{name}-history.jsonl" for name in scenario_names}
    assert_archive_has_no_secrets(report_dir)
    return output


def destroy_and_check(run: Run, node: str) -> None:
    """Run destroy.yml, and check that it removes exactly the managed files from `node` and the monitoring host."""
    unrelated = ["/etc/prometheus/rules/theirs.yml", "/opt/paxos-twisted-virtual/theirs"]
    run("./paxoslab", "ssh", "monitor", f"sudo touch {' '.join(unrelated)}")
    run(*playbook("destroy", "-e", "confirm=virtual"))
    installed_paths = "/opt/paxos-*/* /etc/paxos* /var/lib/paxos*/data /usr/local/bin/* /etc/systemd/system/paxos*"
    monitoring_paths = "/etc/prometheus/certs/* /etc/prometheus/rules/* /etc/prometheus/targets/* /etc/grafana/paxos"
    command = f"sudo sh -c 'ls -d {installed_paths} {monitoring_paths} 2>/dev/null'"
    for name, expected in (node, []), ("monitor", unrelated):
        output = run("./paxoslab", "ssh", name, f"{command}; systemctl is-active paxosnode@virtual || true")
        assert output.split() == [*expected, "inactive"]
    assert (SECRETS / "ca.key").exists() and not list(SECRETS.glob("deployed-*"))
    run(*playbook("check_hosts"))  # The hosts can be used again.


def attempt_upgrade(run: Run, *args: str) -> str:
    """Check that upgrade.yml fails without touching the nodes or their commands, and return its output."""
    show = ("./paxoslab", "ssh", "node1", "systemctl cat paxosnode@virtual; readlink /opt/paxos-*/current")
    before = node_pids(run), run(*show)
    output = run(*playbook("upgrade", *args), code=2)
    assert (node_pids(run), run(*show)) == before
    return " ".join(output.split())
