"""A program as a node: a process that reads messages on its standard input and writes them on its standard output.

It may be wrong in any way. It is watched, read no faster than it is understood, and killed with all its children."""

import asyncio
import contextlib
import errno
import os
import shlex
import signal
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from paxos_twisted.common.portability import die_with_parent
from paxos_twisted.common.sanitize import visible
from paxos_twisted_lab.maelstrom.network import Misbehaved

LINE_BYTES_MAX: Final = 4 * 1024 * 1024
"""A longer line is no message."""

UNREAD_BYTES_MAX: Final = 16 * 1024 * 1024
"""A program that leaves more unread hangs."""

MEMORY_BYTES_MAX: Final = 1024 * 1024 * 1024

LINES_AT_ONCE: Final = 100
"""Then others have their turn."""

LOG_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of what a program writes to standard error. The rest is read and forgotten."""

LOG_PAUSE_S: Final = 0.005
"""Between two pieces of it: whoever writes faster has to wait."""

LAST_WORDS: Final = 200
"""Letters of the last line of standard error that are quoted."""


def command_of(text: str) -> list[str]:
    """What starts a submission: a file, or a command with arguments. Files are named by their whole paths, as each node
    runs in a folder of its own.

    Raises:
        Misbehaved: nothing can be started by that.
    """
    words = [text] if Path(text).exists() else shlex.split(text)
    if not words:
        raise Misbehaved("there is no program with an empty name")
    first, rest = Path(words[0]), [str(Path(word).absolute()) if Path(word).is_file() else word for word in words[1:]]
    if first.is_dir():
        raise Misbehaved(f"{first} is a folder; name the program in it")
    if not first.exists():
        return [words[0], *rest]  # the shell's path may have it
    if os.access(first, os.X_OK):
        return [str(first.absolute()), *rest]
    with first.open("rb") as file:
        head = file.readline(LAST_WORDS)
    if not head.startswith(b"#!"):
        raise Misbehaved(
            f"{first} is not executable; type chmod +x {shlex.quote(str(first))}, or name what runs it, as in "
            f'"python3 {first}"'
        )
    return [*shlex.split(head[2:].decode(errors="replace")), str(first.absolute()), *rest]


class Program:
    """One process.

    Args:
        node: its name.
        on_line: takes what it writes, line by line; may raise Misbehaved.
        on_trouble: is told once why it misbehaves.
    """

    def __init__(self, node: str, on_line: Callable[[str, bytes], object], on_trouble: Callable[[str], object]) -> None:
        self.node = node
        self._on_line = on_line
        self._on_trouble = on_trouble
        self._process: asyncio.subprocess.Process | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._last_words = b""

    async def start(self, command: Sequence[str], folder: Path, log: Path) -> None:
        """Start it.

        Args:
            folder: where it runs.
            log: file for what it writes to standard error.

        Raises:
            Misbehaved: it cannot be started.
        """
        folder.mkdir(parents=True, exist_ok=True)
        try:
            process = await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                cwd=folder,
                limit=LINE_BYTES_MAX,
                start_new_session=True,
                preexec_fn=partial(die_with_parent, os.getpid()),
            )
        except (OSError, ValueError) as error:
            why = _why(error, Path(command[0]))
            raise Misbehaved(f"{shlex.join(command)} cannot be started: {why}") from None
        self._process = process
        jobs = (self._listen(process), self._keep_log(process, log), self._weigh(process))
        self._tasks = [asyncio.create_task(job) for job in jobs]

    def say(self, line: bytes) -> None:
        """Write a line to its standard input.

        Raises:
            Misbehaved: it does not read.
        """
        assert self._process is not None
        pipe = self._process.stdin
        assert pipe is not None
        if pipe.is_closing():
            return  # it has ended, and `_listen` says so
        unread = pipe.transport.get_write_buffer_size()
        if unread > UNREAD_BYTES_MAX:
            raise Misbehaved(f"{self.node} does not read its standard input: {unread >> 20} MB wait for it")
        pipe.write(line + b"\n")

    async def kill(self) -> None:
        """End it, and all that it has started."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS reports EPERM for zombies.
                os.killpg(self._process.pid, signal.SIGKILL)
            while self._process.returncode is None:  # its `wait` would wait for the pipes as well, which nobody reads
                await asyncio.sleep(0.002)
            self._process._transport.close()  # type: ignore[attr-defined]
            self._process = None

    async def _listen(self, process: asyncio.subprocess.Process) -> None:
        """Hand over what it writes, until it ends."""
        assert process.stdout is not None
        lines = 0
        try:
            while line := await process.stdout.readline():
                lines += 1
                if lines % LINES_AT_ONCE == 0:
                    await asyncio.sleep(0)
                if line.strip():
                    self._on_line(self.node, line.rstrip())
            raise Misbehaved(await self._end_of(process))
        except ValueError:  # what asyncio makes of a line without an end
            self._on_trouble(
                f"{self.node} has written a line of more than {LINE_BYTES_MAX >> 20} MB: that is no message"
            )
        except Misbehaved as error:
            self._on_trouble(str(error))

    async def _end_of(self, process: asyncio.subprocess.Process) -> str:
        """How it has ended, and its last words."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), 1)
        code = process.returncode
        if code is None:
            return f"{self.node} has closed its standard output"
        await asyncio.wait([self._tasks[1]], timeout=1)  # it may have said why
        how = f"was killed by {signal.Signals(-code).name}" if code < 0 else f"has ended, with exit code {code}"
        lines = self._last_words.decode(errors="replace").strip().splitlines()
        return f"{self.node} {how}" + (f". Its last words: {visible(lines[-1].strip()[:LAST_WORDS])}" if lines else "")

    async def _keep_log(self, process: asyncio.subprocess.Process, log: Path) -> None:
        assert process.stderr is not None
        with log.open("ab", buffering=0) as file:
            while piece := await process.stderr.read(65_536):
                file.write(piece[: max(LOG_BYTES_MAX - file.tell(), 0)])
                self._last_words = (self._last_words + piece)[-4096:]
                await asyncio.sleep(LOG_PAUSE_S)

    async def _weigh(self, process: asyncio.subprocess.Process) -> None:
        """Stop it before it fills the memory."""
        with contextlib.suppress(psutil.Error):
            while True:
                await asyncio.sleep(0.25)
                if psutil.Process(process.pid).memory_info().rss > MEMORY_BYTES_MAX:
                    self._on_trouble(f"{self.node} uses more than {MEMORY_BYTES_MAX >> 20:,} MB of memory")
                    return


def _why(error: Exception, program: Path) -> str:
    if isinstance(error, OSError) and error.errno == errno.ENOEXEC:
        return "it is no program for this machine, and its first line does not begin with #!"
    if isinstance(error, FileNotFoundError) and program.exists():
        return "its first line names a program that does not exist"
    return (isinstance(error, OSError) and error.strerror) or str(error)
