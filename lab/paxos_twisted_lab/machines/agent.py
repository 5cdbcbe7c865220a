"""The fault injection agent, which runs on each node's host during failover tests.

    python -m paxos_twisted_lab.machines.agent CONFIG [heal]

The agent serves one `paxos_twisted_lab.machines.channel` at a time. It heals its host whenever the controller
disconnects or falls silent. If the agent itself is killed, its systemd unit runs the `heal` command.
"""

import json
import os
import platform
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
import psutil

from paxos_twisted_lab.host_load import read_boot_ns, sample_host
from paxos_twisted_lab.machines.channel import accept_controllers, read_requests, send_reply

DATA_MB_MAX: Final = 4096
"""Size of the largest file system that the agent may fill. A larger one is probably the system disk."""

EXIT_TIMEOUT_S: Final = 20.0
"""Maximum time to wait for a stopped or killed node to exit."""


class HostConfig(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of `agent.json`, which the `crash_test` Ansible role writes."""

    channel: str
    """The name of the agent's socket."""
    login_uid: int
    """The user as whom the controller logs in."""
    cluster: str
    node_id: int
    control: list[str]
    """The command that controls the node's service: systemctl or an equivalent."""
    unit: str
    runtime_unit_dir: str
    """The directory for temporary systemd drop-ins, or "" if the node does not run under systemd."""
    config: str
    """The path of a cluster configuration with credentials."""
    state_dir: str
    """The parent of the node's data directory."""


class Host:
    """The faults that can be injected into one cluster's node without affecting anything else on its host."""

    def __init__(self, config: HostConfig) -> None:
        self.config = config
        self._state_dir = Path(config.state_dir)
        self._filler = self._state_dir / "crash-test-filler"
        self._table = "paxos_crash_test_" + re.sub(r"[^A-Za-z0-9]", lambda match: f"_{ord(match[0]):x}", config.cluster)
        self._can_filter = os.geteuid() == 0 and shutil.which("nft") is not None

    def describe(self) -> dict[str, Any]:
        """Describe this host, including the faults that it supports."""
        size_mb = shutil.disk_usage(self._state_dir).total >> 20
        system = platform.freedesktop_os_release().get("PRETTY_NAME", platform.system())
        return {
            "text": f"{system}, Linux {platform.release()}, {platform.machine()}, Python {platform.python_version()}",
            "is_root": os.geteuid() == 0,
            "can_filter": self._can_filter,
            "has_small_disk": os.path.ismount(self._state_dir) and size_mb <= DATA_MB_MAX,
            "boot_ns": read_boot_ns(),
            "node_count": count_deployed_nodes(),
        }

    def set_restarts(self, *, enabled: bool) -> None:
        """Turn systemd's automatic restarts on or off. Without them, a killed node stays down until it is healed."""
        if not self.config.runtime_unit_dir:
            return
        drop_in = Path(self.config.runtime_unit_dir, f"{self.config.unit}.d", "crash-test.conf")
        if enabled != drop_in.exists():
            return
        if enabled:
            drop_in.unlink()
        else:
            drop_in.parent.mkdir(parents=True, exist_ok=True)
            drop_in.write_text("[Service]\nRestart=no\n")
        run(*self.config.control, "daemon-reload")

    def inject(self, kind: str, options: Mapping[str, Any]) -> None:
        """Inject a fault without waiting for its effect. `paxos_twisted_lab.faults` defines the kinds."""
        if kind in ("kill", "pause"):
            self._control("kill", f"--signal={'KILL' if kind == 'kill' else 'STOP'}")
        elif kind == "stop":
            self._control("stop", "--no-block")
        elif kind == "disk-full":
            self._fill_disk()
        else:  # Filter only the cluster's ports, so that SSH and other clusters stay reachable.
            hooks = {"both": ["input", "output"], "in": ["input"], "out": ["output"]}[options.get("direction", "both")]
            run("nft", "--file", "-", text=build_ruleset(self._table, hooks, options))

    def wait_exited(self, kind: str) -> None:
        """Wait until a killed or stopped node is reported as down. Until then, a start request has no effect."""
        deadline = time.monotonic() + EXIT_TIMEOUT_S
        while kind in ("kill", "stop") and time.monotonic() < deadline:
            if self._control("is-active", check=False).strip() in ("inactive", "failed"):
                return
            time.sleep(0.01)

    def heal(self) -> None:
        """Remove the faults that the agent injects, and start the node."""
        if self._can_filter:
            run("nft", "delete", "table", "inet", self._table, check=False)
        self._filler.unlink(missing_ok=True)
        self._control("kill", "--signal=CONT", check=False)
        self._control("start", "--no-block", check=False)

    def clear_message_faults(self) -> None:
        """Remove the faults that the controller has injected through the node's admin API."""
        paxosctl = str(Path(sys.executable).with_name("paxosctl"))
        run(paxosctl, "--config", self.config.config, "fault", str(self.config.node_id), "clear", check=False)

    def run_client(self, requests: int, seed: int) -> Any:
        """Run `paxos_twisted_lab.machines.remote_client` and return its result."""
        command = sys.executable, "-m", "paxos_twisted_lab.machines.remote_client", self.config.config
        return json.loads(run(*command, str(requests), str(seed)))

    def _control(self, *arguments: str, check: bool = True) -> str:
        return run(*self.config.control, *arguments, self.config.unit, check=check)

    def _fill_disk(self) -> None:
        """Fill the data disk, including the space that the node reserves as ballast."""
        self._allocate_free_space()
        for ballast in self._state_dir.rglob("ballast"):
            ballast.unlink()
        self._allocate_free_space()

    def _allocate_free_space(self) -> None:
        chunk_size = shutil.disk_usage(self._state_dir).free
        with self._filler.open("ab") as file:
            allocated = file.tell()
            while chunk_size >= 1024:
                try:
                    os.posix_fallocate(file.fileno(), allocated, chunk_size)
                    allocated += chunk_size
                except OSError:
                    chunk_size //= 2


def serve_controller(host: Host, connection: socket.socket) -> None:
    """Handle requests sequentially. Heal the host unless the controller's last request says that it has done so."""
    action = ""
    try:
        for request in read_requests(connection):
            action = request["action"]
            if action == "done":
                return
            handle_request(host, connection, request)
    finally:
        if action != "done":
            host.heal()
            host.clear_message_faults()


def handle_request(host: Host, connection: socket.socket, request: Mapping[str, Any]) -> None:
    """Perform a request and send the reply."""
    try:
        if request["action"] == "describe":
            send_reply(connection, host.describe())
        elif request["action"] == "inject":
            host.inject(request["kind"], request["options"])
            send_reply(connection, {})
            host.wait_exited(request["kind"])
        elif request["action"] == "heal":
            host.heal()
            send_reply(connection, {})
        elif request["action"] == "sample-host":
            send_reply(connection, {"sample": sample_host()})
        else:
            send_reply(connection, host.run_client(request["requests"], request["seed"]))
    except OSError as error:
        send_reply(connection, {"error": str(error)})


def count_deployed_nodes() -> int:
    """Return the number of nodes that the playbooks have started on this host. Only root sees all of them."""
    return sum("PAXOS_DEPLOYMENT" in (process.info["environ"] or {}) for process in psutil.process_iter(["environ"]))


def build_ruleset(table: str, hooks: Sequence[str], options: Mapping[str, Any]) -> str:
    """Build an nftables ruleset that drops the packets on `options["ports"]`: all, a share, or those above a rate."""
    port_list, condition = ", ".join(str(int(port)) for port in options["ports"]), ""
    if "lost" in options:
        condition = f"numgen random mod 1000 < {int(options['lost'])} "
    elif "kbytes_per_s" in options:
        condition = f"limit rate over {int(options['kbytes_per_s'])} kbytes/second "
    lines = [f"table inet {table} {{"]
    for hook in hooks:
        lines += [f"chain {hook}_fault {{", f"{condition}drop", "}"]
        lines += [f"chain {hook} {{", f"type filter hook {hook} priority -300"]
        lines += [f"tcp {field} {{ {port_list} }} goto {hook}_fault" for field in ("dport", "sport")] + ["}"]
    return "\n".join([*lines, "}"]) + "\n"


def run(*command: str, text: str | None = None, check: bool = True) -> str:
    """Run a command and return its stdout."""
    result = subprocess.run(command, input=text or "", capture_output=True, text=True, check=False)
    if check and result.returncode:
        raise OSError(f"{' '.join(command)} exited with code {result.returncode}: {' '.join(result.stderr.split())}")
    return result.stdout


def main(config_path: str, command: str = "serve") -> None:
    """Run the agent, or only undo its changes."""
    host = Host(msgspec.json.decode(Path(config_path).read_bytes(), type=HostConfig))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        if command == "serve":
            host.set_restarts(enabled=False)
            for connection in accept_controllers(host.config.channel, host.config.login_uid):
                serve_controller(host, connection)
    finally:
        host.set_restarts(enabled=True)
        host.heal()


if __name__ == "__main__":
    main(*sys.argv[1:])
