"""The fault injection agent, which runs on each node's host during failover tests.

    python -m paxos_twisted_lab.machines.agent CONFIG [heal]

The agent serves one `paxos_twisted_lab.machines.channel` at a time. It heals its host whenever the controller
disconnects or falls silent. If the agent itself is killed, its systemd unit runs the `heal` command.

The agent usually runs as root, and must not lend that power to two other accounts:

- Any process of the SSH user can send requests. Every field is therefore checked here, whatever the controller has
  checked already, and the agent decides from root's files which ports and which disk a fault may affect.
- The node's account owns the state directory, and can replace anything in it at any moment. The agent therefore opens
  no existing file there, and follows no symbolic link.

The agent is a service to which an SSH session connects. If the session ran the agent itself, the test would have to
store the sudo password and repeat Ansible's privilege escalation, and nothing would heal the host if the agent were
killed.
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
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Any, Final, Literal, assert_never

import msgspec
import psutil

from paxos_twisted.common.ownership import check_protected
from paxos_twisted.config.config import ConfigError, load
from paxos_twisted.storage.directory import BALLAST_FILE
from paxos_twisted_lab.harness.host_load import read_boot_ns, sample_host
from paxos_twisted_lab.machines.channel import accept_controllers, read_requests, send_reply

DATA_MB_MAX: Final = 4096
"""Size of the largest file system that the agent may fill. A larger one is probably the system disk."""

EXIT_TIMEOUT_S: Final = 20.0
"""Maximum time to wait for a stopped or killed node to exit."""

CLIENT_REQUESTS_MAX: Final = 10_000
"""Maximum number of requests of a client that the agent runs. The agent cannot heal its host in the meantime."""

KBYTES_PER_S_MAX: Final = 10_000_000
"""The highest bandwidth limit, about 80 Gbit/s. Much higher rates overflow in nftables."""


class HostConfig(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of `agent.json`, which the `crash_test` Ansible role writes.

    The playbook may be newer than the release on the host, whose agent would refuse to start with an unknown key.
    """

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
    """The path of a cluster configuration with credentials. It also determines the ports that faults may block."""
    state_dir: str
    """The parent of the node's data directory."""


class FaultOptions(msgspec.Struct):
    """The options of `paxos_twisted_lab.harness.faults.Fault` that concern the agent. Others are ignored."""

    ports: frozenset[int] = frozenset()
    direction: Literal["both", "in", "out"] = "both"
    lost: Annotated[int, msgspec.Meta(ge=0, le=1000)] | None = None
    kbytes_per_s: Annotated[int, msgspec.Meta(ge=1, le=KBYTES_PER_S_MAX)] | None = None


class InjectRequest(msgspec.Struct):
    """A request to inject a fault. `paxos_twisted_lab.harness.faults` defines the kinds."""

    kind: Literal["kill", "pause", "stop", "disk-full", "partition", "packet-loss", "bandwidth-limit"]
    options: FaultOptions


class ClientRequest(msgspec.Struct):
    """A request to run a client."""

    requests: Annotated[int, msgspec.Meta(ge=1, le=CLIENT_REQUESTS_MAX)]
    seed: int


class RequestRefusedError(Exception):
    """A request is unknown, or would affect more than this cluster's node."""


class Host:
    """The faults that can be injected into one cluster's node without affecting anything else on its host."""

    def __init__(self, config: HostConfig) -> None:
        self.config = config
        self._state_dir = Path(config.state_dir)
        self._filler: int | None = None
        """The descriptor of the file that fills the disk, or None if there is none."""
        self._table = "paxos_crash_test_" + re.sub(r"[^A-Za-z0-9]", lambda match: f"_{ord(match[0]):x}", config.cluster)
        self._can_filter = os.geteuid() == 0 and shutil.which("nft") is not None

    def describe(self) -> dict[str, Any]:
        """Describe this host, including the faults that it supports."""
        system = platform.freedesktop_os_release().get("PRETTY_NAME", platform.system())
        return {
            "text": f"{system}, Linux {platform.release()}, {platform.machine()}, Python {platform.python_version()}",
            "is_root": os.geteuid() == 0,
            "can_filter": self._can_filter,
            "has_small_disk": self._has_small_disk(),
            "boot_ns": read_boot_ns(),
            "node_count": count_deployed_nodes(),
            "preserves_data": True,  # The clients of 0.6.0 and earlier write to real accounts, keys and rooms.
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

    def inject(self, request: InjectRequest) -> None:
        """Inject a fault without waiting for its effect."""
        match request.kind:
            case "kill":
                self._control("kill", "--signal=KILL")
            case "pause":
                self._control("kill", "--signal=STOP")
            case "stop":
                self._control("stop", "--no-block")
            case "disk-full":
                self._fill_disk()
            case "partition" | "packet-loss" | "bandwidth-limit":
                self._check_ports(request.options.ports)
                run("nft", "--file", "-", text=build_ruleset(self._table, request.options))
            case _:
                assert_never(request.kind)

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
        if self._filler is not None:
            os.close(self._filler)
            self._filler = None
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

    def _check_ports(self, ports: frozenset[int]) -> None:
        """Allow only the cluster's peer and etcd ports, so that SSH and other services stay reachable."""
        check_protected(self.config.config)
        nodes = load(self.config.config).nodes
        allowed = {address.port for node in nodes for address in (node.address, node.etcd) if address}
        if not ports or not ports <= allowed:
            raise RequestRefusedError(
                f"cannot block the ports {sorted(ports)}, because the nodes in {self.config.config} use "
                f"{sorted(allowed)}; if the inventory has changed, run deploy.yml"
            )

    def _has_small_disk(self) -> bool:
        try:
            with open_directory(self._state_dir) as state_dir:
                return is_small_disk(state_dir)
        except OSError:
            # The agent follows no symbolic link to the directory, so it cannot fill such a disk. Raising the error
            # here would also prevent the faults that have nothing to do with the disk.
            return False

    def _fill_disk(self) -> None:
        """Fill the data disk, including the space that the node reserves as ballast."""
        # All steps use one descriptor, because the path could lead to another disk by the time it is used again.
        with open_directory(self._state_dir) as state_dir:
            if not is_small_disk(state_dir):
                raise RequestRefusedError(
                    f"cannot fill {self._state_dir}, because it is not a separate file system of at most "
                    f"{DATA_MB_MAX} MiB"
                )
            if self._filler is None:
                # The file has no name, so nobody can put a link or a FIFO in its place. The kernel frees its space
                # when it is closed, even if the agent is killed.
                self._filler = os.open(".", os.O_TMPFILE | os.O_WRONLY | os.O_EXCL, 0o600, dir_fd=state_dir)
            allocate_free_space(self._filler)
            with suppress(FileNotFoundError), open_directory("data", parent=state_dir) as data_dir:
                os.unlink(BALLAST_FILE, dir_fd=data_dir)
            allocate_free_space(self._filler)


@contextmanager
def open_directory(path: Path | str, parent: int | None = None) -> Iterator[int]:
    """Yield the descriptor of a directory, or raise `OSError` if `path` is anything else, even a link to one."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    except NotADirectoryError as error:
        raise OSError(f"{path} is not a directory, and the agent follows no symbolic links") from error
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def is_small_disk(directory: int) -> bool:
    """Return whether an open directory is the mount point of a file system that the agent may fill."""
    is_mount_point = os.fstat(directory).st_dev != os.stat("..", dir_fd=directory).st_dev
    space = os.fstatvfs(directory)
    return is_mount_point and (space.f_blocks * space.f_frsize) >> 20 <= DATA_MB_MAX


def allocate_free_space(file: int) -> None:
    """Extend an open file until its file system is full."""
    space = os.fstatvfs(file)
    chunk_size = space.f_bavail * space.f_frsize
    allocated = os.fstat(file).st_size
    while chunk_size >= 1024:
        try:
            os.posix_fallocate(file, allocated, chunk_size)
            allocated += chunk_size
        except OSError:
            chunk_size //= 2


def serve_controller(host: Host, connection: socket.socket) -> None:
    """Handle requests sequentially. Heal the host unless the controller's last request says that it has done so."""
    action = ""
    try:
        for request in read_requests(connection):
            action = request.get("action", "")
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
        match request.get("action"):
            case "describe":
                send_reply(connection, host.describe())
            case "inject":
                fault = msgspec.convert(request, InjectRequest)
                host.inject(fault)
                send_reply(connection, {})
                host.wait_exited(fault.kind)
            case "heal":
                host.heal()
                send_reply(connection, {})
            case "sample-host":
                send_reply(connection, {"sample": sample_host()})
            case "run-client":
                client = msgspec.convert(request, ClientRequest)
                send_reply(connection, host.run_client(client.requests, client.seed))
            case action:
                raise RequestRefusedError(f"unknown action {action!r}")
    except (OSError, ConfigError, RequestRefusedError, msgspec.ValidationError) as error:
        send_reply(connection, {"error": str(error)})


def count_deployed_nodes() -> int:
    """Return the number of nodes that the playbooks have started on this host. Only root sees all of them."""
    return sum("PAXOS_DEPLOYMENT" in (process.info["environ"] or {}) for process in psutil.process_iter(["environ"]))


def build_ruleset(table: str, options: FaultOptions) -> str:
    """Build an nftables ruleset that drops the packets on `options.ports`: all, a share, or those above a rate."""
    hooks = {"both": ["input", "output"], "in": ["input"], "out": ["output"]}[options.direction]
    port_list = ", ".join(map(str, sorted(options.ports)))
    condition = ""
    if options.lost is not None:
        condition = f"numgen random mod 1000 < {options.lost} "
    elif options.kbytes_per_s is not None:
        condition = f"limit rate over {options.kbytes_per_s} kbytes/second "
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
