"""Client programs that run as subprocesses with captured output."""

import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import msgspec

from paxos_twisted_lab.local.processes import make_python_command

STOP_TIMEOUT_S: Final = 10.0
"""Time that a client gets to exit after SIGTERM before it is killed."""


class ClientProcess:
    """A client subprocess. When used as a context manager, it is killed on exit."""

    def __init__(self, program: str, arguments: Sequence[str], config: Path, output: Path) -> None:
        """Start a client such as "chatclient", with stdout in `output` and stderr in `output` plus ".err".

        Its standard input stays open for `send_line`.

        Raises:
            OSError: The process could not be started.
        """
        self.output = output
        self.errors = output.with_name(output.name + ".err")
        script = f"from paxos_twisted_client.cli.{program} import main; main()"
        with output.open("wb") as out, self.errors.open("wb") as err:
            self._process = subprocess.Popen(
                [*make_python_command(), "-c", script, *arguments, "--config", str(config)],
                stdin=subprocess.PIPE,
                bufsize=0,
                stdout=out,
                stderr=err,
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with self._process:  # This closes the pipe and waits.
            self._process.kill()

    def send_line(self, line: str) -> None:
        """Type a line. It is discarded if the client has exited."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write(f"{line}\n".encode())

    @property
    def is_running(self) -> bool:
        """Whether the process is still running."""
        return self._process.poll() is None

    def wait(self, timeout_s: float) -> int | None:
        """Wait for the process to exit. Return its exit code, or None on timeout."""
        try:
            return self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            return None

    def stop(self) -> None:
        """Terminate the process, and kill it if it does not exit in time."""
        self._process.terminate()
        if self.wait(STOP_TIMEOUT_S) is None:
            self._process.kill()
            self._process.wait()

    def text_lines(self) -> list[str]:
        """Return the complete, non-blank lines that the client has written to stdout."""
        complete_lines = self.output.read_bytes().split(b"\n")[:-1]
        return [line.decode() for line in complete_lines if line.strip()]

    def lines(self) -> list[dict[str, Any]]:
        """Parse the complete JSON lines that the client has written to stdout."""
        return [msgspec.json.decode(line, type=dict[str, Any]) for line in self.text_lines()]

    def wait_lines(self, count: int, timeout_s: float) -> bool:
        """Wait for `count` lines of output. Return False if the client exits or the timeout expires first."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            if len(self.text_lines()) >= count:
                return True
            if not self.is_running:
                break
            time.sleep(0.02)
        return len(self.text_lines()) >= count
