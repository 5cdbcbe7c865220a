"""Requests from the controller to a service on a host, carried by an SSH session.

    python -m paxos_twisted_lab.machines.channel NAME

The session runs this module, which connects its standard streams to the service's abstract Unix socket NAME. Each line
is a JSON request or reply, or an empty heartbeat. SSH authenticates the controller, and the kernel tells each end of
the socket which user runs the other.

The socket is abstract because a home directory may have too long a path for a socket, or a file system without sockets.
"""

import json
import os
import select
import shlex
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

HEARTBEAT_INTERVAL_S: Final = 2.0
SILENCE_TIMEOUT_S: Final = 20.0
"""A service drops a controller that is silent for this long. By default, sshd takes hours to notice a dead link."""
IDLE_TIMEOUT_S: Final = 300.0
"""A service exits after this long without a controller, so that an interrupted test leaves nothing running."""
START_TIMEOUT_S: Final = 15.0
"""Maximum time to wait for a service to create its socket."""
LOGIN_TIMEOUT_S: Final = 25.0
CLOSE_TIMEOUT_S: Final = 2.0

READY: Final = "paxos-session-ready"
"""The line that ends the output of the login shell's startup files."""


class Session:
    """The controller's end of a remote command that prints `READY`, and exits at the end of its input."""

    def __init__(self, login: Sequence[str], command: Sequence[str], timeout_s: float) -> None:
        """Start `command`.

        Args:
            login: The local command that runs its last argument in the host's login shell.
            command: The remote command.
            timeout_s: The maximum time to wait for each reply.

        Raises:
            OSError: The login or the command failed.
        """
        self._socket, theirs = socket.socketpair()  # Unlike pipes, sockets have timeouts.
        self._lines = self._socket.makefile("rb")
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - closed by `close`
        self._send_lock = threading.Lock()
        self._closed = threading.Event()
        with theirs:  # The new session keeps Ctrl-C from ending SSH before the test has healed its faults.
            fd = theirs.fileno()
            self._process = subprocess.Popen(
                [*login, shlex.join(command)], stdin=fd, stdout=fd, stderr=self._errors, start_new_session=True
            )
        self._socket.settimeout(LOGIN_TIMEOUT_S)
        while not self._read_line().rstrip().endswith(READY.encode()):
            pass
        self._socket.settimeout(timeout_s)
        threading.Thread(target=self._send_heartbeats, daemon=True).start()

    def send(self, request: Mapping[str, Any]) -> None:
        """Send a request without waiting for a reply, and ignore a lost connection."""
        self._send_line(json.dumps(request).encode())

    def call(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Send a request and return the reply.

        Raises:
            OSError: The connection was lost or timed out. The session is then closed.
        """
        self.send(request)
        while not (line := self._read_line()).startswith(b"{"):  # A startup file may have left a job that prints.
            pass
        reply: dict[str, Any] = json.loads(line)
        return reply

    def close(self) -> None:
        """End the session. This may be called more than once."""
        self._closed.set()
        with suppress(OSError, subprocess.TimeoutExpired):
            self._socket.shutdown(socket.SHUT_WR)
            self._process.wait(CLOSE_TIMEOUT_S)
        self._process.kill()
        self._process.wait()
        for resource in self._lines, self._socket, self._errors:
            resource.close()

    def _send_line(self, line: bytes) -> None:
        with self._send_lock, suppress(OSError):
            self._socket.sendall(line + b"\n")

    def _send_heartbeats(self) -> None:
        while not self._closed.wait(HEARTBEAT_INTERVAL_S):
            self._send_line(b"")

    def _read_line(self) -> bytes:
        reason = "the SSH session has ended"
        if self._closed.is_set():
            raise OSError(reason)
        try:
            if (line := self._lines.readline()).endswith(b"\n"):
                return line
        except OSError as error:
            reason = str(error)
        self._errors.seek(0)
        details = self._errors.read().decode(errors="replace").strip().splitlines()[-3:]
        self.close()
        raise OSError("; ".join([reason, *details]))


def accept_controllers(name: str, uid: int) -> Iterator[socket.socket]:
    """Yield the connections of user `uid` to the socket `name`, one at a time, until the service is idle."""
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(f"\0{name}")
        server.listen()
        deadline = time.monotonic() + IDLE_TIMEOUT_S
        while (remaining_s := deadline - time.monotonic()) > 0 and select.select([server], [], [], remaining_s)[0]:
            with server.accept()[0] as connection:
                if _get_peer_uid(connection) == uid:
                    yield connection
                    deadline = time.monotonic() + IDLE_TIMEOUT_S


def read_requests(connection: socket.socket) -> Iterator[dict[str, Any]]:
    """Yield a controller's requests until it disconnects or falls silent."""
    connection.settimeout(SILENCE_TIMEOUT_S)
    with suppress(OSError), connection.makefile("rb") as lines:
        yield from (json.loads(line) for line in lines if line.endswith(b"}\n"))


def send_reply(connection: socket.socket, value: Mapping[str, Any]) -> None:
    """Send a reply. If the connection is lost, `read_requests` ends."""
    with suppress(OSError):
        connection.sendall(json.dumps(value).encode() + b"\n")


def _get_peer_uid(connection: socket.socket) -> int:
    credentials = struct.Struct("iII")
    return int(credentials.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))[1])


def main(name: str) -> None:
    """Copy data between the standard streams and the socket `name`, until either closes."""
    with socket.socket(socket.AF_UNIX) as service, suppress(ConnectionError):
        deadline = time.monotonic() + START_TIMEOUT_S
        while service.connect_ex(f"\0{name}"):
            if time.monotonic() > deadline:
                sys.exit("the service is not running")
            time.sleep(0.05)
        if _get_peer_uid(service) not in (0, os.getuid()):
            sys.exit("the service belongs to neither the SSH user nor root")
        print(READY, flush=True)
        while data := os.read(source := select.select([0, service.fileno()], [], [])[0][0], 1 << 16):
            if source == 0:
                service.sendall(data)
            else:
                sys.stdout.buffer.write(data)
                sys.stdout.buffer.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
