"""Ansible module that gathers the facts for the preflight checks in one round trip.

It must also run on unsupported Python versions, so that the playbooks can report them.
"""

import hashlib
import os
import platform
import re
import subprocess
import sys
import time

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = r"""
---
module: paxos_facts
short_description: Gather host facts for the preflight checks
description:
  - Collects the operating system, the Python version, listening ports, and the node's installation and state.
  - Never modifies the host.
author: Paxos-Twisted
options:
  unit:
    description: Systemd unit of the node.
    type: str
    default: paxosnode.service
  data_dir:
    description: Data directory of the node.
    type: str
    default: ""
  config:
    description: Configuration file of the node.
    type: str
    default: ""
  authority:
    description: CA certificate of the node. The module returns its digest.
    type: str
    default: ""
  ports:
    description: TCP ports that must be free, or held by the unit.
    type: list
    elements: int
    default: []
  address:
    description: Address that other hosts connect to. The module reports whether it resolves to loopback on this host.
    type: str
    default: ""
  install_dir:
    description: Directory that contains the releases.
    type: str
    default: ""
  packages:
    description: Debian package patterns. The module returns the installed packages that match.
    type: list
    elements: str
    default: []
"""

RETURN = r"""
facts:
  description: The gathered facts.
  returned: always
  type: dict
"""

EXAMPLES = r"""
- name: Gather host facts
  paxos_facts:
    ports: [7101, 7201]
  register: machine
"""


def main():
    module = AnsibleModule(
        argument_spec={
            "unit": {"type": "str", "default": "paxosnode.service"},
            "data_dir": {"type": "str", "default": ""},
            "config": {"type": "str", "default": ""},
            "authority": {"type": "str", "default": ""},
            "ports": {"type": "list", "elements": "int", "default": []},
            "address": {"type": "str", "default": ""},
            "install_dir": {"type": "str", "default": ""},
            "packages": {"type": "list", "elements": "str", "default": []},
        },
        supports_check_mode=True,
    )
    params = module.params
    unit = get_unit_state(params["unit"])
    facts = {
        "python": list(sys.version_info[:3]),
        "python_executable": sys.executable,
        "machine": platform.machine(),
        "os": read_os_release(),
        "is_root": os.geteuid() == 0,
        "has_systemd": os.path.isdir("/run/systemd/system"),
        "boot_id": read("/proc/sys/kernel/random/boot_id").strip(),
        "time": time.time(),
        "unit": unit,
        "config": read(params["config"]),
        "authority_digest": hash_file(params["authority"]),
        "data": inspect_data_directory(params["data_dir"]),
        "listeners": find_listeners(set(params["ports"])),
        "loopback": check_loopback(params["address"]),
        "linked": list_symlink_targets("/usr/local/bin"),
        "programs": list_releases(params["install_dir"]),
        "packages": list_installed_packages(params["packages"]),
    }
    for listener in facts["listeners"]:
        listener["is_ours"] = listener["pid"] is not None and listener["pid"] == unit["pid"]
    module.exit_json(changed=False, facts=facts)


def read(path):
    """Return a file's text, or "" if it cannot be read."""
    try:
        with open(path, "rb") as file:
            return file.read(1 << 20).decode("utf-8", "replace")
    except OSError:
        return ""


def hash_file(path):
    text = read(path).strip()
    return hashlib.sha256(text.encode()).hexdigest() if text else ""


def run_command(*argv):
    """Return a command's standard output, or "" if it cannot be run."""
    try:
        result = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, check=False)
    except OSError:
        return ""
    return result.stdout.decode("utf-8", "replace")


def list_releases(directory):
    """Return the installed releases (oldest first), the completely installed ones, and the active one."""
    names = os.listdir(directory) if os.path.isdir(directory) else []
    paths = [os.path.join(directory, name) for name in names if re.fullmatch("[0-9a-f]{12}", name)]  # release IDs only
    paths = sorted((path for path in paths if os.path.isdir(path) and not os.path.islink(path)), key=os.path.getmtime)
    current = os.path.join(directory, "current")
    return {
        "releases": [os.path.basename(path) for path in paths],
        "complete": [os.path.basename(path) for path in paths if os.path.exists(path + "/.complete")],
        "current": os.readlink(current) if directory and os.path.islink(current) else "",
    }


def list_installed_packages(packages):
    text = (
        run_command("dpkg-query", "--show", "--showformat=${Package} ${db:Status-Status}\n", *packages)
        if packages
        else ""
    )
    return re.findall(r"^(\S+) installed$", text, re.M)


def read_os_release():
    fields = dict(
        re.findall(r'^(ID|VERSION_ID|PRETTY_NAME|ID_LIKE|VERSION_CODENAME)="?([^"\n]*)', read("/etc/os-release"), re.M)
    )
    return {key.lower(): value for key, value in fields.items()}


def get_unit_state(unit):
    """Return the unit's systemd state, and the deployment hash and release of its process."""
    properties = ("LoadState", "ActiveState", "SubState", "MainPID", "UnitFileState", "Result", "StatusText")
    text = run_command("systemctl", "show", unit, "--property", ",".join(properties))
    state = dict(line.partition("=")[::2] for line in text.splitlines())
    pid = int(state.get("MainPID") or 0) or None
    running = ""
    for entry in read(f"/proc/{pid}/environ").split("\0") if pid else ():
        if entry.startswith("PAXOS_DEPLOYMENT="):
            running = entry.partition("=")[2]
    return {
        "exists": state.get("LoadState") == "loaded",
        "active": state.get("ActiveState", "unknown"),
        "sub": state.get("SubState", ""),
        "enabled": state.get("UnitFileState", ""),
        "result": state.get("Result", ""),
        "status": state.get("StatusText", ""),
        "pid": pid,
        "deployment": running,
        "release": read(f"/proc/{pid}/cmdline").partition("/bin/python\0")[0] if pid else "",
    }


def inspect_data_directory(path):
    """Return the data directory's entries and the free space on its file system. It need not exist yet."""
    entries = sorted(os.listdir(path)) if path and os.path.isdir(path) else []
    ancestor = path or "/"
    while ancestor != "/" and not os.path.isdir(ancestor):
        ancestor = os.path.dirname(ancestor)
    space = os.statvfs(ancestor)
    return {
        "entries": entries[:10],
        "has_log": "node.db" in entries,
        "free_mb": space.f_bavail * space.f_frsize >> 20,
        "size_mb": space.f_blocks * space.f_frsize >> 20,
        "is_mount": os.path.ismount(ancestor) and ancestor != "/",
        "mount": ancestor,
    }


def check_loopback(name):
    """Return `name` if it resolves to a loopback address, as with Debian's default /etc/hosts, otherwise ""."""
    is_name = re.search("[a-z]", name, re.I) and name != "localhost" and ":" not in name
    return name if is_name and run_command("getent", "ahostsv4", name).startswith("127.") else ""


def list_symlink_targets(directory):
    """Return the targets of the symlinks in `directory` that have the same base name as their target."""
    targets = []
    for name in os.listdir(directory) if os.path.isdir(directory) else ():
        path = os.path.join(directory, name)
        if os.path.islink(path) and os.path.basename(os.readlink(path)) == name:
            targets.append(os.readlink(path))
    return sorted(targets)


def find_listeners(ports):
    """Return the processes that listen on the given TCP ports."""
    inodes = {}
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        for line in read(table).splitlines()[1:]:
            fields = line.split()
            port = int(fields[1].rpartition(":")[2], 16)
            if fields[3] == "0A" and port in ports:
                inodes[f"socket:[{fields[9]}]"] = port
    if not inodes:
        return []
    pids_by_port = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        directory = f"/proc/{pid}/fd"
        try:
            for name in os.listdir(directory):
                port = inodes.get(os.readlink(f"{directory}/{name}"))
                if port is not None:
                    pids_by_port.setdefault(port, int(pid))
        except OSError:  # the process exited, or access was denied
            continue
    return [
        {
            "port": port,
            "pid": pids_by_port.get(port),
            "process": read(f"/proc/{pids_by_port.get(port)}/comm").strip() or "a process",
        }
        for port in sorted(set(inodes.values()))
    ]


if __name__ == "__main__":
    main()
