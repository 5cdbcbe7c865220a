"""The monitoring services of a deployed cluster, and its dashboards during failover."""

import base64
import json
import re
import shlex
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from prometheus.servers import wait_until
from tests.playbooks.grafana_repository import serve_repository
from tests.playbooks.virtual_lab.helpers import (
    ANSIBLE,
    NETWORK,
    SECRETS,
    SUBNET,
    Run,
    destroy_and_check,
    empty_panels,
    playbook,
    run_failover_test,
    run_on_monitor,
)
from tests.playbooks.webhook import SECRET, Webhook, run_webhook

pytestmark = [pytest.mark.stage("lab-monitoring"), pytest.mark.usefixtures("deployed_lab")]


def run_roles(run: Run, directory: Path, roles: str, *options: str, entry: str = "main", code: int = 0) -> str:
    """Run the space-separated `roles` on the monitoring host, from a playbook outside the repository."""
    tasks = [{"include_role": {"name": role, "tasks_from": entry}} for role in roles.split()]
    (directory / "roles.yml").write_text(json.dumps([{"hosts": "monitoring", "become": True, "tasks": tasks}]))
    paths = json.dumps({"cluster_cert_dir": str(SECRETS), "cluster_source": str(ANSIBLE.parent)})
    return run(*playbook(str(directory / "roles"), "-e", paths, *options), code=code)


def test_grafana_never_keeps_its_default_password(run: Run, tmp_path: Path) -> None:
    run_on_monitor(run, "touch /etc/grafana/paxos/dropped.json")
    with serve_repository(tmp_path, SUBNET.replace(".0/24", ".254")) as url:
        settings = f"grafana_install_method=repo grafana_repo={url}"
        output = run_roles(run, tmp_path, "grafana", "-e", settings, "--diff", "-vvv")
        assert "Candidate: 12.0.0" in run_on_monitor(run, "apt-cache policy grafana")
        run_on_monitor(run, "apt-get -qq install grafana=13.0.0")
        run_roles(run, tmp_path, "grafana", "-e", settings)
    run_on_monitor(run, "rm /etc/apt/sources.list.d/paxos-grafana.sources; test ! -e /etc/grafana/paxos/dropped.json")
    password_file = SECRETS / "grafana-admin-password"
    password = password_file.read_text().strip()
    assert password_file.stat().st_mode & 0o777 == 0o600
    assert run_on_monitor(run, "cat /var/lib/grafana/first-password") == password
    assert f"url: http://{SUBNET.replace('.0/24', '.100')}:3000" in output

    run_on_monitor(run, "printf admin > /var/lib/grafana/grafana.db")  # Someone has changed the password.
    settings = f"grafana_install_method=file grafana_package_file={tmp_path / 'grafana.deb'}"
    output += run_roles(run, tmp_path, "grafana", "-e", settings, "--diff", "-vvv")
    assert run_on_monitor(run, "cat /var/lib/grafana/grafana.db") == password
    assert run_on_monitor(run, "dpkg-query --show grafana").split() == ["grafana", "13.0.0"]
    output += run_on_monitor(run, "systemctl show grafana-server; journalctl --no-pager")
    assert password not in output
    assert base64.b64encode(f"admin:{password}".encode()).decode() not in output


def test_monitoring_exposes_no_unauthenticated_write_api(run: Run) -> None:
    address = SUBNET.replace(".0/24", ".100")
    listeners = set(re.findall(r"\S+:(?:3000|909\d|9100)\b", run_on_monitor(run, "ss -lntu")))
    assert listeners - {"*:9090", "0.0.0.0:9090"} == {f"{address}:3000", f"{address}:9100", "127.0.0.1:9093"}
    request = urllib.request.Request(f"http://{address}:9090/api/v1/status/flags", headers={"Origin": "http://a.test"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
        assert "Access-Control-Allow-Origin" not in response.headers
        flags = json.load(response)["data"]
    assert {flags[f"web.enable-{api}"] for api in ("admin-api", "lifecycle", "remote-write-receiver")} == {"false"}


def test_prometheus_settings_are_applied_without_printing_secrets(run: Run, tmp_path: Path) -> None:
    login = {"basic_auth": {"username": "ann", "password": "not-for-the-log"}}
    receiver = {"name": "hook", "webhook_configs": [{"url": "http://127.0.0.1:1", "http_config": login}]}
    (tmp_path / "alerts.yml").write_text(json.dumps({"route": {"receiver": "hook"}, "receivers": [receiver]}))
    job = {"job_name": "shop", "static_configs": [{"targets": ["127.0.0.1:1"]}], **login}
    settings = {
        "prometheus_extra_scrape_configs": [job],
        "prometheus_alertmanager_config": str(tmp_path / "alerts.yml"),
        "prometheus_runbook_url": "https://wiki.test/runbooks",
    }
    (tmp_path / "settings.json").write_text(json.dumps(settings))
    run_on_monitor(
        run,
        "cd /etc/prometheus; echo >> certs/prometheus.key; cd rules; head -n 1 paxos-alerts.yml > paxos-copy.yml;"
        "sed s/paxos-alerts/dropped/ paxos-copy.yml > dropped.yml",
    )
    output = run_roles(run, tmp_path, "prometheus", "-e", f"@{tmp_path / 'settings.json'}", "--diff", "-vvv")
    assert "not-for-the-log" not in output
    assert "PRIVATE KEY" not in output
    assert "runbook_url: https://wiki.test/runbooks#paxosnoleader" in output  # From the server's /api/v1/rules.
    modes = run_on_monitor(run, "grep -rl not-for-the-log /etc/prometheus | xargs stat -c %a")
    assert modes.split() == ["640", "640"]
    run_on_monitor(run, "cd /etc/prometheus/rules; rm paxos-copy.yml; test ! -e dropped.yml")


def test_existing_monitoring_services_are_left_unchanged(run: Run, tmp_path: Path) -> None:
    """Without their marker comments, the deployed services look as if someone else had installed them."""
    markers = "/etc/default/prometheus /etc/default/prometheus-*er /etc/systemd/system/grafana-server.service.d/*"
    snapshot = (
        f"find {markers} /etc/prometheus -name paxos-virtual -prune -o -type f -exec md5sum {{}} + | sort;"
        "systemctl show -p MainPID prometheus prometheus-alertmanager prometheus-node-exporter grafana-server"
    )
    roles = "node_exporter prometheus grafana"
    run_on_monitor(run, f"cp /etc/systemd/system/paxos-targets@virtual.service /root; sed -i '1i# Not ours.' {markers}")
    before = run_on_monitor(run, snapshot)
    try:
        output = run(*playbook("deploy"), code=2)
        assert "node_exporter_install_method=existing" in output
        assert "paxosnode :" not in output
        for role in "prometheus", "grafana":
            assert f"{role}_install_method=existing" in run_roles(run, tmp_path, role, code=2)
        run_roles(run, tmp_path, roles, "-e", "destroy_packages=yes", entry="destroy")
        run_roles(run, tmp_path, roles, *(f"-e{role}_install_method=existing" for role in roles.split()))
        assert "2 rule files found" in run_on_monitor(
            run, "promtool check config /etc/prometheus/paxos-virtual/snippet.yml"
        )
        assert run_on_monitor(run, "stat -c %a /etc/prometheus/paxos-virtual/snippet.yml").strip() == "600"
        assert run_on_monitor(run, snapshot) == before
    finally:
        run_on_monitor(
            run,
            f"sed -i 1d {markers}; mv /root/paxos-targets@virtual.service /etc/systemd/system;"
            "systemctl daemon-reload; systemctl restart paxos-targets@virtual",
        )


def metric_names(page: str) -> set[str]:
    """Return the names of the metrics that have samples."""
    return {re.split(r"[ {]", line)[0] for line in page.splitlines() if line and not line.startswith("#")}


def test_deployed_node_exports_same_metrics_as_local_node(run: Run, tmp_path: Path) -> None:
    """The systemd sandbox hides much of the host, which could break process metrics."""
    with LocalCluster.create(tmp_path / "local") as cluster:
        cluster.start()
        cluster.wait_available()
        local = metric_names(cluster.apis[cluster.members[0]].metrics())
    assert "process_cpu_seconds_total" in local
    context = ssl.create_default_context(cafile=SECRETS / "ca.crt")  # Verify the address too, as curl does.
    context.load_cert_chain(SECRETS / "prometheus.crt", SECRETS / "prometheus.key")
    with urllib.request.urlopen(f"https://{NETWORK}.1:7201/metrics", timeout=10, context=context) as page:
        assert metric_names(page.read().decode()) == local


def test_node_exporter_is_private_and_outlasts_a_failure_to_bind(run: Run) -> None:
    """A port that is taken for a while has the same effect as an address that appears late after a reboot."""
    address, unit = f"{NETWORK}.100", "prometheus-node-exporter"
    hold_port = (
        f"import os, socket, time; listener = socket.create_server(('{address}', 9100));"
        f"os.system('systemctl start {unit}'); time.sleep(3)"
    )
    run_on_monitor(run, f'systemctl stop {unit}; python3 -c "{hold_port}"')
    run_on_monitor(run, "timeout 120 sh -c 'until ss -Hlnt | grep -q :9100; do sleep 0.2; done'")
    context = ssl._create_unverified_context()
    for scheme in "http", "https":
        with pytest.raises(OSError) as refusal:
            urllib.request.urlopen(f"{scheme}://{address}:9100/metrics", timeout=30, context=context)
        if isinstance(refusal.value, urllib.error.HTTPError):
            refusal.value.close()
    context.load_cert_chain(SECRETS / "prometheus.crt", SECRETS / "prometheus.key")
    with urllib.request.urlopen(f"https://{address}:9100/metrics", timeout=30, context=context) as page:
        assert "node_load1" in metric_names(page.read().decode())


def test_failover_scenarios_pass(run: Run, tmp_path: Path) -> None:
    scenario_names = [
        "one-client",
        "three-clients",
        "lossy-clients",
        "leader-killed-lab",
        "leader-partitioned",
        "power-loss",
        "limited-bandwidth",
    ]
    started = time.time() + 5  # Exclude samples from earlier load.
    output = run_failover_test(run, scenario_names, tmp_path)
    assert output.index("Show the result of one-client") < output.index("Run scenario three-clients (2 of 7)")
    assert not empty_panels("bankclient_|paxos_failover_|paxos_scenario_|node_cpu_|node_disk_", started)


def read_page(url: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
        return response.read().decode()


def wait_for_alert(webhook: Webhook, name: str, node: str) -> dict:
    def find() -> list[dict]:
        return [alert for alert in webhook.firing(name) if alert["labels"]["node"] == node]

    wait_until(lambda: bool(find()), 240, f"the webhook receives {name} for node {node}")
    return find()[0]


def cause_incidents(run: Run, webhook: Webhook) -> list[dict]:
    """Return the alerts about a stopped node, a partition and a missed backup.

    The first two take turns, because together they would be a loss of the quorum. The backup falls due meanwhile.
    """
    run(*playbook("backup", "-e", "backup_schedule=minutely"))
    webhook.accepted.clear()
    run_on_monitor(run, "systemctl stop paxos-backup@virtual.timer")
    run("./paxoslab", "ssh", "node3", "sudo systemctl stop paxosnode@virtual")
    stopped = wait_for_alert(webhook, "PaxosNodeDown", "3")
    run("./paxoslab", "ssh", "node3", "sudo systemctl start paxosnode@virtual")
    drop = f"ip saddr {{ {NETWORK}.1, {NETWORK}.3 }} drop"
    table = f"table ip partition {{ chain input {{ type filter hook input priority 0; {drop}; }}; }}"
    run("./paxoslab", "ssh", "node2", f"sudo nft {shlex.quote(table)}")
    try:
        isolated = wait_for_alert(webhook, "PaxosNodeIsolated", "2")
    finally:
        run("./paxoslab", "ssh", "node2", "sudo nft delete table ip partition")
    return [stopped, isolated, wait_for_alert(webhook, "PaxosBackupOld", "monitor")]


def test_webhook_is_told_of_incidents_by_private_servers(run: Run) -> None:
    with run_webhook(f"{NETWORK}.254") as webhook:
        settings = "-e", json.dumps({"prometheus_alert_webhook": webhook.url, "prometheus_listen_address": "127.0.0.1"})
        summary = run(*playbook("deploy", *settings, "--tags", "monitoring,verify", "--skip-tags", "grafana", "--diff"))
        assert webhook.firing("PaxosTestAlert")
        assert set(re.findall(r"\S+:909\d\b", run_on_monitor(run, "ss -lntu"))) == {"127.0.0.1:9090", "127.0.0.1:9093"}

        webhook.statuses = [403]
        refusal = " ".join(run(*playbook("test_alert", *settings), code=2).split())
        assert re.search("The webhook did not accept the test alert: .*status code 403", refusal)
        webhook.statuses = [200]
        assert "The webhook accepted the test alert" in run(*playbook("test_alert", *settings))
        journal = run_on_monitor(run, "journalctl --no-pager")
        assert "status code 403" in journal
        assert SECRET not in summary + refusal + journal
        assert run_on_monitor(run, f"find /etc -type f -perm -o=r -exec grep -l {SECRET} {{}} + || true") == ""

        alerts = webhook.firing("PaxosTestAlert")[-1:] + cause_incidents(run, webhook)

    def is_open(url: str) -> bool:
        try:
            return bool(read_page(url))
        except OSError:
            return False

    (tunnel,) = re.findall(r"Tunnel: .*\n +(ssh .*)", summary)
    with subprocess.Popen(shlex.split(tunnel), cwd=ANSIBLE, stdin=subprocess.DEVNULL) as ssh:
        try:
            wait_until(lambda: is_open(alerts[0]["generatorURL"]), 30, "the tunnel opens")
            for alert in alerts:
                page, _, section = alert["annotations"]["runbook_url"].partition("#")
                assert f'<h2 id="{section}">{alert["labels"]["alertname"]}</h2>' in read_page(page)
                assert "Prometheus" in read_page(alert["generatorURL"])
                assert "Alertmanager" in read_page(alert["externalURL"])
        finally:
            ssh.kill()


def test_destroy_succeeds_with_grafana_installed(run: Run) -> None:
    theirs = "/etc/prometheus/paxos-virtual/rules/paxos-theirs.yml"
    run_on_monitor(run, f"install -D /dev/null {theirs}")
    destroy_and_check(run, "node1")
    assert run_on_monitor(run, "find /etc/prometheus/paxos-virtual -type f").split() == [theirs]
    assert run_on_monitor(run, f"grep -rl {SECRET} /etc || true") == ""
