"""Synthetic cluster metrics for testing the rule files with promtool.

Each test starts from the per-second samples of a healthy cluster and modifies them.
"""

import json
import os
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from prometheus.__main__ import RULES_DIR
from prometheus.alerts import ALERTS, RUNBOOK_URL
from prometheus.rules import runbook_url
from prometheus.thresholds import HOST_JOB, JOB

SLOTS_PER_S = 1000
BUCKETS = ("0.01", "0.1", "1.0", "+Inf")
"""Histogram bounds below, at and above the 0.1 s alert threshold."""

Value = float | None
"""A sample, or None if the scrape failed."""


class SyntheticCluster:
    """Node and host metrics of a healthy cluster, led by node 1, over `seconds` of steady load."""

    def __init__(self, seconds: int, cluster: str = "lab", nodes: int = 3) -> None:
        self.seconds = seconds
        self.cluster = cluster
        self.nodes = range(1, nodes + 1)
        self.series: dict[str, list[Value]] = {}
        for node in self.nodes:
            self._add_node(node)

    def _add_node(self, node: int) -> None:
        self.set("up", 1, node=node, job=JOB)
        self.set("node_time_seconds", lambda second: second, node=node, job=HOST_JOB)
        self.set("paxos_node_info", 1, node=node)
        self.set("paxos_not_ready", 0, node=node, cause="stopping")
        self.set("paxos_is_leader", int(node == 1), node=node)
        self.set("paxos_known_leader_id", 1, node=node)
        self.set("paxos_round", 1001, node=node)
        self.set("paxos_leader_changes_total", 1, node=node, cause="round")
        self.set("paxos_decided_slot", lambda second: SLOTS_PER_S * second, node=node)
        self.set("paxos_applied_slot", lambda second: SLOTS_PER_S * second, node=node)
        self.set("paxos_proposals_pending", 10 if node == 1 else 0, node=node)
        self.set("paxos_state_hash_mismatches_total", 0, node=node)
        self.set("paxos_state_size_bytes", 7e8, node=node)
        self.set("paxos_state_quota_bytes", 1e9, node=node)
        self.set("paxos_disk_free_bytes", 80e9, node=node)
        self.set("paxos_write_queue_bytes", 100, node=node)
        self.set("paxos_wal_fsync_duration_seconds_count", lambda second: second, node=node)
        self.set("paxos_certificate_expiry_timestamp_seconds", 3e7, node=node)
        for peer in self.nodes:
            if peer != node:
                self.set("paxos_peer_up", 1, node=node, peer=peer)
        self.set_slow_fraction("paxos_client_request_duration_seconds", node, fraction=0.005)
        self.set_slow_fraction("paxos_wal_fsync_duration_seconds", node, fraction=0.005)
        self.set_slow_fraction("paxos_reactor_lag_seconds", node, fraction=0.005)

    def key(self, metric: str, **labels: object) -> str:
        """Return a series name in PromQL notation."""
        matchers = (f'{name}="{value}"' for name, value in sorted({"cluster": self.cluster, **labels}.items()))
        return f"{metric}{{{', '.join(matchers)}}}"

    def set(self, metric: str, value: Any, start: int = 0, stop: int | None = None, **labels: object) -> None:
        """Set a series to a constant, or to a function of time, during the seconds [start, stop)."""
        values = self.series.setdefault(self.key(metric, **labels), [None] * self.seconds)
        for second in range(start, self.seconds if stop is None else stop):
            values[second] = value(second) if callable(value) else value

    def set_slow_fraction(self, histogram: str, node: int, fraction: float, start: int = 0) -> None:
        """From `start`, put `fraction` of the observations above 0.1 s and the rest below 0.01 s."""
        for bound in BUCKETS:
            per_s = 1000 * (1 if float(bound) > 0.1 else 1 - fraction)
            key = self.key(f"{histogram}_bucket", node=node, le=bound)
            before = self.series.setdefault(key, [0.0] * self.seconds)[max(start - 1, 0)] or 0.0
            for second in range(start, self.seconds):
                self.series[key][second] = before + per_s * (second - start + 1)

    def take_down(self, node: int, start: int, stop: int | None = None, *, stays_connected: bool = False) -> None:
        """Fail a node's scrapes during [start, stop), and disconnect it unless `stays_connected` is true."""
        end = self.seconds if stop is None else stop
        for key, values in self.series.items():
            belongs_to_node = f'node="{node}"' in key and HOST_JOB not in key
            if belongs_to_node:
                values[start:end] = [0.0 if key.startswith("up{") else None] * (end - start)
            elif not stays_connected and key.startswith("paxos_peer_up") and f'peer="{node}"' in key:
                values[start:end] = [0.0 if value is not None else None for value in values[start:end]]

    def cut_links(self, nodes: Iterable[int], others: Sequence[int], start: int, stop: int | None = None) -> None:
        """Disconnect `nodes` from `others` during [start, stop), while all scrapes succeed."""
        for node in nodes:
            for other in set(others) - {node}:
                self.set("paxos_peer_up", 0, start, stop, node=node, peer=other)
                self.set("paxos_peer_up", 0, start, stop, node=other, peer=node)

    def set_link(self, node: int, peer: int, round_trip_s: float, bytes_per_s: int, queued_bytes: int = 0) -> None:
        """Give the link from `node` to `peer` a constant TCP round-trip time, throughput and send queue."""
        link: dict[str, Any] = {"node": node, "peer": peer}
        self.set("paxos_peer_rtt_seconds_count", lambda second: second, **link)
        self.set("paxos_peer_rtt_seconds_sum", lambda second: second * round_trip_s, **link)
        self.set("paxos_network_bytes_total", lambda second: second * bytes_per_s, direction="sent", **link)
        self.set("paxos_peer_queued_bytes", queued_bytes, **link)

    def set_not_ready(self, node: int, cause: str, start: int) -> None:
        """Make a node report from `start` that it is not ready."""
        self.set("paxos_not_ready", 1, start, node=node, cause=cause)

    def set_leader(self, leader: int, start: int) -> None:
        """Change the leader on all nodes from `start`. A leader of 0 means none."""
        for node in self.nodes:
            changes = self.series[self.key("paxos_leader_changes_total", node=node, cause="round")]
            for second in range(start, self.seconds):
                changes[second] = (changes[second] or 0) + (1 if leader else 0)
            if leader:
                self.set("paxos_round", 1000 * (1 + start) + leader, start, node=node)
            self.set("paxos_is_leader", int(node == leader), start, node=node)
            self.set("paxos_known_leader_id", leader or -1, start, node=node)
            self.set("paxos_proposals_pending", 10 if node == leader else 0, start, node=node)

    def remove_target(self, node: int) -> None:
        """Remove all of a node's series, as if it were not a scrape target."""
        self.series = {key: values for key, values in self.series.items() if f'node="{node}"' not in key}


def format_values(values: Sequence[Value]) -> str:
    """Format samples for promtool. A gap starts with a staleness marker, as after a failed scrape."""
    tokens = []
    for index, value in enumerate(values):
        is_first = value is None and index > 0 and values[index - 1] is not None
        tokens.append("stale" if is_first else "_" if value is None else f"{value:.17g}")
    return " ".join(tokens)


def firing(alert: str, summary: str, **labels: str) -> dict[str, Any]:
    """Describe an alert that is expected to fire."""
    return {"alert": alert, "summary": summary, "labels": labels}


def check_alerts(
    directory: Path, cluster: SyntheticCluster, seconds: Sequence[int], expected: Sequence[dict[str, Any]]
) -> None:
    """Assert that exactly the expected alerts are firing at each of the given seconds."""
    rules = {alert.name: alert for alert in ALERTS}
    samples, alerts = [], []
    for expected_alert in expected:
        rule = rules[expected_alert["alert"]]
        labels = {**expected_alert["labels"], "severity": rule.severity}
        matchers = ", ".join(f'{name}="{value}"' for name, value in {**labels, "alertstate": "firing"}.items())
        samples.append({"labels": f'ALERTS{{alertname="{rule.name}", {matchers}}}', "value": 1})
        annotations = {"summary": expected_alert["summary"], "description": rule.description}
        annotations["runbook_url"] = runbook_url(rule, RUNBOOK_URL)
        alerts.append((rule.name, {"exp_labels": labels, "exp_annotations": annotations}))
    expr_tests = [
        {"expr": 'ALERTS{alertstate="firing"}', "eval_time": f"{second}s", "exp_samples": samples} for second in seconds
    ]
    annotation_tests = [
        {
            "alertname": name,
            "eval_time": f"{second}s",
            "exp_alerts": [alert for other, alert in alerts if other == name],
        }
        for second in seconds
        for name in dict(alerts)
    ]
    _promtool(directory, cluster, promql_expr_test=expr_tests, alert_rule_test=annotation_tests)


def check_values(directory: Path, cluster: SyntheticCluster, second: int, expected: Mapping[str, float]) -> None:
    """Assert that the cluster-level recorded series have the expected values at `second`."""
    tests = [
        {"expr": name, "eval_time": f"{second}s", "exp_samples": [{"labels": cluster.key(name), "value": value}]}
        for name, value in expected.items()
    ]
    _promtool(directory, cluster, promql_expr_test=tests)


def check_queries(
    directory: Path, cluster: SyntheticCluster, second: int, expected: Mapping[str, float | None]
) -> None:
    """Assert that each query returns the expected value without labels at `second`, or nothing for None."""
    tests = [
        {
            "expr": expr,
            "eval_time": f"{second}s",
            "exp_samples": [] if value is None else [{"labels": "{}", "value": value}],
        }
        for expr, value in expected.items()
    ]
    _promtool(directory, cluster, promql_expr_test=tests)


def _promtool(directory: Path, cluster: SyntheticCluster, **tests: list[dict[str, Any]]) -> None:
    series = [{"series": key, "values": format_values(values)} for key, values in cluster.series.items()]
    content = {
        "rule_files": [str(path) for path in sorted(RULES_DIR.glob("*.yml"))],
        "evaluation_interval": "1s" if cluster.seconds < 3600 else "1m",  # An hour of seconds would take too long.
        "tests": [{"interval": "1s", "input_series": series, **tests}],
    }
    file = directory / "test.yml"  # JSON is valid YAML and much faster to write.
    file.write_text(json.dumps(content), encoding="utf-8")
    env = os.environ | {"GOGC": "400"}  # Less frequent GC makes promtool about 20% faster.
    result = subprocess.run(["promtool", "test", "rules", file], env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
