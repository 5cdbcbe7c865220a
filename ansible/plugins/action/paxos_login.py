"""An Ansible action that describes how the controller logs in to a host. It changes nothing.

The result has these keys:

    argv     A command that runs its last argument on the host. It shares Ansible's connection, so it needs no password.
    command  A human-readable equivalent, which opens its own connection. It is empty unless the connection is SSH.
    uid      The ID of the user who logs in.
    address  With the options `host_address` and `callback_port`: the controller's address on its route to the host, if
             the host can connect to that port there, and otherwise "".
"""

import os
import re
import shlex
import socket
from contextlib import ExitStack, suppress
from typing import Any

from ansible.errors import AnsibleActionFail

from ansible.plugins.action import ActionBase


class ActionModule(ActionBase):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for action plugins."""

    _VALID_ARGS = frozenset({"host_address", "callback_port"})

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        """Log in, and return the description."""
        super().run(tmp, task_vars)
        output = self._low_level_execute_command("echo paxos-uid=`id -u`", sudoable=False)
        if not (uid := re.search(r"paxos-uid=(\d+)", output["stdout"])):
            raise AnsibleActionFail(f"cannot run id: {output['stderr']}")
        result = {"changed": False, "uid": int(uid[1]), "argv": [], "command": [], "address": ""}
        if self._connection.transport == "ssh":
            result |= {"argv": self._build_shared_command(), "command": self._build_own_command()}
            if port := self._task.args.get("callback_port"):
                result["address"] = self._call_back(self._task.args["host_address"], int(port), task_vars)
        elif self._connection.transport == "local":
            result |= {"argv": ["sh", "-c"], "address": "127.0.0.1"}
        return result

    def _build_shared_command(self) -> list[str]:
        program = self._connection.get_option("ssh_executable")
        # No public method returns the control path. pyproject.toml pins the minor version of Ansible.
        words = [os.fsdecode(word) for word in self._connection._build_command(program, "ssh")]
        options = words[words.index(program) + 1 :]  # The command may begin with sshpass.
        return [program, "-o", "BatchMode=yes", *options, "-T", self._connection.host]

    def _build_own_command(self) -> list[str]:
        get = self._connection.get_option
        words = [get("ssh_executable")]
        for word in shlex.split(" ".join(get(f"ssh_{kind}args") or "" for kind in ("", "common_", "extra_"))):
            if not re.match(r"(?i)(-o ?)?Control(Master|Persist|Path)\b", word):
                words.append(word)
            elif words[-1] == "-o":
                words.pop()
        if port := get("port"):
            words += ["-p", str(port)]
        if key := get("private_key_file"):
            words += ["-i", os.path.abspath(os.path.expanduser(key))]
        return [*words, "@".join(filter(None, [get("remote_user"), self._connection.host]))]

    def _call_back(self, host_address: str, port: int, task_vars: Any) -> str:
        try:
            family, kind, _, _, remote = socket.getaddrinfo(host_address, port, type=socket.SOCK_DGRAM)[0]
            with socket.socket(family, kind) as route:
                route.connect(remote)  # This selects a source address without sending anything.
                address: str = route.getsockname()[0]
        except OSError:
            return ""
        with ExitStack() as stack:
            with suppress(OSError):  # A running benchmark answers instead.
                stack.enter_context(socket.create_server((address, port), family=family))
            options = {"host": address, "port": port, "timeout": 2}
            result = self._execute_module("ansible.builtin.wait_for", module_args=options, task_vars=task_vars)
        return "" if result.get("failed") else address
