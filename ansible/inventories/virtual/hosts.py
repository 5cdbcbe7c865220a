#!/usr/bin/env python3
"""Dynamic inventory for the virtual lab created by `sudo ./paxoslab up`.

A script is faster than a templated inventory, which Ansible would render for every task on every host.

Set `PAXOSLAB_SUBNET` if the lab was created with `--subnet`. Set `PAXOSLAB_MEMBERS=3` to use only the first three
machines as nodes.
"""

import json
import os
import sys
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

# Requires the sys.path entry above.
from virtual.plan import DEFAULT_SUBNET, LOGIN_USER, MONITOR, SUBNET_VARIABLE, Lab, LabError  # noqa: E402


def build_inventory(lab: Lab) -> dict[str, Any]:
    """Return the groups and host variables in Ansible's inventory script format."""
    hosts: dict[str, dict[str, Any]] = {machine.name: {"ansible_host": machine.address} for machine in lab.machines}
    nodes = [name for name in hosts if name != MONITOR][: int(os.environ.get("PAXOSLAB_MEMBERS", len(hosts)))]
    for name in nodes:
        hosts[name]["paxosnode_id"] = int(name.removeprefix("node"))
    common_vars = {
        "ansible_user": LOGIN_USER,
        "ansible_ssh_private_key_file": str(lab.key),
        "ansible_ssh_common_args": f"-o UserKnownHostsFile={lab.known_hosts} -o StrictHostKeyChecking=yes",
        "lab_subnet": lab.subnet,
        "lab_network": lab.subnet.removesuffix(".0/24"),
    }
    return {
        "all": {"vars": common_vars},
        "paxosnodes": {"hosts": nodes},
        "monitoring": {"hosts": [MONITOR]},
        "clients": {"hosts": sorted(hosts, key=lambda name: name != MONITOR)},
        "_meta": {"hostvars": hosts},
    }


if __name__ == "__main__":
    try:
        print(json.dumps(build_inventory(Lab.existing(os.environ.get(SUBNET_VARIABLE) or DEFAULT_SUBNET)), indent=2))
    except LabError as error:
        sys.exit(f"paxoslab: {error}")
