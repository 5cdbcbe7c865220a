"""The PromQL expressions in the dashboards and rules, and the series that they may reference."""

import json
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from prometheus_client import CollectorRegistry

from grafana import queries
from grafana.__main__ import HERE
from grafana.layout import FOLDER
from paxos_twisted.observability.metrics.catalog import list_families
from paxos_twisted.observability.metrics.metric_types import LabelSource
from paxos_twisted.observability.metrics.registry import new_registry
from paxos_twisted_client.cli.benchmark.metrics import BenchMetrics
from paxos_twisted_lab.machines.metrics import ProgressMetrics, ResultMetrics
from prometheus.__main__ import RULES_DIR as RULES
from prometheus.hosts import PRESSURE_RESOURCES
from prometheus.recording import RECORDING_RULES

DASHBOARD_FILES = sorted((HERE / "dashboards" / FOLDER).glob("*.json"))

Json = Any


class Expression(NamedTuple):
    """A PromQL expression and the panel or rule that contains it."""

    location: str
    expr: str
    empty_when: str = ""
    """The condition under which an empty result is expected."""


def load_dashboard(path: Path) -> Json:
    return json.loads(path.read_text(encoding="utf-8"))


def list_panels(dashboard: Json) -> list[Json]:
    """Return a dashboard's panels, including those in collapsed rows but not the rows themselves."""
    nested = (panel for row in dashboard["panels"] for panel in row.get("panels", ()))
    return [*(panel for panel in dashboard["panels"] if panel["type"] != "row"), *nested]


def dashboard_expressions() -> list[Expression]:
    """Return the expressions of all panels and annotations."""
    constants = (tuple(value.values()) if isinstance(value, dict) else value for value in vars(queries).values())
    groups = (value if isinstance(value, tuple) else (value,) for value in constants)
    declared = (query for values in groups for query in values if isinstance(query, queries.Query))
    reasons = {query.expr: query.empty_when for query in declared}
    expressions = []
    for path in DASHBOARD_FILES:
        dashboard = load_dashboard(path)
        for panel in list_panels(dashboard):
            for target in panel.get("targets", ()):
                location = f"{path.stem}: {panel['title']} {target['refId']}"
                expressions.append(Expression(location, target["expr"], reasons.get(target["expr"], "")))
        for annotation in dashboard["annotations"]["list"]:
            location = f"{path.stem}: {annotation['name']}"
            expressions.append(Expression(location, annotation["expr"], reasons.get(annotation["expr"], "")))
    return expressions


def rule_expressions(key: str) -> list[Expression]:
    """Return the expressions of all rules of one type, "record" or "alert"."""
    return [
        Expression(rule[key], rule["expr"], queries.NO_BACKUP if ":paxos_backup_" in rule[key] else "")
        for path in sorted(RULES.glob("*.yml"))
        for group in yaml.safe_load(path.read_text(encoding="utf-8"))["groups"]
        for rule in group["rules"]
        if key in rule
    ]


TARGET_LABELS = frozenset({"cluster", "node", "instance", "job"})
"""Labels attached to every scraped series; see paxos_twisted/cli/prometheus_sd.py."""


def known_series() -> dict[str, dict[str, tuple[str, ...] | None]]:
    """Map each series to its labels, and each label to its declared values or None if they are dynamic."""
    target_labels: dict[str, tuple[str, ...] | None] = dict.fromkeys(TARGET_LABELS)
    series: dict[str, dict[str, tuple[str, ...] | None]] = {
        "up": target_labels,
        "scrape_duration_seconds": target_labels,
        "node_time_seconds": target_labels,  # From node-exporter, like the next ones.
        "node_cpu_seconds_total": {**target_labels, "mode": None},
        "node_disk_write_time_seconds_total": target_labels,
        "node_disk_writes_completed_total": target_labels,
        **{f"node_pressure_{resource}_waiting_seconds_total": target_labels for resource in PRESSURE_RESOURCES},
        "paxos_backup_timestamp_seconds": target_labels,  # From ansible/roles/backup.
        "paxos_backup_due_timestamp_seconds": target_labels,
        "paxos_backup_interval_seconds": target_labels,
        "paxos_backup_verified_timestamp_seconds": target_labels,
        "ALERTS": {**target_labels, "alertname": None, "severity": None, "alertstate": ("pending", "firing")},
        "ALERTS_FOR_STATE": {**target_labels, "alertname": None, "peer": None, "severity": None},
    }
    for family in [*list_families(), *BenchMetrics.families, *ProgressMetrics.families, *ResultMetrics.families]:
        labels = {
            name: None if isinstance(values, LabelSource) or family.type == "info" else values
            for name, values in family.labels.items()
        }
        suffixes = ("_bucket", "_sum", "_count") if family.type == "histogram" else ("",)
        for suffix in suffixes:
            series[family.name + suffix] = {**target_labels, **labels, **({"le": None} if suffix == "_bucket" else {})}
    for metric in process_samples(new_registry()):
        series[metric[0]] = {**target_labels, **dict.fromkeys(metric[1])}
    for rule in RECORDING_RULES:
        series[rule.name] = dict.fromkeys(rule.labels)
    return series


def process_samples(registry: CollectorRegistry) -> list[tuple[str, tuple[str, ...]]]:
    """Return the name and label names of each sample from prometheus_client's built-in collectors."""
    return [(sample.name, tuple(sample.labels)) for metric in registry.collect() for sample in metric.samples]
