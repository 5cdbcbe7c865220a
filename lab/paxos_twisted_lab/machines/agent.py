"""The fault injection agent, which runs as root on each host during failover tests.

The agent serves one authenticated connection. The first line is the token. Each later line is a JSON request, which
gets a one-line reply. The agent exits when the connection closes. Whenever it exits, its systemd unit runs `python -m
paxos_twisted_lab.machines.agent heal`, so faults are removed even if the controller crashes.
"""

import hmac
import json
import os
import platform
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from io import BufferedRWPair
from pathlib import Path
from typing import Any, Final

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.portability import tune_keepalive
from paxos_twisted_lab.host_load import read_boot_ns, sample_host

UNIT: Final = "paxosnode.service"
CLIENT_CONFIG: Final = "/etc/paxos-twisted/cluster.yml"
NO_RESTART_DROP_IN: Final = Path(f"/run/systemd/system/{UNIT}.d/crash-test.conf")
"""A systemd drop-in that disables automatic restarts, so that a killed node stays down until it is healed."""
NFT_TABLE: Final = "paxos_crash_test"
DATA_DIR: Final = Path("/var/lib/paxosnode")
FILLER_FILE: Final = DATA_DIR / "crash-test-filler"
DATA_MB_MAX: Final = 4096
"""Size of the largest file system that the agent may fill. A larger one is probably the system disk."""

ACCEPT_TIMEOUT_S: Final = 600.0
"""Maximum time to wait for the controller to connect."""
KEEPALIVE_INTERVAL_S: Final = 5
"""Authentication timeout and TCP keepalive interval. Three missed probes close the connection."""
EXIT_TIMEOUT_S: Final = 20.0
"""Maximum time to wait for a stopped or killed node to exit."""

Stream = BufferedRWPair


def serve(address: Address, token: str) -> None:
    """Accept one authenticated connection, and handle its requests until it closes."""
    NO_RESTART_DROP_IN.parent.mkdir(parents=True, exist_ok=True)
    NO_RESTART_DROP_IN.write_text("[Service]\nRestart=no\n")
    run("systemctl", "daemon-reload")
    family = socket.getaddrinfo(address.host, address.port)[0][0]
    with socket.create_server((address.host, address.port), family=family) as server:
        notify("READY=1")
        server.settimeout(ACCEPT_TIMEOUT_S)
        while True:
            connection, _ = server.accept()
            connection.settimeout(KEEPALIVE_INTERVAL_S)
            with connection, connection.makefile("rwb") as stream:
                if authenticate(stream, token):
                    server.close()
                    enable_keepalive(connection)
                    send_reply(stream, describe_host())
                    handle_requests(stream)
                    return


def authenticate(stream: Stream, token: str) -> bool:
    """Return whether the peer sends the correct token before the timeout."""
    try:
        return hmac.compare_digest(stream.readline(len(token) + 2).strip(), token.encode())
    except OSError:
        return False


def enable_keepalive(connection: socket.socket) -> None:
    """Replace the read timeout with TCP keepalives, to detect a dead controller."""
    connection.settimeout(None)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    tune_keepalive(connection, interval_s=KEEPALIVE_INTERVAL_S, probes=3)


def handle_requests(stream: Stream) -> None:
    """Handle requests sequentially until the connection closes."""
    for line in stream:
        request = json.loads(line)
        try:
            if request["action"] == "inject":
                inject(request["kind"], request["options"])
                send_reply(stream, {})
                wait_exited(request["kind"])
            elif request["action"] == "heal":
                heal()
                send_reply(stream, {})
            elif request["action"] == "sample-host":
                send_reply(stream, {"sample": sample_host()})
            else:
                args = [sys.executable, "-m", "paxos_twisted_lab.machines.remote_client", CLIENT_CONFIG]
                send_reply(stream, json.loads(run(*args, str(request["requests"]), str(request["seed"]))))
        except OSError as error:
            send_reply(stream, {"error": str(error)})


def send_reply(stream: Stream, value: Mapping[str, Any]) -> None:
    """Send `value` as one line of JSON."""
    stream.write(json.dumps(value).encode() + b"\n")
    stream.flush()


def describe_host() -> dict[str, Any]:
    """Describe this host, including whether its data disk is safe to fill."""
    size_mb = shutil.disk_usage(DATA_DIR).total >> 20
    system = platform.freedesktop_os_release().get("PRETTY_NAME", platform.system())
    text = f"{system}, Linux {platform.release()}, {platform.machine()}, Python {platform.python_version()}"
    return {
        "text": text,
        "has_small_disk": os.path.ismount(DATA_DIR) and size_mb <= DATA_MB_MAX,
        "boot_ns": read_boot_ns(),
    }


def inject(kind: str, options: Mapping[str, Any]) -> None:
    """Inject a fault without waiting for its effect. `paxos_twisted_lab.faults` defines the kinds."""
    if kind in ("kill", "pause"):
        run("systemctl", "kill", f"--signal={'KILL' if kind == 'kill' else 'STOP'}", UNIT)
    elif kind == "stop":
        run("systemctl", "stop", "--no-block", UNIT)
    elif kind == "disk-full":
        fill_disk()
    else:  # Filter only the cluster's ports, so that SSH and the agent stay reachable.
        hooks = {"both": ["input", "output"], "in": ["input"], "out": ["output"]}[options.get("direction", "both")]
        run("nft", "--file", "-", text=build_ruleset(hooks, options["ports"], int(options.get("lost", 1000))))


def build_ruleset(hooks: Sequence[str], ports: Sequence[int], loss_per_mille: int) -> str:
    """Build an nftables ruleset that drops `loss_per_mille` of every 1,000 packets on the given ports."""
    port_list = ", ".join(str(int(port)) for port in ports)
    sampling = f"numgen random mod 1000 < {loss_per_mille} " if loss_per_mille < 1000 else ""
    lines = [f"table inet {NFT_TABLE} {{"]
    for hook in hooks:
        lines += [f"chain {hook} {{", f"type filter hook {hook} priority -300"]
        lines += [f"tcp {port_field} {{ {port_list} }} {sampling}drop" for port_field in ("dport", "sport")] + ["}"]
    return "\n".join([*lines, "}"]) + "\n"


def fill_disk() -> None:
    """Fill the data disk, including the space that the node reserves as ballast."""
    _allocate_free_space()
    for ballast in DATA_DIR.rglob("ballast"):
        ballast.unlink()
    _allocate_free_space()


def _allocate_free_space() -> None:
    chunk_size = shutil.disk_usage(DATA_DIR).free
    with FILLER_FILE.open("ab") as file:
        allocated = file.tell()
        while chunk_size >= 1024:
            try:
                os.posix_fallocate(file.fileno(), allocated, chunk_size)
                allocated += chunk_size
            except OSError:
                chunk_size //= 2


def wait_exited(kind: str) -> None:
    """Wait until systemd reports a killed or stopped node as down. Until then, a start request has no effect."""
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    while kind in ("kill", "stop") and time.monotonic() < deadline:
        if run("systemctl", "is-active", UNIT, check=False).strip() in ("inactive", "failed"):
            return
        time.sleep(0.01)


def heal() -> None:
    """Remove all faults and start the node."""
    run("nft", "delete", "table", "inet", NFT_TABLE, check=False)
    FILLER_FILE.unlink(missing_ok=True)
    run("systemctl", "kill", "--signal=CONT", UNIT, check=False)
    run("systemctl", "start", "--no-block", UNIT, check=False)


def clean_up() -> None:
    """Re-enable automatic restarts and remove all faults."""
    NO_RESTART_DROP_IN.unlink(missing_ok=True)
    run("systemctl", "daemon-reload")
    heal()


def notify(text: str) -> None:
    """Send a status notification to systemd, if `NOTIFY_SOCKET` is set."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.sendto(text.encode(), "\0" + address[1:] if address.startswith("@") else address)


def run(*command: str, text: str | None = None, check: bool = True) -> str:
    """Run a command and return its stdout."""
    result = subprocess.run(command, input=text or "", capture_output=True, text=True, check=False)
    if check and result.returncode:
        raise OSError(f"{' '.join(command)} exited with code {result.returncode}: {' '.join(result.stderr.split())}")
    return result.stdout


if __name__ == "__main__":
    if sys.argv[1] == "heal":
        clean_up()
    else:
        serve(parse_address(sys.argv[1]), os.environ["PAXOS_AGENT_TOKEN"])
