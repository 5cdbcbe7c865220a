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

UNIT: Final = "paxosnode.service"
CLIENT_CONFIG: Final = "/etc/paxos-twisted/cluster.yml"
NO_RESTART: Final = Path(f"/run/systemd/system/{UNIT}.d/crash-test.conf")
"""A systemd drop-in that disables automatic restarts, so that a killed node stays down until it is healed."""
TABLE: Final = "paxos_crash_test"
DATA: Final = Path("/var/lib/paxosnode")
FILLER: Final = DATA / "crash-test-filler"
DATA_MB_MAX: Final = 4096
"""Size of the largest file system that the agent may fill. A larger one is probably the system disk."""

WAIT_S: Final = 600.0
"""Maximum time to wait for the controller to connect."""
SILENCE_S: Final = 5
"""Authentication timeout and TCP keepalive interval. Three missed probes close the connection."""
GONE_S: Final = 20.0
"""Maximum time to wait for a stopped or killed node to exit."""

Lines = BufferedRWPair


def serve(address: Address, token: str) -> None:
    """Accept one authenticated connection, and handle its requests until it closes."""
    NO_RESTART.parent.mkdir(parents=True, exist_ok=True)
    NO_RESTART.write_text("[Service]\nRestart=no\n")
    run("systemctl", "daemon-reload")
    family = socket.getaddrinfo(address.host, address.port)[0][0]
    with socket.create_server((address.host, address.port), family=family) as server:
        notify("READY=1")
        server.settimeout(WAIT_S)
        while True:
            connection, _ = server.accept()
            connection.settimeout(SILENCE_S)
            with connection, connection.makefile("rwb") as lines:
                if is_ours(lines, token):
                    server.close()
                    watch(connection)
                    answer(lines, about())
                    obey(lines)
                    return


def is_ours(lines: Lines, token: str) -> bool:
    """Return whether the peer sends the correct token before the timeout."""
    try:
        return hmac.compare_digest(lines.readline(len(token) + 2).strip(), token.encode())
    except OSError:
        return False


def watch(connection: socket.socket) -> None:
    """Replace the read timeout with TCP keepalives, to detect a dead controller."""
    connection.settimeout(None)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    tune_keepalive(connection, interval_s=SILENCE_S, probes=3)


def obey(lines: Lines) -> None:
    """Handle requests sequentially until the connection closes."""
    for line in lines:
        order = json.loads(line)
        try:
            if order["do"] == "strike":
                strike(order["kind"], order["options"])
                answer(lines, {})
                wait_gone(order["kind"])
            elif order["do"] == "mend":
                mend()
                answer(lines, {})
            else:
                words = [sys.executable, "-m", "paxos_twisted_lab.machines.remote_client", CLIENT_CONFIG]
                answer(lines, json.loads(run(*words, str(order["requests"]), str(order["seed"]))))
        except OSError as error:
            answer(lines, {"error": str(error)})


def answer(lines: Lines, value: Mapping[str, Any]) -> None:
    """Send `value` as one line of JSON."""
    lines.write(json.dumps(value).encode() + b"\n")
    lines.flush()


def about() -> dict[str, Any]:
    """Describe this host, including whether its data disk is safe to fill."""
    size_mb = shutil.disk_usage(DATA).total >> 20
    system = platform.freedesktop_os_release().get("PRETTY_NAME", platform.system())
    text = f"{system}, Linux {platform.release()}, {platform.machine()}, Python {platform.python_version()}"
    return {"text": text, "has_small_disk": os.path.ismount(DATA) and size_mb <= DATA_MB_MAX}


def strike(kind: str, options: Mapping[str, Any]) -> None:
    """Inject a fault without waiting for its effect. `paxos_twisted_lab.faults` defines the kinds."""
    if kind in ("kill", "freeze"):
        run("systemctl", "kill", f"--signal={'KILL' if kind == 'kill' else 'STOP'}", UNIT)
    elif kind == "stop":
        run("systemctl", "stop", "--no-block", UNIT)
    elif kind == "full":
        fill_disk()
    else:  # Filter only the cluster's ports, so that SSH and the agent stay reachable.
        ways = {"both": ["input", "output"], "in": ["input"], "out": ["output"]}[options.get("way", "both")]
        run("nft", "--file", "-", text=rules(ways, options["ports"], int(options.get("lost", 1000))))


def rules(ways: Sequence[str], ports: Sequence[int], lost: int) -> str:
    """Build an nftables ruleset that drops `loss_per_mille` of every 1,000 packets on the given ports."""
    places = ", ".join(str(int(port)) for port in ports)
    dice = f"numgen random mod 1000 < {lost} " if lost < 1000 else ""
    lines = [f"table inet {TABLE} {{"]
    for way in ways:
        lines += [f"chain {way} {{", f"type filter hook {way} priority -300"]
        lines += [f"tcp {end} {{ {places} }} {dice}drop" for end in ("dport", "sport")] + ["}"]
    return "\n".join([*lines, "}"]) + "\n"


def fill_disk() -> None:
    """Fill the data disk, including the space that the node reserves as ballast."""
    _take_the_rest()
    for ballast in DATA.rglob("ballast"):
        ballast.unlink()
    _take_the_rest()


def _take_the_rest() -> None:
    piece = shutil.disk_usage(DATA).free
    with FILLER.open("ab") as file:
        taken = file.tell()
        while piece >= 1024:
            try:
                os.posix_fallocate(file.fileno(), taken, piece)
                taken += piece
            except OSError:
                piece //= 2


def wait_gone(kind: str) -> None:
    """Wait until systemd reports a killed or stopped node as down. Until then, a start request has no effect."""
    deadline = time.monotonic() + GONE_S
    while kind in ("kill", "stop") and time.monotonic() < deadline:
        if run("systemctl", "is-active", UNIT, check=False).strip() in ("inactive", "failed"):
            return
        time.sleep(0.01)


def mend() -> None:
    """Remove all faults and start the node."""
    run("nft", "delete", "table", "inet", TABLE, check=False)
    FILLER.unlink(missing_ok=True)
    run("systemctl", "kill", "--signal=CONT", UNIT, check=False)
    run("systemctl", "start", "--no-block", UNIT, check=False)


def leave() -> None:
    """Re-enable automatic restarts and remove all faults."""
    NO_RESTART.unlink(missing_ok=True)
    run("systemctl", "daemon-reload")
    mend()


def notify(text: str) -> None:
    """Send a status notification to systemd, if `NOTIFY_SOCKET` is set."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.sendto(text.encode(), "\0" + address[1:] if address.startswith("@") else address)


def run(*command: str, text: str | None = None, check: bool = True) -> str:
    """Run a command and return its stdout."""
    done = subprocess.run(command, input=text or "", capture_output=True, text=True, check=False)
    if check and done.returncode:
        raise OSError(f"{' '.join(command)} failed with {done.returncode}: {' '.join(done.stderr.split())}")
    return done.stdout


if __name__ == "__main__":
    if sys.argv[1] == "mend":
        leave()
    else:
        serve(parse_address(sys.argv[1]), os.environ["PAXOS_AGENT_TOKEN"])
