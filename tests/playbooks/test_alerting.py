"""The delivery of alerts to the webhook, with a real Alertmanager, and the page that they link to."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from paxos_twisted.admin.runbook_page import render_runbooks
from paxos_twisted_lab.local.ports import allocate_ports
from prometheus.servers import find_program, run_server
from tests.playbooks.test_inventory_checks import load_module
from tests.playbooks.test_playbooks import ANSIBLE
from tests.playbooks.webhook import HANG, SECRET, run_webhook

pytestmark = [pytest.mark.stage("checks"), pytest.mark.requires("amtool")]

alerting = load_module(ANSIBLE / "plugins/filter/alerting.py")
module = load_module(ANSIBLE / "plugins/modules/paxos_alertmanager.py")

SHIPPED = (ANSIBLE.parent / "prometheus/alertmanager.yml").read_text()
OWN = """
global:
  http_config: {proxy_url: "http://127.0.0.1:1", follow_redirects: true}
route:
  receiver: mail
  routes:
    - {receiver: pager, matchers: ['severity="critical"'], mute_time_intervals: [évening]}
receivers: [{name: mail}, {name: pager}]
time_intervals:
  - name: évening
    time_intervals:
      - times:
          - start_time: 17:00
            end_time: 24:00
"""


@pytest.mark.parametrize(
    ("config", "url", "severity", "receivers"),
    [
        (SHIPPED, "", "warning", "on-call"),
        (SHIPPED, "http://a.test/", "critical", "paxos-webhook,on-call"),
        (SHIPPED, "http://a.test/", "info", "screen"),
        (OWN, "http://a.test/", "warning", "paxos-webhook,mail"),
        (OWN, "http://a.test/", "critical", "paxos-webhook,pager"),
    ],
    ids=["shipped warning", "critical", "info", "own default receiver", "own route"],
)
def test_webhook_is_added_to_the_existing_routes(tmp_path: Path, config, url, severity, receivers) -> None:
    (tmp_path / "config.yml").write_text(alerting.add_webhook(config, url), encoding="utf-8")
    command = ["amtool", "config", "routes", "test", f"--config.file={tmp_path}/config.yml", f"severity={severity}"]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip() == receivers


def test_webhook_keeps_the_global_proxy() -> None:
    receiver = yaml.safe_load(alerting.add_webhook(OWN, "http://a.test/"))["receivers"][-1]
    assert receiver["webhook_configs"][0]["http_config"] == {
        "proxy_url": "http://127.0.0.1:1",
        "follow_redirects": False,
    }


@pytest.mark.parametrize("text", ["", "[]", "route: {}\nreceivers: []", "route: {receiver: a}\nreceivers:"])
def test_configuration_without_a_route_is_refused(text: str) -> None:
    assert "needs a list of receivers" in alerting.alertmanager_problem(text)


@pytest.mark.parametrize(
    "url", ["a.test/{}", "ftp://a.test/{}", "http:///{}", "http://a:{}", "http://a/{} b", "http://[{}"]
)
def test_invalid_url_is_refused_without_quoting_it(url: str) -> None:
    problem = alerting.webhook_problem(url.format(SECRET))
    assert problem
    assert SECRET not in problem


@contextmanager
def run_alertmanager(directory: Path, url: str, config: str = SHIPPED) -> Iterator[SimpleNamespace]:
    path, log = directory / "alertmanager.yml", directory / "log"
    path.write_text(alerting.add_webhook(config, url))
    (port,) = allocate_ports(1)
    command = ["bash", str(ANSIBLE / "roles/prometheus/files/redact-urls.sh"), find_program("prometheus-alertmanager")]
    command += [f"--config.file={path}", f"--storage.path={directory}/data"]
    command += [f"--web.listen-address=127.0.0.1:{port}", "--cluster.listen-address=", "--log.level=warn"]

    def send_test(url: str = url) -> None:
        module.check_config(port, str(path), url)
        module.send_test(port, {"labels": {"cluster": "lab"}}, log.read_text)

    def probe() -> None:
        try:
            module.request(port, "/-/ready")
        except OSError as error:
            raise ConnectionError from error

    with run_server(command, log, probe):
        yield SimpleNamespace(port=port, path=path, send_test=send_test)
    assert SECRET not in log.read_text()


def test_result_follows_the_webhooks_answer(tmp_path: Path) -> None:
    with run_webhook() as webhook, run_alertmanager(tmp_path, webhook.url) as server:
        server.send_test()
        assert len(webhook.firing("PaxosTestAlert")) == 1
        for status in 404, 302:
            webhook.statuses = [status]
            with pytest.raises(module.DeliveryError, match=f"did not accept .*status code {status}") as failure:
                server.send_test()
            assert SECRET not in str(failure.value)
        webhook.statuses = [200]
        server.send_test()
        assert len(webhook.firing("PaxosTestAlert")) == 2


@pytest.mark.stage("integration")
@pytest.mark.parametrize(("status", "cause"), [(HANG, "no answer within 10 s"), (503, "status code 503")])
def test_failure_that_is_retried_is_named(tmp_path: Path, status: int, cause: str) -> None:
    with run_webhook() as webhook, run_alertmanager(tmp_path, webhook.url) as server:
        webhook.statuses = [status]
        with pytest.raises(module.DeliveryError, match=cause):
            server.send_test()


@pytest.mark.stage("integration")
def test_successful_retry_is_a_delivery(tmp_path: Path) -> None:
    with run_webhook() as webhook, run_alertmanager(tmp_path, webhook.url) as server:
        webhook.statuses = [503, 200]
        server.send_test()
        assert webhook.firing("PaxosTestAlert")


@pytest.mark.stage("integration")
def test_success_of_another_webhook_does_not_count(tmp_path: Path) -> None:
    with run_webhook() as other:
        config = f"""
            route: {{receiver: other, group_wait: 500ms}}
            receivers: [{{name: other, webhook_configs: [{{url: "{other.url}"}}]}}]
        """
        with run_alertmanager(tmp_path, f"http://ann:{SECRET}@127.0.0.1:1/{SECRET}", config) as server:
            module.request(server.port, "/api/v2/alerts", [{"labels": {"alertname": "Other"}}])
            with pytest.raises(module.DeliveryError, match="connection refused") as failure:
                server.send_test()
        assert other.firing("Other")
    assert SECRET not in str(failure.value)


def test_changed_url_counts_only_once_it_is_written(tmp_path: Path) -> None:
    with run_webhook() as old, run_webhook() as new, run_alertmanager(tmp_path, old.url) as server:
        for url in new.url, old.url[:-1]:
            with pytest.raises(module.DeliveryError, match="has not been deployed"):
                server.send_test(url)
        server.path.write_text(alerting.add_webhook(SHIPPED, new.url))  # The deployment ends before its reload.
        server.send_test(new.url)
        assert (len(old.accepted), len(new.accepted)) == (0, 1)


def test_silence_is_named_with_the_command_that_ends_it(tmp_path: Path) -> None:
    with run_webhook() as webhook, run_alertmanager(tmp_path, webhook.url) as server:
        amtool = ["amtool", f"--alertmanager.url=http://127.0.0.1:{server.port}"]
        subprocess.run([*amtool, "silence", "add", "--author=ann", "--comment=work", "cluster=lab"], check=True)
        with pytest.raises(module.DeliveryError, match="A silence mutes") as failure:
            server.send_test()
        subprocess.run(str(failure.value).partition("host: ")[2].split(), check=True)
        server.send_test()


def test_every_link_to_the_runbooks_and_within_them_has_a_target() -> None:
    page = render_runbooks(str(ANSIBLE.parent / "docs"))
    rules = (ANSIBLE.parent / "prometheus/rules/paxos-alerts.yml").read_text()
    from_alerts = set(re.findall(r'runbook_url: "[^#"]*#(paxos\w+)"', rules))
    assert len(from_alerts) == rules.count("- alert:")
    links = {link for link in re.findall(r'href="(.*?)"', page) if "://" not in link}
    anchors = {f"#{anchor}" for anchor in re.findall(r' id="(.*?)"', page)}
    assert any(link.startswith("#operations.") for link in links)
    assert {f"#{name}" for name in from_alerts} | links | {"#paxostestalert"} <= anchors
