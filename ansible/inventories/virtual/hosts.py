#!/usr/bin/env python3
"""The machines that `sudo ./paxoslab up` has made, or would make. Ansible asks for them; nothing needs editing.

A program, not a file with templates: Ansible would render those again for every task on every machine.
`export PAXOSLAB_SUBNET=10.78.0.0/24` is for a lab that was made with `paxoslab --subnet 10.78.0.0/24 up`. With
`PAXOSLAB_MEMBERS=3` only the first three machines are nodes.
"""

import json
import os
import sys
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from virtual.plan import DEFAULT_SUBNET, LOGIN, MONITOR, SUBNET_VARIABLE, Lab, LabError  # noqa: E402 - once it can be found


def inventory(lab: Lab) -> dict[str, Any]:
    """Groups, and the variables of each host, in the form of an inventory script."""
    hosts: dict[str, dict[str, Any]] = {machine.name: {"ansible_host": machine.address} for machine in lab.machines}
    nodes = [name for name in hosts if name != MONITOR][: int(os.environ.get("PAXOSLAB_MEMBERS", len(hosts)))]
    for name in nodes:
        hosts[name]["paxosnode_id"] = int(name.removeprefix("node"))
    everywhere = {
        "ansible_user": LOGIN,
        "ansible_ssh_private_key_file": str(lab.key),
        "ansible_ssh_common_args": f"-o UserKnownHostsFile={lab.known_hosts} -o StrictHostKeyChecking=yes",
        "lab_subnet": lab.subnet,
        "lab_network": lab.subnet.removesuffix(".0/24"),
    }
    return {
        "all": {"vars": everywhere},
        "paxosnodes": {"hosts": nodes},
        "monitoring": {"hosts": [MONITOR]},
        "clients": {"hosts": sorted(hosts, key=lambda name: name != MONITOR)},
        "_meta": {"hostvars": hosts},
    }


if __name__ == "__main__":
    try:
        print(json.dumps(inventory(Lab.existing(os.environ.get(SUBNET_VARIABLE) or DEFAULT_SUBNET)), indent=2))
    except LabError as error:
        sys.exit(f"paxoslab: {error}")
