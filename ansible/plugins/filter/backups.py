"""Jinja filters that choose the hosts, the settings and the newest backup, from the results of paxos_backups."""

from collections.abc import Iterable, Mapping
from typing import Any

COPIES = 2
"""The number of hosts that take backups, unless the user names them."""

INHERITED_SETTINGS = ("schedule", "retention_count")
"""What a new job takes from an existing one. A directory, such as a mount, may exist on only one host."""

DEFAULT_RETENTION_COUNT = 14


def newest_backup(found: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the newest backup among the hosts' `backup_found` facts, with its `host`, or {} if none has one.

    The order is that of the job's catalog. A host that was down during a restore does not know that its incarnation is
    superseded, so the knowledge of all hosts is combined.
    """
    candidates = [{**host["newest"], "host": host["host"]} for host in found if host.get("newest")]
    superseded = {incarnation for candidate in candidates for incarnation in candidate["superseded"]}
    return max(candidates, key=lambda each: (each["incarnation"] not in superseded, list(each["position"])), default={})


def choose_backup_hosts(groups: Mapping[str, list[str]], with_job: list[str], unknown: Iterable[str] = ()) -> list[str]:
    """Return the hosts that take backups: those that already do, and further ones until there are two.

    The first client is preferred, and then a host that would not lose a replica together with its backups. The
    `unknown` hosts could not be inspected. One of them may be the second host, so no other takes its place.
    """
    if 0 < len(with_job) < COPIES and (absent := list(unknown)):
        return with_job + absent
    nodes = groups["paxosnodes"]
    clients = groups.get("clients", [])
    preferred = clients[:1] + [host for host in clients if host not in nodes] + clients + nodes
    return list(dict.fromkeys(with_job + preferred))[: max(COPIES, len(with_job))]


def unnamed_backup_settings(hostvars: Any, host: str, hosts: list[str]) -> dict[str, Any]:
    """Return the settings that apply to a host unless the user names others.

    An installed job keeps its own. A new one follows the first of `hosts` that has a job, or else the first host.
    """
    state = hostvars[host]["backup_state"]
    if state["installed"]:
        return dict(state["installed"])
    model = next((hostvars[other] for other in hosts if hostvars[other]["backup_state"]["installed"]), None)
    model = hostvars[hosts[0]] if model is None else model
    values = {
        key: model.get(f"backup_{key}", model["backup_state"]["installed"].get(key)) for key in INHERITED_SETTINGS
    }
    settings = {key: value for key, value in values.items() if value is not None}
    # destroy.yml removes a job but not its backups. Nobody has asked to delete those beyond the default count.
    settings["retention_count"] = max(int(settings.get("retention_count", DEFAULT_RETENTION_COUNT)), state["count"])
    return settings | ({"dir": state["directory"]} if state["directory"] else {})


def backup_changes(installed: Mapping[str, Any], settings: Mapping[str, Any]) -> list[str]:
    """Describe how `settings` differ from those of an installed job."""
    return [
        f"backup_{key} changes from {installed[key]} to {value}."
        for key, value in settings.items()
        if key in installed and str(installed[key]) != str(value)
    ]


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        functions = (newest_backup, choose_backup_hosts, unnamed_backup_settings, backup_changes)
        return {function.__name__: function for function in functions}
