#!/usr/bin/python
"""An Ansible module that controls services through systemctl or daemonctl. It must run on Python 3.9."""

from __future__ import annotations

import os
import re
from typing import Any

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: paxos_service
short_description: Control services under systemd, a user's systemd instance or daemonctl
description:
  - Changed unit files are reloaded first. Stopping a service that does not exist changes nothing.
  - Starting a service does not wait until it is ready, because a node becomes ready only together with its peers.
  - For the last service, the result has the end of its C(log) and, if it was left running, its C(deployment),
    which is the value of PAXOS_DEPLOYMENT in its environment.
options:
  layout: {description: The host's layout as returned by paxos_facts., type: dict, required: true}
  name: {description: The names of the units., type: list, elements: str, required: true}
  state:
    description: With C(reloaded), a stopped service is started. By default, the state is not changed.
    choices: [started, stopped, restarted, reloaded]
  enabled: {description: Whether the services start at boot., type: bool}
  log_lines: {description: The number of log lines to return., type: int, default: 0}
"""

PROPERTIES = "LoadState,ActiveState,UnitFileState,MainPID,NeedDaemonReload"
STOPPED_STATES = ("inactive", "failed")


def control(module: AnsibleModule, *arguments: str) -> str:
    """Run systemctl or daemonctl, and return its output."""
    command = [*module.params["layout"]["control"], *arguments]
    code, output, errors = module.run_command(command)
    if code:
        module.fail_json(msg=f"{' '.join(command)} failed: {errors.strip()}")
    return str(output)


def read_status(module: AnsibleModule, name: str) -> dict[str, str]:
    """Return a unit's properties, after loading any changes to its file."""
    status = dict(re.findall(r"(\w+)=(.*)", control(module, "show", f"--property={PROPERTIES}", name)))
    has_file = os.path.exists(os.path.join(module.params["layout"]["unit_dir"], name))
    is_stale = status.get("NeedDaemonReload") == "yes" or (has_file and status["LoadState"] == "not-found")
    if is_stale and not module.check_mode:
        control(module, "daemon-reload")
        status["LoadState"] = "loaded" if has_file else status["LoadState"]
    return status


def plan_commands(status: dict[str, str], state: str | None, enabled: bool | None) -> list[tuple[str, ...]]:
    """Return the verbs and options that bring a unit into the desired state."""
    commands: list[tuple[str, ...]] = []
    is_running = status["ActiveState"] not in STOPPED_STATES
    awaits_retry = status["ActiveState"] == "activating" and status.get("MainPID") == "0"
    file_state = status.get("UnitFileState")
    if enabled is not None and file_state != "static" and enabled != (file_state == "enabled"):
        commands.append(("enable" if enabled else "disable",))
    if state == "stopped":
        commands += [("stop",)] if is_running else []
    elif state and (not is_running or awaits_retry or status["ActiveState"] == "deactivating"):
        commands.append(("start", "--no-block"))
    elif state == "restarted":
        # A separate stop waits for the old process, which would otherwise pass the caller's readiness check.
        commands += [("stop",), ("start", "--no-block")]
    elif state == "reloaded":
        commands.append(("reload",))
    return commands


def read_deployment(pid: str) -> str:
    """Return PAXOS_DEPLOYMENT from a process's environment: "unknown" if it is unset, and "" without a process."""
    try:
        with open(f"/proc/{pid}/environ", "rb") as file:
            match = re.search(rb"PAXOS_DEPLOYMENT=(\w+)", file.read())
    except (FileNotFoundError, ProcessLookupError):
        return ""
    return match[1].decode() if match else "unknown"


def main() -> None:
    """Run the module."""
    options: dict[str, Any] = {
        "layout": {"type": "dict", "required": True},
        "name": {"type": "list", "elements": "str", "required": True},
        "state": {"choices": ["started", "stopped", "restarted", "reloaded"]},
        "enabled": {"type": "bool"},
        "log_lines": {"type": "int", "default": 0},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    layout, state = module.params["layout"], module.params["state"]
    result: dict[str, Any] = {"changed": False, "deployment": "", "log": ""}
    if layout["manager"] == "daemon" and not os.path.exists(layout["control"][-1]):
        if not module.check_mode and state != "stopped":
            module.fail_json(msg="The cluster is not deployed on this host. Run deploy.yml first.")
        module.exit_json(changed=state not in (None, "stopped"), deployment="", log="")
    for name in module.params["name"]:
        status = read_status(module, name)
        commands = plan_commands(status, state, module.params["enabled"])
        if not module.check_mode:
            for command in commands:
                control(module, *command, name)
        result["changed"] |= bool(commands)
        is_untouched = all(command[0] in ("enable", "disable") for command in commands)
        result["deployment"] = read_deployment(status.get("MainPID", "0")) if is_untouched else ""
        if module.params["log_lines"]:
            journal = [*layout["journal"], f"--lines={module.params['log_lines']}", f"--unit={name}"]
            result["log"] = module.run_command(journal)[1]
    module.exit_json(**result)


if __name__ == "__main__":
    main()
