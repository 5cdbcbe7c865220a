"""The PromQL expressions in the dashboards and rules, and the series that they may reference."""

import json
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from prometheus_client import CollectorRegistry

from grafana import queries
from grafana.__main__ import HERE
from grafana.layout import FOLDER
from paxos_twisted.observability.metric_types import Source
from paxos_twisted.observability.metrics import catalogue
from paxos_twisted.observability.registry import new_registry
from paxos_twisted_client.cli.metrics import BenchMetrics
from prometheus.__main__ import FOLDER as RULES
from prometheus.recording import RECORDINGS

DASHBOARDS = sorted((HERE / "dashboards" / FOLDER).glob("*.json"))

Json = Any


class Expression(NamedTuple):
    """A PromQL expression and the panel or rule that contains it."""

    where: str
    expr: str
    empty_when: str = ""
    """The condition under which an empty result is expected."""


def load(path: Path) -> Json:
    return json.loads(path.read_text(encoding="utf-8"))


def panels(dashboard: Json) -> list[Json]:
    """Return a dashboard's panels, including those in collapsed rows but not the rows themselves."""
    inside = (panel for row in dashboard["panels"] for panel in row.get("panels", ()))
    return [*(panel for panel in dashboard["panels"] if panel["type"] != "row"), *inside]


def of_dashboards() -> list[Expression]:
    """Return the expressions of all panels and annotations."""
    several = (value if isinstance(value, tuple) else (value,) for value in vars(queries).values())
    asked = (query for values in several for query in values if isinstance(query, queries.Query))
    reasons = {query.expr: query.empty_when for query in asked}
    found = []
    for path in DASHBOARDS:
        dashboard = load(path)
        for panel in panels(dashboard):
            for target in panel.get("targets", ()):
                where = f"{path.stem}: {panel['title']} {target['refId']}"
                found.append(Expression(where, target["expr"], reasons.get(target["expr"], "")))
        for annotation in dashboard["annotations"]["list"]:
            found.append(Expression(f"{path.stem}: {annotation['name']}", annotation["expr"]))
    return found


def of_rules(key: str) -> list[Expression]:
    """Return the expressions of all rules of one type, "record" or "alert"."""
    return [
        Expression(rule[key], rule["expr"])
        for path in sorted(RULES.glob("*.yml"))
        for group in yaml.safe_load(path.read_text(encoding="utf-8"))["groups"]
        for rule in group["rules"]
        if key in rule
    ]


TARGET_LABELS = frozenset({"cluster", "node", "instance", "job"})
"""Labels attached to every scraped series; see paxos_twisted/cli/prometheus_sd.py."""


def known() -> dict[str, dict[str, tuple[str, ...] | None]]:
    """Map each series to its labels, and each label to its declared values or None if they are dynamic."""
    free: dict[str, tuple[str, ...] | None] = dict.fromkeys(TARGET_LABELS)
    series: dict[str, dict[str, tuple[str, ...] | None]] = {
        "up": free,
        "scrape_duration_seconds": free,
        "node_time_seconds": free,  # From node-exporter.
        "paxos_backup_timestamp_seconds": free,  # From ansible/roles/backup.
        "paxos_backup_tried_timestamp_seconds": free,
        "ALERTS": {**free, "alertname": None, "severity": None, "alertstate": ("pending", "firing")},
        "ALERTS_FOR_STATE": {**free, "alertname": None, "severity": None},
    }
    for family in [*catalogue(), *BenchMetrics.declared]:
        labels = {
            name: None if isinstance(values, Source) or family.type == "info" else values
            for name, values in family.labels.items()
        }
        suffixes = ("_bucket", "_sum", "_count") if family.type == "histogram" else ("",)
        for suffix in suffixes:
            series[family.name + suffix] = {**free, **labels, **({"le": None} if suffix == "_bucket" else {})}
    for metric in of_process(new_registry()):
        series[metric[0]] = {**free, **dict.fromkeys(metric[1])}
    for rule in RECORDINGS:
        series[rule.name] = dict.fromkeys(rule.labels)
    return series


def of_process(registry: CollectorRegistry) -> list[tuple[str, tuple[str, ...]]]:
    """Return the name and label names of each sample from prometheus_client's built-in collectors."""
    return [(sample.name, tuple(sample.labels)) for metric in registry.collect() for sample in metric.samples]
