"""Expressions for the load of hosts, which alerts and dashboards share. They require node-exporter.

Each function takes label matchers and returns one series per cluster and node.
"""

from typing import Final

WINDOW: Final = "15s"
"""The range of rates. It spans three scrapes of node-exporter."""

PRESSURE_RESOURCES: Final = ("cpu", "memory", "io")


def cpu_share(matchers: str) -> str:
    """Return the utilization of all CPUs, from 0 to 1. Time stolen by a hypervisor counts as used."""
    busy = f'rate(node_cpu_seconds_total{{{matchers}, mode!~"idle|iowait"}}[{WINDOW}])'
    total = f"rate(node_cpu_seconds_total{{{matchers}}}[{WINDOW}])"
    return f"sum by (cluster, node) ({busy}) / sum by (cluster, node) ({total})"


def pressure_share(resource: str, matchers: str) -> str:
    """Return the share of time for which some process waited for one of `PRESSURE_RESOURCES`."""
    return f"max by (cluster, node) (rate(node_pressure_{resource}_waiting_seconds_total{{{matchers}}}[{WINDOW}]))"


def write_latency(matchers: str) -> str:
    """Return the mean duration of a write on the slowest disk that was written to, in seconds."""
    seconds = f"rate(node_disk_write_time_seconds_total{{{matchers}}}[{WINDOW}])"
    writes = f"rate(node_disk_writes_completed_total{{{matchers}}}[{WINDOW}])"
    return f"max by (cluster, node) ({seconds} / ({writes} > 0))"
