#!/usr/bin/python
"""An Ansible module that tests the TCP connections between hosts. It must run on Python 3.9."""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: paxos_ports
short_description: Test connections to the ports of services that may not be installed yet
description:
  - A closed port refuses connections just as some firewalls do, so the test needs a listener. A stand-in is a process
    that only holds ports open. It exits after a minute, unless it is stopped earlier.
  - This module changes nothing that outlasts the stand-in, and runs in check mode.
options:
  listen: {description: Ports for which to start a stand-in. The result has its C(name)., type: list, elements: int}
  ips: {description: The stand-in's IP addresses. The default is every IPv4 address., type: list, elements: str}
  connect:
    description: Mappings with an C(address) and a C(port). The result lists the C(failures), each with a C(reason).
    type: list
    elements: dict
  stop: {description: The name of a stand-in to stop., type: str}
"""

STAND_IN_LIFETIME_S = 60

CONNECT_TIMEOUT_S = 5
"""Connection timeout, which allows for two lost SYNs."""


def open_listeners(ips: list[str], ports: list[int]) -> list[socket.socket]:
    """Listen on the ports that are free. The kernel completes the connections, so nothing needs to accept them."""
    listeners = []
    for ip, port in itertools.product(ips, ports):
        try:
            listeners.append(socket.create_server((ip, port), family=socket.AF_INET6 if ":" in ip else socket.AF_INET))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:  # The service may have started since the host was inspected.
                raise
    return listeners


def start_stand_in(ips: list[str], ports: list[int]) -> str:
    """Start a process that listens on the ports, and return the name of the abstract socket that stops it."""
    name = f"paxos-ports-{uuid.uuid4().hex}"
    control = socket.socket(socket.AF_UNIX)
    control.bind(f"\0{name}")
    control.listen()
    control.settimeout(STAND_IN_LIFETIME_S)
    listeners = open_listeners(ips, ports)
    if os.fork():
        return name
    try:
        os.setsid()
        with open(os.devnull, "r+b") as null:
            for descriptor in (0, 1, 2):  # Ansible waits until the module's output is closed.
                os.dup2(null.fileno(), descriptor)
        connection, _ = control.accept()
        for listener in listeners:
            listener.close()
        connection.close()
    finally:
        os._exit(0)


def stop_stand_in(name: str) -> None:
    """Stop a stand-in, and wait until its ports are free."""
    with socket.socket(socket.AF_UNIX) as control, contextlib.suppress(ConnectionError):  # It may have exited.
        control.connect(f"\0{name}")
        control.recv(1)


def find_failure(target: dict[str, Any]) -> dict[str, Any] | None:
    """Connect to a target. If that fails, return it with the reason."""
    try:
        socket.create_connection((target["address"], int(target["port"])), CONNECT_TIMEOUT_S).close()
    except OSError as error:
        return {**target, "reason": error.strerror or f"no response in {CONNECT_TIMEOUT_S} s"}
    return None


def main() -> None:
    """Run the module."""
    options: dict[str, Any] = {
        "listen": {"type": "list", "elements": "int"},
        "ips": {"type": "list", "elements": "str"},
        "connect": {"type": "list", "elements": "dict"},
        "stop": {},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    result: dict[str, Any] = {"changed": False}
    if ports := module.params["listen"]:
        try:
            result["name"] = start_stand_in(module.params["ips"] or ["0.0.0.0"], ports)
        except OSError as error:
            module.fail_json(msg=f"Cannot test the ports {ports}: {error.strerror}. No changes were made.")
    if targets := module.params["connect"]:
        with ThreadPoolExecutor(len(targets)) as threads:
            result["failures"] = [failure for failure in threads.map(find_failure, targets) if failure]
    if module.params["stop"]:
        stop_stand_in(module.params["stop"])
    module.exit_json(**result)


if __name__ == "__main__":
    main()
