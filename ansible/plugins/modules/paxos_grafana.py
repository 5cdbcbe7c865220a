#!/usr/bin/python
"""An Ansible module that queries Grafana without revealing its password to an impostor. It must run on Python 3.9."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import pwd
import re
import socket
import time
from typing import Any
from urllib.parse import urlsplit

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: paxos_grafana
short_description: Send a GET request as admin to the Grafana on this host
description:
  - Any local user can take Grafana's port while it is free. This module connects first, and sends the password only if
    the other end of that connection belongs to Grafana's account. It uses no proxy and follows no redirect.
  - The result has the HTTP C(status), which is -1 without a response, and the C(json) of a successful response.
options:
  url: {description: An HTTP URL on this host., type: str, required: true}
  account: {description: The user that runs Grafana., type: str, required: true}
  password: {description: The admin password., type: str, required: true}
  status_code: {description: The statuses that count as success., type: list, elements: int, default: [200]}
"""

TIMEOUT_S = 30


def find_peer_uid(module: AnsibleModule, connection: socket.socket) -> int:
    """Return the ID of the local user that has accepted a TCP connection."""
    server, client = ("[{}]:{}".format(*address) for address in (connection.getpeername(), connection.getsockname()))
    command = [module.get_bin_path("ss", required=True), "-Htne", "state", "established", "src", server, "dst", client]
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        # A socket has no inode until it is accepted. ss omits the ID of root.
        if match := re.search(r"(?:uid:(\d+) )?ino:[1-9]", module.run_command(command, check_rc=True)[1]):
            return int(match[1] or 0)
        time.sleep(0.1)
    raise TimeoutError("no process on this host accepted the connection")


def query(module: AnsibleModule) -> dict[str, Any]:
    """Send the request, and return the module's result."""
    url, account = urlsplit(module.params["url"]), module.params["account"]
    with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=TIMEOUT_S)) as connection:
        connection.connect()
        if (uid := find_peer_uid(module, connection.sock)) != pwd.getpwnam(account).pw_uid:
            raise PermissionError(
                f"the port belongs to user {uid}, not to {account}, so the password was not sent; set grafana_port"
            )
        credentials = base64.b64encode(f"admin:{module.params['password']}".encode()).decode()
        target = url._replace(scheme="", netloc="").geturl()
        connection.request("GET", target, headers={"Authorization": f"Basic {credentials}"})
        response = connection.getresponse()
        return {"status": response.status, "json": json.load(response) if response.status == 200 else None}


def main() -> None:
    """Run the module."""
    options: dict[str, Any] = {
        "url": {"required": True},
        "account": {"required": True},
        "password": {"required": True, "no_log": True},
        "status_code": {"type": "list", "elements": "int", "default": [200]},
    }
    module = AnsibleModule(options)
    try:
        result = query(module)
    except (OSError, KeyError, ValueError, http.client.HTTPException) as error:
        module.fail_json(msg=f"{module.params['url']}: {error}", status=-1)
    if result["status"] not in module.params["status_code"]:
        module.fail_json(msg=f"{module.params['url']}: status {result['status']}", **result)
    module.exit_json(changed=False, **result)


if __name__ == "__main__":
    main()
