#!/usr/bin/python
"""An Ansible module that inspects a host's backup jobs and backups. It must run on Python 3.9.

The settings are read from the units and the crontab themselves. A separate record could differ from what really runs.
"""

from __future__ import annotations

import re
import shlex
from datetime import datetime, timezone
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.paxos.twisted.plugins.module_utils import backup_catalog as catalog

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Layout

DOCUMENTATION = """
module: paxos_backups
short_description: Inspect a host's backup jobs and backups
description:
  - This module changes nothing, and needs neither a release nor a running cluster.
  - It returns the settings of the C(installed) backup job, which are empty if there is none, the C(directory) of the
    installed jobs, and the C(count) of the files that a job with I(tag) has left in the directory that it would use.
  - With I(find), it also returns the C(newest) intact backup or none, and the C(damaged) ones that may be newer.
options:
  name: {description: The cluster's name., type: str, required: true}
  layout: {description: The host's layout as returned by paxos_facts., type: dict, required: true}
  directory: {description: The directory that the user has named., type: str, default: ""}
  tag: {description: The tag that a new job on this host would have., type: str, default: ""}
  find: {description: Whether to look for the newest backup., type: bool, default: false}
"""


class Settings(TypedDict, total=False):
    """The settings of a job."""

    dir: str
    retention_count: int
    schedule: str  # Missing if nothing starts the job.
    tag: str


class Candidate(TypedDict):
    """A host's newest backup."""

    path: str
    time: str
    slot: int
    bytes: int
    incarnation: str
    position: list[str | int]
    superseded: list[str]


def read_unit_values(path: Path, key: str) -> list[str]:
    """Return the values that a unit file assigns to a key. The file may be missing."""
    return re.findall(rf"(?m)^{key}=(.+)", path.read_text()) if path.exists() else []


def read_unit_words(path: Path, key: str) -> list[str]:
    """Return the unquoted words of a unit's command or environment."""
    return shlex.split(" ".join(read_unit_values(path, key)).replace("%%", "%").replace("$$", "$"))


def read_installed(layout: Layout, job: str, crontab: str) -> Settings:
    """Return the settings with which a job is installed, or nothing."""
    unit = Path(layout["unit_dir"], layout["units"][job])
    arguments = read_unit_words(unit, "ExecStart")[1:]
    if not arguments:
        return {}
    environment = dict(word.split("=", 1) for word in read_unit_words(unit, "Environment"))
    settings: Settings = {"dir": arguments[0], "tag": environment.get("BACKUP_TAG", "")}
    if arguments[1:]:
        settings["retention_count"] = int(arguments[1])
    if layout["manager"] == "daemon":
        comment = re.escape(f"#Ansible: {layout['client_dir']}/{job}")
        entries = re.findall(rf"(?m)^{comment}\n(@\w+|[\d*]\S*(?:[ \t]+\S+){{4}})", crontab)
        schedules = [entry.lstrip("@") for entry in entries]
    else:
        schedules = read_unit_values(unit.with_suffix(".timer"), "OnCalendar")
    if schedules:
        settings["schedule"] = schedules[-1]
    return settings


def find_candidate(directories: set[Path], cluster: str) -> tuple[Candidate | None, list[str]]:
    """Return the newest intact backup in any of the directories, and the damaged ones that may be newer."""
    listings = [catalog.list_backups(directory, cluster) for directory in sorted(directories)]
    backups = [backup for readable, _ in listings for backup in readable]
    superseded = {name for directory in directories for name in catalog.read_superseded(directory, cluster)}
    newest, damaged = catalog.find_newest(backups, superseded)
    paths = [str(backup.path) for backup in damaged] + [str(path) for _, unreadable in listings for path in unreadable]
    if newest is None:
        return None, paths
    taken = datetime.fromtimestamp(newest.time_ms / 1000, timezone.utc)
    return {
        "path": str(newest.path),
        "time": taken.isoformat(timespec="seconds"),
        "slot": newest.slot,
        "bytes": newest.path.stat().st_size,
        "incarnation": newest.incarnation,
        "position": list(newest.position),
        "superseded": sorted(superseded),
    }, paths


def inspect(name: str, layout: Layout, directory: str, tag: str, find: bool, crontab: str) -> dict[str, Any]:
    """Return the module's result."""
    installed = read_installed(layout, "paxos-backup", crontab)
    verification = read_installed(layout, "paxos-backup-verify", crontab)
    installed_dir = installed.get("dir") or verification.get("dir", "")
    backups, _ = catalog.list_backups(Path(directory or installed_dir or layout["backup_dir"]), name)
    result = {
        "installed": installed,
        "verification": verification,
        "directory": installed_dir,
        "count": sum(catalog.is_written_by_job(backup.path, tag) for backup in backups),
    }
    if find:
        # The directory may have changed since the last backup, and destroy.yml leaves backups without a job.
        directories = {Path(path) for path in (directory, installed_dir, layout["backup_dir"]) if path}
        result["newest"], result["damaged"] = find_candidate(directories, name)
    return result


def main() -> None:
    """Run the module."""
    options: dict[str, Any] = {
        "name": {"required": True},
        "layout": {"type": "dict", "required": True},
        "directory": {"default": ""},
        "tag": {"default": ""},
        "find": {"type": "bool", "default": False},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    has_cron = module.params["layout"]["manager"] == "daemon" and module.get_bin_path("crontab")
    crontab = module.run_command(["crontab", "-l"])[1] if has_cron else ""
    try:
        module.exit_json(changed=False, **inspect(crontab=crontab, **module.params))
    except (OSError, ValueError) as error:
        module.fail_json(msg=f"cannot inspect the backups: {error}")


if __name__ == "__main__":
    main()
