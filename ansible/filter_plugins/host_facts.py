"""The Jinja filters that parse the results of roles/cluster/tasks/facts.yml."""

import base64
import hashlib
import re
from collections.abc import Mapping
from typing import Any


def host_facts(setup: Mapping[str, Any], inspection: Mapping[str, Any], address: str) -> dict[str, Any]:
    """Return `{"facts": ...}`, or an error under `msg` if the host could not be inspected.

    Args:
        setup: The result of the setup module.
        inspection: The result of the queries. Each query's output follows a NUL and a line with its name.
        address: The address that other hosts connect to, or "" if there are no other hosts.
    """
    system = setup.get("ansible_facts", {})
    if "ansible_python" not in system:
        return {"unreachable": setup.get("unreachable", False), "msg": setup.get("msg", "")}
    if inspection.get("rc") != 0:
        return {"msg": inspection.get("stderr") or inspection.get("msg", "")}
    output = dict(section.partition("\n")[::2] for section in inspection["stdout"].split("\0"))
    python = system["ansible_python"]["version_info"][:3]
    unit = _parse_unit(output["unit"], output["command"])
    owner = re.search(r'(?m)(?:^|{)cluster: "?([^\s",]+)', output["owner"])
    entries = output["data"].splitlines()
    free_mb, mount = output["disk"].splitlines()[-1].split(maxsplit=1)
    facts = {
        "python": python,
        "python_executable": system["ansible_python"]["executable"],
        "has_venv": output["venv"].startswith("pip "),
        "platform": f"{python[0]}.{python[1]}-{system['ansible_machine']}",
        "os": {
            "family": system["ansible_os_family"],
            "name": f"{system['ansible_distribution']} {system['ansible_distribution_version']}",
        },
        "is_root": system["ansible_effective_user_id"] == 0,
        "has_systemd": system["ansible_service_mgr"] == "systemd" and bool(output["unit"]),
        "unit": unit,
        "config": output["config"],
        "cluster": owner[1] if owner else "",
        "authorities": certificate_fingerprints(output["authorities"]),
        "data": {"entries": entries[:10], "has_log": "node.db" in entries, "free_mb": int(free_mb), "mount": mount},
        "listeners": _parse_listeners(output["listeners"], unit["pid"]),
        "loopback": address if address != "localhost" and output["addresses"].startswith("127.") else "",
        "linked": [target for _, target in re.findall(r"(?m)^(\S+) (.*/\1)$", output["linked"])],
        "programs": {
            # Old releases are deleted, and the directory may be shared, so match only release IDs. Oldest first.
            "releases": re.findall(r"(?m)^([0-9a-f]{12})/$", output["releases"]),
            "complete": re.findall(r"(?m)^([0-9a-f]{12})/", output["complete"]),
            "current": output["current"].strip(),
        },
        "packages": re.findall(r"(?m)^(\S+) installed$", output["packages"]),
    }
    return {"facts": facts}


def certificate_fingerprints(pem: str) -> list[str]:
    """Return the first 16 hexadecimal digits of the SHA-256 fingerprint of each certificate, in order."""
    bodies = re.findall(r"(?s)-----BEGIN CERTIFICATE-----(.*?)-----END", pem)
    return [hashlib.sha256(base64.b64decode(body)).hexdigest()[:16] for body in bodies]


def _parse_unit(properties: str, command: str) -> dict[str, Any]:
    state = dict(line.partition("=")[::2] for line in properties.splitlines())
    return {
        "exists": state.get("LoadState") == "loaded",
        "active": state.get("ActiveState", "unknown"),
        "enabled": state.get("UnitFileState", ""),
        "result": state.get("Result", ""),
        "status": state.get("StatusText", ""),
        "pid": int(state.get("MainPID", 0)) or None,
        "release": command.partition("/bin/python")[0],
    }


def _parse_listeners(sockets: str, node_pid: int | None) -> list[dict[str, Any]]:
    """Parse the output of `ss`, which omits the process if it is in another PID namespace."""
    listeners = {}
    for line in sockets.splitlines():
        port = int(line.split()[3].rpartition(":")[2])
        owner = re.search(r'"(.*?)",pid=(\d+)', line)
        process, pid = (owner[1], int(owner[2])) if owner else ("a process", None)
        listeners[port, pid] = {"port": port, "pid": pid, "process": process, "is_ours": bool(pid) and pid == node_pid}
    return list(listeners.values())


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {"host_facts": host_facts, "certificate_fingerprints": certificate_fingerprints}
