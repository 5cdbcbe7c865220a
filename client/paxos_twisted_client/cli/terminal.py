"""Input sources for manual mode: an interactive terminal with history and completion, or a pipe."""

import asyncio
import queue
import sys
import threading
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol, TextIO

from prompt_toolkit import PromptSession
from prompt_toolkit.application import get_app_or_none, run_in_terminal
from prompt_toolkit.auto_suggest import AutoSuggestFromHistory
from prompt_toolkit.completion import Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.formatted_text import HTML
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.shortcuts import CompleteStyle
from rich.console import Console
from rich.text import Text
from twisted.internet.defer import Deferred

from paxos_twisted.common.text_input import FileError, decode_lines
from paxos_twisted.common.user_dirs import ensure_user_state_dir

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


class PromptTerminal:
    """An interactive terminal. It requires the asyncio reactor."""

    is_interactive = True

    def __init__(self, name: str, completions: dict[str, str], toolbar: Callable[[], str]) -> None:
        """Set up the prompts.

        Args:
            name: The application name, used for the prompt and the history file.
            completions: The command names, mapped to their help text.
            toolbar: Returns the text of the bottom toolbar.
        """
        self._prompt = HTML("<b><ansicyan>{}&gt;</ansicyan></b> ").format(name)
        self._toolbar = toolbar
        self._command_session: PromptSession[str] = PromptSession(
            history=_open_history(name),
            auto_suggest=AutoSuggestFromHistory(),
            completer=_CommandCompleter(completions),
            complete_style=CompleteStyle.COLUMN,
            complete_while_typing=False,
            bottom_toolbar=self._render_toolbar,
            refresh_interval=0.5,
            interrupt_exception=PromptCanceledError,  # A KeyboardInterrupt would stop the asyncio loop.
        )
        self._argument_session: PromptSession[str] = PromptSession(
            history=InMemoryHistory(),
            bottom_toolbar=self._render_toolbar,
            refresh_interval=0.5,
            interrupt_exception=PromptCanceledError,
        )

    def erase_submitted_lines(self) -> None:
        """Erase each line once it is submitted, for screens that echo it themselves."""
        self._command_session.app.erase_when_done = True

    async def read_command(self) -> str | None:
        return await self._run_prompt(self._command_session, self._prompt, None)

    async def read_argument(self, label: str, completions: Iterable[str]) -> str | None:
        return await self._run_prompt(
            self._argument_session, f"  {label}: ", _CommandCompleter(dict.fromkeys(completions, ""))
        )

    def locate(self, error: str) -> str:
        return error

    def print_above_prompt(self, show: Callable[[], None]) -> None:
        if get_app_or_none() is None:
            show()
        else:
            run_in_terminal(show)

    async def _run_prompt(self, session: PromptSession[str], text: Any, completer: Completer | None) -> str | None:
        kwargs: dict[str, Any] = {} if completer is None else {"completer": completer}
        # Twisted manages the signal handlers. In raw mode, Ctrl-C arrives as a key press anyway.
        prompt = session.prompt_async(text, handle_sigint=False, **kwargs)
        try:
            return await Deferred.fromFuture(asyncio.ensure_future(prompt))
        except EOFError:
            return None

    def _render_toolbar(self) -> str:
        return f" {self._toolbar()} "


class _CommandCompleter(Completer):
    """A completer for the first word of a line."""

    def __init__(self, completions: dict[str, str]) -> None:
        self._completions = completions

    def get_completions(self, document: Document, complete_event: object) -> Iterable[Completion]:
        prefix = document.text_before_cursor.lstrip()
        if " " in prefix:
            return
        for word, help_text in self._completions.items():
            if word.startswith(prefix.lower()):
                yield Completion(word, start_position=-len(prefix), display_meta=help_text)


def _open_history(name: str) -> History:
    """Open the user's command history file, falling back to an in-memory history."""
    try:
        path = ensure_user_state_dir() / f"{name}client-history"
        path.touch(mode=0o600)
    except OSError as error:
        print(f"cannot save command history: {error.filename}: {error.strerror}", file=sys.stderr)
        return InMemoryHistory()
    return FileHistory(str(path))
