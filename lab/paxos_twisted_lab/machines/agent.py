"""Breaks the machine that it runs on when it is told to. Only for crash tests; it runs as root.

It takes one connection. The first line is the token, each further one an order in JSON, and each order gets a line as
its answer. When the connection ends, so does the agent. Then, or whatever else has ended it, its unit calls
`python -m paxos_twisted_lab.machines.agent mend`: so nothing stays broken when the machine with the story dies.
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
"""While this is there, systemd does not start a node that has died: else it would be back before anybody noticed."""
TABLE: Final = "paxos_crash_test"
DATA: Final = Path("/var/lib/paxosnode")
FILLER: Final = DATA / "crash-test-filler"
DATA_MB_MAX: Final = 4096
"""A larger disk is not filled: that would be somebody's system disk."""

WAIT_S: Final = 600.0
"""Somebody must connect by then."""
SILENCE_S: Final = 5
"""The other machine is asked so often whether it is still there, and is taken for dead after three times."""
GONE_S: Final = 20.0
"""A node that was told to stop has ended by then."""

Lines = BufferedRWPair


def serve(address: Address, token: str) -> None:
    """Take orders until the connection ends."""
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
    """Whether the other side knows the token. Whoever says nothing does not."""
    try:
        return hmac.compare_digest(lines.readline(len(token) + 2).strip(), token.encode())
    except OSError:
        return False


def watch(connection: socket.socket) -> None:
    """Notice when the machine at the other end has died."""
    connection.settimeout(None)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    tune_keepalive(connection, interval_s=SILENCE_S, probes=3)


def obey(lines: Lines) -> None:
    """One order after the other."""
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
    """A line of JSON."""
    lines.write(json.dumps(value).encode() + b"\n")
    lines.flush()


def about() -> dict[str, Any]:
    """What this machine is, and whether its disk may be filled."""
    size_mb = shutil.disk_usage(DATA).total >> 20
    system = platform.freedesktop_os_release().get("PRETTY_NAME", platform.system())
    text = f"{system}, Linux {platform.release()}, {platform.machine()}, Python {platform.python_version()}"
    return {"text": text, "has_small_disk": os.path.ismount(DATA) and size_mb <= DATA_MB_MAX}


def strike(kind: str, options: Mapping[str, Any]) -> None:
    """Break something, as fast as possible. The kinds are those of `paxos_twisted_lab.faults`."""
    if kind in ("kill", "freeze"):
        run("systemctl", "kill", f"--signal={'KILL' if kind == 'kill' else 'STOP'}", UNIT)
    elif kind == "stop":
        run("systemctl", "stop", "--no-block", UNIT)
    elif kind == "full":
        fill_disk()
    else:  # nothing but the ports of the cluster: ssh and we go on
        ways = {"both": ["input", "output"], "in": ["input"], "out": ["output"]}[options.get("way", "both")]
        run("nft", "--file", "-", text=rules(ways, options["ports"], int(options.get("lost", 1000))))


def rules(ways: Sequence[str], ports: Sequence[int], lost: int) -> str:
    """For nft: so many of a thousand packets do not pass."""
    places = ", ".join(str(int(port)) for port in ports)
    dice = f"numgen random mod 1000 < {lost} " if lost < 1000 else ""
    lines = [f"table inet {TABLE} {{"]
    for way in ways:
        lines += [f"chain {way} {{", f"type filter hook {way} priority -300"]
        lines += [f"tcp {end} {{ {places} }} {dice}drop" for end in ("dport", "sport")] + ["}"]
    return "\n".join([*lines, "}"]) + "\n"


def fill_disk() -> None:
    """Take all that is left, and also what the node holds back for such a day."""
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
    """systemd starts no node that it takes for alive."""
    deadline = time.monotonic() + GONE_S
    while kind in ("kill", "stop") and time.monotonic() < deadline:
        if run("systemctl", "is-active", UNIT, check=False).strip() in ("inactive", "failed"):
            return
        time.sleep(0.01)


def mend() -> None:
    """Undo whatever was done."""
    run("nft", "delete", "table", "inet", TABLE, check=False)
    FILLER.unlink(missing_ok=True)
    run("systemctl", "kill", "--signal=CONT", UNIT, check=False)
    run("systemctl", "start", "--no-block", UNIT, check=False)


def leave() -> None:
    """The same, and let systemd start dead nodes again."""
    NO_RESTART.unlink(missing_ok=True)
    run("systemctl", "daemon-reload")
    mend()


def notify(text: str) -> None:
    """Tell the service manager."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.sendto(text.encode(), "\0" + address[1:] if address.startswith("@") else address)


def run(*command: str, text: str | None = None, check: bool = True) -> str:
    """Run a command and return what it printed."""
    done = subprocess.run(command, input=text or "", capture_output=True, text=True, check=False)
    if check and done.returncode:
        raise OSError(f"{' '.join(command)} failed with {done.returncode}: {' '.join(done.stderr.split())}")
    return done.stdout


if __name__ == "__main__":
    if sys.argv[1] == "mend":
        leave()
    else:
        serve(parse_address(sys.argv[1]), os.environ["PAXOS_AGENT_TOKEN"])
