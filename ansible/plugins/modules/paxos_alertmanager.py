#!/usr/bin/python
"""An Ansible module that checks the path from Prometheus to the alert webhook. It must run on Python 3.9.

Alertmanager accepts an alert long before it knows whether the webhook does, and has no API for the outcome. Its
counters show whether all recent notifications succeeded. If any did not, its log shows whether that was ours, and why.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: paxos_alertmanager
short_description: Check that alerts are delivered
description:
  - Checks that Alertmanager runs with its configuration file, and that Prometheus sends alerts to it.
  - With a I(webhook), it also sends a test alert through Alertmanager, and fails unless the webhook accepts it.
options:
  port: {description: Alertmanager's port on 127.0.0.1., type: int, required: true}
  prometheus_port: {description: Prometheus's port on 127.0.0.1., type: int, required: true}
  config: {description: The path of Alertmanager's configuration., type: str, required: true}
  journal: {description: A command that prints the end of Alertmanager's log., type: list, required: true}
  webhook: {description: The URL that the configuration should have., type: str, default: ""}
  alert: {description: More C(labels) and the other fields of the test alert., type: dict, default: {}}
"""

TEST_RECEIVER = "paxos-webhook-test"
RETRY_PERIOD_S = 10
"""The receiver and the `group_interval` of the test's route in plugins/filter/alerting.py."""

STARTUP_TIMEOUT_S = 20
REQUEST_TIMEOUT_S = 10
POLL_INTERVAL_S = 0.25

DISPATCH_TIME_S = 1
"""Alertmanager starts our notification within this time. Until then, a success could be another notification's."""

DELIVERY_TIMEOUT_S = RETRY_PERIOD_S + 3

ADVICE = "Start it with: ansible-playbook deploy.yml --tags monitoring"


class DeliveryError(Exception):
    """Alerts would not be delivered. The message names the cause."""


class Counts(NamedTuple):
    """Alertmanager's totals for all webhooks."""

    started: float  # Notifications, each of which makes requests until one succeeds.
    accepted: float  # Requests.
    rejected: float


def request(port: int, path: str, body: object = None) -> str:
    """Send a request to a server on this host, and return the response. A `body` is posted as JSON."""
    data = None if body is None else json.dumps(body).encode()
    message = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, {"Content-Type": "application/json"})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(message, timeout=REQUEST_TIMEOUT_S) as response:
            return str(response.read().decode())
    except urllib.error.HTTPError as error:
        raise OSError(f"status {error.code}: {error.read(500).decode(errors='replace').strip()}") from error
    except urllib.error.URLError as error:
        raise OSError(error.reason) from error
    except http.client.HTTPException as error:
        raise OSError("the response is not valid HTTP") from error


def read_metric(page: str, name: str, label: str = "") -> float:
    """Return the sum of the samples of one of Alertmanager's metrics that have a label."""
    samples = re.findall(rf"(?m)^alertmanager_{name}(\{{.*\}})? (\S+)$", page)
    return sum(float(value) for labels, value in samples if label in labels)


def read_counts(port: int) -> Counts:
    """Return the current totals."""
    page = request(port, "/metrics")
    names = "notifications_total", "notification_requests_total", "notification_requests_failed_total"
    started, requests, rejected = (read_metric(page, name, 'integration="webhook"') for name in names)
    return Counts(started, requests - rejected, rejected)


def wait_for_server(name: str, find_problem: Callable[[], str]) -> None:
    """Wait until a server that may have just started has no problem."""
    deadline = time.monotonic() + STARTUP_TIMEOUT_S
    while True:
        try:
            problem = find_problem()
        except (OSError, ValueError) as error:
            problem = f"{name} does not answer ({error}). {ADVICE}"
        if not problem:
            return
        if time.monotonic() > deadline:
            raise DeliveryError(problem)
        time.sleep(POLL_INTERVAL_S)


def check_config(port: int, path: str, webhook: str) -> None:
    """Check that Alertmanager runs with the configuration file, and that this file has the webhook."""
    text = ""
    if os.path.exists(path):
        with open(path, encoding="utf-8") as file:
            text = file.read()
    if webhook and not re.search(rf"name: {TEST_RECEIVER}\b\s.*\s.*url: '?{re.escape(webhook)}'?\s", text):
        raise DeliveryError(
            "The inventory's prometheus_alert_webhook has not been deployed. "
            "Deploy it with: ansible-playbook deploy.yml --tags monitoring"
        )

    def find_problem() -> str:
        request(port, "/-/ready")
        return ""

    wait_for_server("Alertmanager", find_problem)
    # A deployment may have been interrupted between writing the file and the restart.
    loaded_at = read_metric(request(port, "/metrics"), "config_last_reload_success_timestamp_seconds")
    if loaded_at < os.path.getmtime(path):
        try:
            request(port, "/-/reload", {})
        except OSError as error:
            raise DeliveryError(f"Alertmanager rejects its configuration ({error}).") from error


def check_discovery(port: int, prometheus_port: int) -> None:
    """Check that Prometheus sends its alerts to this Alertmanager."""

    def find_problem() -> str:
        active = json.loads(request(prometheus_port, "/api/v1/alertmanagers"))["data"]["activeAlertmanagers"]
        is_known = any(urlsplit(entry["url"]).netloc == f"127.0.0.1:{port}" for entry in active)
        return "" if is_known else f"Prometheus does not send its alerts to the Alertmanager on port {port}."

    wait_for_server("Prometheus", find_problem)


def post_test_alert(port: int, fields: dict[str, Any]) -> None:
    """Create an alert in a group of its own, and check that nothing mutes it."""
    test_id = uuid.uuid4().hex[:8]
    labels = {**fields.get("labels", {}), "alertname": "PaxosTestAlert", "severity": "warning", "test_id": test_id}
    # The alert ends before Alertmanager would try again, so the retries of a failed test cannot disturb the next one.
    end = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + RETRY_PERIOD_S - 1))
    request(port, "/api/v2/alerts", [{**fields, "labels": labels, "endsAt": end}])
    for alert in json.loads(request(port, f"/api/v2/alerts?filter=test_id%3D%22{test_id}%22")):
        if silences := alert["status"]["silencedBy"]:
            raise DeliveryError(
                "A silence mutes the test alert. To end it, run on this host: "
                f"amtool --alertmanager.url=http://127.0.0.1:{port} silence expire {' '.join(silences)}"
            )
        if alert["status"]["inhibitedBy"]:
            raise DeliveryError("An inhibit rule of prometheus_alertmanager_config mutes the test alert.")


def send_test(port: int, fields: dict[str, Any], read_log: Callable[[], str]) -> None:
    """Send a test alert, and wait until the webhook has accepted it."""
    old_lines = set(read_log().splitlines())
    before = read_counts(port)
    post_test_alert(port, fields)
    deadline = time.monotonic() + DELIVERY_TIMEOUT_S
    time.sleep(DISPATCH_TIME_S)
    while True:
        now = read_counts(port)
        new = Counts(now.started - before.started, now.accepted - before.accepted, now.rejected - before.rejected)
        if new.accepted >= new.started > 0 and not new.rejected:
            return
        errors = [line for line in re.findall(r"(?m)^.*Notify.* err=.*", read_log()) if line not in old_lines]
        own_errors = [line for line in errors if TEST_RECEIVER in line]
        has_given_up = any("level=error" in line.lower() for line in own_errors)
        if has_given_up or time.monotonic() > deadline:
            break
        time.sleep(POLL_INTERVAL_S)
    # The log works, and by now it would show that ours failed. So a retry succeeded, or the errors are another's.
    if errors and new.accepted and not has_given_up:
        return
    if own_errors:
        raise DeliveryError(f"The webhook did not accept the test alert: {describe_error(own_errors[-1])}")
    if not new.started:
        raise DeliveryError("Alertmanager did not try to send the test alert.")
    raise DeliveryError("The webhook did not accept the test alert, and Alertmanager's log does not show why.")


def describe_error(line: str) -> str:
    """Return the cause in a line of Alertmanager's log, from which redact-urls.sh has removed the URL."""
    match = re.search(r' err=(?:"((?:\\.|[^"\\])*)"|(.*))', line)
    cause = (match[1] or match[2] or "").replace('\\"', '"') if match else line
    cause = re.sub(r"^.*notify retry canceled.*?attempts: ", "", cause)
    return cause.replace("context deadline exceeded", f"no answer within {RETRY_PERIOD_S} s")


def main() -> None:
    """Run the module."""
    options: dict[str, Any] = {
        "port": {"type": "int", "required": True},
        "prometheus_port": {"type": "int", "required": True},
        "config": {"required": True},
        "journal": {"type": "list", "elements": "str", "required": True},
        "webhook": {"default": "", "no_log": True},
        "alert": {"type": "dict", "default": {}},
    }
    module = AnsibleModule(options)
    port, webhook, journal = module.params["port"], module.params["webhook"], module.params["journal"]
    try:
        check_config(port, module.params["config"], webhook)
        check_discovery(port, module.params["prometheus_port"])
        if webhook:
            send_test(port, module.params["alert"], lambda: module.run_command(journal)[1])
    except (DeliveryError, OSError) as error:
        module.fail_json(msg=f"Alerts are not delivered. {error}")
    module.exit_json(changed=False)


if __name__ == "__main__":
    main()
