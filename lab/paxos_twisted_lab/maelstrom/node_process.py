"""A Maelstrom node: a subprocess that exchanges messages over stdin and stdout.

The program may be arbitrarily buggy, so its output and memory are limited and it is killed with its whole process
group.
"""

import contextlib
import errno
import os
import re
import shlex
import signal
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import psutil

from paxos_twisted.common.lazy_module import LazyModule
from paxos_twisted.common.portability import die_with_parent
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted_lab.maelstrom.history import InconclusiveError
from paxos_twisted_lab.maelstrom.network import NodeProtocolError

if TYPE_CHECKING:
    import asyncio
else:
    asyncio = LazyModule("asyncio")

LINE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum length of a message."""

UNREAD_BYTES_MAX: Final = 16 * 1024 * 1024
"""Maximum stdin backlog. A node that exceeds it is hung or cannot keep up."""

MEMORY_BYTES_MAX: Final = 1024 * 1024 * 1024

LINES_PER_YIELD: Final = 100
"""Number of lines to process before yielding to the event loop."""

LOG_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of a node's stderr log. Further output is discarded."""

LOG_READ_INTERVAL_S: Final = 0.005
"""Delay between reads from stderr, which throttles nodes that log excessively."""

EXCERPT_CHARS_MAX: Final = 200
"""Maximum length of the stderr excerpt in an error message, and of a shebang line."""

STDERR_TAIL_BYTES: Final = 65_536

CRASH_PATTERN: Final = re.compile(
    r"^(?:(?:panic|fatal error): .*|thread .* panicked at .*\n.*|\S.*$(?=\n[ \t]+at ))", re.MULTILINE
)
"""The cause of a crash in Go, in Rust, and in Java or JavaScript. These runtimes print it before the stack trace."""

TRACEBACK_PATTERN: Final = re.compile(r'^  File "(.*)", (line \d+).*\n(?:    .*\n)*(\S.*)', re.MULTILINE)
"""The innermost file and line of a Python traceback, and its exception."""


def parse_command(text: str) -> list[str]:
    """Convert a file name or command line to an argument list.

    File paths are made absolute, because each node has its own working directory.

    Raises:
        NodeProtocolError: The text is empty, or names a directory or a file that cannot be run.
    """
    args = [text] if Path(text).exists() else shlex.split(text)
    if not args:
        raise NodeProtocolError("the program name is empty")
    program, program_args = (
        Path(args[0]),
        [str(Path(arg).absolute()) if Path(arg).is_file() else arg for arg in args[1:]],
    )
    if program.is_dir():
        raise NodeProtocolError(f"{program} is a directory; specify a program file")
    if not program.exists():
        return [args[0], *program_args]  # The program may be on PATH.
    if os.access(program, os.X_OK):
        return [str(program.absolute()), *program_args]
    with program.open("rb") as file:
        first_line = file.readline(EXCERPT_CHARS_MAX)
    if not first_line.startswith(b"#!"):
        raise NodeProtocolError(
            f"{program} is not executable; run chmod +x {shlex.quote(str(program))}, or specify an interpreter, as in "
            f'"python3 {program}"'
        )
    return [*shlex.split(first_line[2:].decode(errors="replace")), str(program.absolute()), *program_args]


class NodeProcess:
    """A supervised node subprocess.

    Args:
        node: The node's name.
        on_line: Called with the name and each line of stdout. It may raise `NodeProtocolError`.
        on_error: Called with the error if the node exits, violates the protocol or exceeds a limit.
    """

    def __init__(
        self, node: str, on_line: Callable[[str, bytes], object], on_error: Callable[[Exception], object]
    ) -> None:
        self.node = node
        self._on_line = on_line
        self._on_error = on_error
        self._process: asyncio.subprocess.Process | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._stderr_tail = b""

    @property
    def pid(self) -> int | None:
        """The process ID, or None if the node is not running."""
        return None if self._process is None else self._process.pid

    async def start(self, command: Sequence[str], directory: Path, log: Path) -> None:
        """Start the process.

        Args:
            command: The argument list.
            directory: The working directory.
            log: The file to which stderr is appended.

        Raises:
            NodeProtocolError: The process could not be started.
            InconclusiveError: The host has run out of processes, memory or file descriptors.
        """
        directory.mkdir(parents=True, exist_ok=True)
        try:
            process = await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                cwd=directory,
                limit=LINE_BYTES_MAX,
                start_new_session=True,
                preexec_fn=partial(die_with_parent, os.getpid()),
            )
        except (OSError, ValueError) as error:
            reason = _describe_spawn_error(error, Path(command[0]))
            if isinstance(error, OSError) and error.errno in (errno.EAGAIN, errno.ENOMEM, errno.EMFILE, errno.ENFILE):
                raise InconclusiveError(f"the host lacks the resources to start {self.node}: {reason}") from None
            raise NodeProtocolError(f"cannot start {shlex.join(command)}: {reason}") from None
        self._process = process
        jobs = (self._read_stdout(process), self._read_stderr(process, log), self._monitor_memory(process))
        self._tasks = [asyncio.create_task(job) for job in jobs]

    def send_line(self, line: bytes) -> None:
        """Write a line to the node's stdin.

        Raises:
            InconclusiveError: The node has too much unread input.
        """
        assert self._process is not None
        pipe = self._process.stdin
        assert pipe is not None
        if pipe.is_closing():
            return  # The process has exited, which `_read_stdout` reports.
        unread = pipe.transport.get_write_buffer_size()
        if unread > UNREAD_BYTES_MAX:
            raise InconclusiveError(f"{self.node} is not keeping up with stdin: {unread >> 20} MB are buffered")
        pipe.write(line + b"\n")

    def find_exception(self) -> str:
        """Return the cause of the last stack trace on stderr, or "" if there is none."""
        stderr = self._stderr_tail.decode(errors="replace")
        causes = [f"{cause} ({Path(file).name}, {line})" for file, line, cause in TRACEBACK_PATTERN.findall(stderr)]
        causes += CRASH_PATTERN.findall(stderr)
        return _format_cause(causes[-1]) if causes else ""

    async def kill(self) -> None:
        """Kill the process and its process group."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS reports EPERM for zombies.
                os.killpg(self._process.pid, signal.SIGKILL)
            # `wait` would also wait for the pipes, which are no longer being drained.
            while self._process.returncode is None:
                await asyncio.sleep(0.002)
            self._process._transport.close()  # type: ignore[attr-defined]
            assert self._process.stdin is not None
            with contextlib.suppress(OSError):  # Unread input causes an error, which asyncio would otherwise log.
                await asyncio.wait_for(self._process.stdin.wait_closed(), 1)
            self._process = None

    async def _read_stdout(self, process: "asyncio.subprocess.Process") -> None:
        """Pass each line of stdout to the callback, and report an error when the stream ends."""
        assert process.stdout is not None
        lines = 0
        try:
            while line := await process.stdout.readline():
                lines += 1
                if lines % LINES_PER_YIELD == 0:
                    await asyncio.sleep(0)
                if line.strip():
                    self._on_line(self.node, line.rstrip())
            text = await self._describe_exit(process)
            if process.returncode != -signal.SIGKILL:
                raise NodeProtocolError(text)
            self._on_error(InconclusiveError(f"the host may be out of memory: {text}"))
        except ValueError:  # `readline` raises this when a line exceeds the limit.
            self._on_error(NodeProtocolError(f"{self.node} wrote a line longer than {LINE_BYTES_MAX >> 20} MB"))
        except NodeProtocolError as error:
            self._on_error(error)

    async def _describe_exit(self, process: "asyncio.subprocess.Process") -> str:
        """Describe how the process exited, including the likely cause from its stderr."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), 1)
        code = process.returncode
        if code is None:
            return f"{self.node} closed its stdout"
        await asyncio.wait([self._tasks[1]], timeout=1)  # Drain stderr, which may contain the cause.
        status = f"was killed by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"
        stderr = self._stderr_tail.decode(errors="replace").strip()
        lines = CRASH_PATTERN.findall(stderr) or stderr.splitlines()
        return f"{self.node} {status}" + (f". From stderr: {_format_cause(lines[-1])}" if lines else "")

    async def _read_stderr(self, process: "asyncio.subprocess.Process", log: Path) -> None:
        assert process.stderr is not None
        with log.open("ab", buffering=0) as file:
            while chunk := await process.stderr.read(65_536):
                file.write(chunk[: max(LOG_BYTES_MAX - file.tell(), 0)])
                self._stderr_tail = (self._stderr_tail + chunk)[-STDERR_TAIL_BYTES:]
                await asyncio.sleep(LOG_READ_INTERVAL_S)

    async def _monitor_memory(self, process: "asyncio.subprocess.Process") -> None:
        """Report an error if the process exceeds the memory limit."""
        with contextlib.suppress(psutil.Error):
            while True:
                await asyncio.sleep(0.25)
                if psutil.Process(process.pid).memory_info().rss > MEMORY_BYTES_MAX:
                    self._on_error(
                        NodeProtocolError(f"{self.node} uses more than {MEMORY_BYTES_MAX >> 20:,} MB of memory")
                    )
                    return


def _format_cause(text: str) -> str:
    return escape_control_chars(text.replace("\n", " ").strip()[:EXCERPT_CHARS_MAX])


def _describe_spawn_error(error: Exception, program: Path) -> str:
    if isinstance(error, OSError) and error.errno == errno.ENOEXEC:
        return "it is not an executable for this platform and has no #! line"
    if isinstance(error, FileNotFoundError) and program.exists():
        return "the interpreter in its #! line does not exist"
    return (isinstance(error, OSError) and error.strerror) or str(error)
