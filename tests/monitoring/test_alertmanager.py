"""Alert delivery from Prometheus to Alertmanager, using the shipped configuration."""

import json

import pytest

from prometheus.servers import MissingProgramError, run_alertmanager, run_prometheus, wait_until


@pytest.mark.integration
def test_node_down_alert_reaches_alertmanager(tmp_path_factory: pytest.TempPathFactory) -> None:
    unreachable_node = {"targets": ["127.0.0.1:1"], "labels": {"cluster": "test", "node": "1"}}
    try:
        with run_alertmanager(tmp_path_factory.mktemp("alertmanager")) as receiver:
            targets = {
                "paxosnode": json.dumps([unreachable_node]),
                "alertmanager": json.dumps([{"targets": [receiver.address.removeprefix("http://")]}]),
            }
            with run_prometheus(tmp_path_factory.mktemp("prometheus"), targets, for_duration="1s"):
                wait_until(
                    lambda: any(alert["labels"]["alertname"] == "PaxosNodeDown" for alert in receiver.alerts()),
                    120,
                    "Alertmanager receives PaxosNodeDown",
                )
    except MissingProgramError as error:
        pytest.skip(str(error))
