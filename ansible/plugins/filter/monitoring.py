"""Jinja filters that adapt the monitoring files, as `paxosctl monitoring` does."""

from typing import Any

from paxos_twisted.admin.monitoring_files import adapt_prometheus_config, link_runbooks
from paxos_twisted.admin.runbook_page import render_runbooks


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {function.__name__: function for function in (adapt_prometheus_config, link_runbooks, render_runbooks)}
