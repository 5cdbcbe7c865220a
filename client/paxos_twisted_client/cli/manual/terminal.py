"""The interface of the input sources of manual mode, and the source that reads a pipe."""

import queue
import threading
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol, TextIO

from rich.console import Console
from rich.text import Text
from twisted.internet.defer import Deferred

from paxos_twisted.common.text_input import FileError, decode_lines

LINE_CHARS_MAX: Final = 1024 * 1024
"""Maximum length of a piped line. It has room for two of the store's largest values with every byte escaped."""

_STDIN_NAME: Final = "<stdin>"


class PromptCanceledError(Exception):
    """The user pressed Ctrl-C to discard the current command."""


def print_line(console: Console, line: Text, *, wrap: bool = True) -> None:
    """Print a line, styled and word-wrapped on a terminal, and exactly as it is otherwise."""
    if console.file.isatty():
        console.print(line, soft_wrap=not wrap)
    else:
        # Rich would replace tabs with spaces, and takes a pipe for a terminal if FORCE_COLOR is set.
        console.file.write(line.plain + "\n")
        console.file.flush()


def is_comment(line: str) -> bool:
    """Return whether a line is a comment, in input that consists of commands. Free text has no comments."""
    return line.lstrip().startswith("#")


class Terminal(Protocol):
    """A source of input lines. Its read methods raise `PromptCanceledError` on Ctrl-C."""

    is_interactive: bool

    async def read_command(self) -> str | None:
        """Return the next command line, or None at the end of input."""
        ...

    async def read_argument(self, label: str, completions: Iterable[str]) -> str | None:
        """Prompt with `label` and return the response, or None if there is none."""
        ...

    def locate(self, error: str) -> str:
        """Return the message for an error in the latest line, with its number if the user has not just typed it."""
        ...

    def print_above_prompt(self, show: Callable[[], None]) -> None:
        """Call `show` to print output without disturbing the line being edited."""
        ...


class PipeTerminal:
    """Input from a pipe or file. A thread reads lines on demand, because a reactor cannot poll regular files."""

    is_interactive = False

    def __init__(self, reactor: Any, file: TextIO) -> None:
        self.error: FileError | None = None
        """The reason why the input has ended early, if it is unreadable, is not text or has an overlong line."""
        self._reactor = reactor
        # Without this reference, Python closes the file at exit, and aborts if the thread is still reading from it.
        self._file = file
        self._lines = decode_lines(file.buffer, _STDIN_NAME, LINE_CHARS_MAX)
        self._line_number = 0
        self._read_requests: queue.SimpleQueue[Deferred[str | None]] = queue.SimpleQueue()
        # Use a daemon thread, so that a blocked read does not prevent the process from exiting.
        threading.Thread(target=self._read_loop, name="stdin", daemon=True).start()

    async def read_command(self) -> str | None:
        """Return the next line that is not blank, without its line end, or None at the end of input."""
        line: Deferred[str | None] = Deferred()
        self._read_requests.put(line)
        return await line

    async def read_argument(self, label: str, completions: Iterable[str]) -> str | None:
        """Return None. A script cannot see a prompt, so its next line is another command, not a response."""
        return None

    def locate(self, error: str) -> str:
        return str(FileError(_STDIN_NAME, self._line_number, error))

    def print_above_prompt(self, show: Callable[[], None]) -> None:
        show()

    def _read_loop(self) -> None:
        while True:
            request = self._read_requests.get()
            line = self._read_line()
            self._reactor.callFromThread(request.callback, line)
            if line is None:
                return

    def _read_line(self) -> str | None:
        try:
            for number, line in self._lines:
                if line.strip():
                    self._line_number = number
                    return line.removesuffix("\n")
        except FileError as error:
            self.error = error
        return None
