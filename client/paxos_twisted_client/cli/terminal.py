"""Input sources for manual mode: an interactive terminal with history and completion, or a pipe."""

import asyncio
import queue
import sys
import threading
from collections.abc import Callable, Iterable
from typing import IO, Any, Protocol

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

from paxos_twisted.common.user_dirs import own_folder


class Cancelled(Exception):
    """The user pressed Ctrl-C to discard the current command."""


def print_line(console: Console, line: Text) -> None:
    """Print a line, word-wrapped on a terminal and unwrapped otherwise."""
    console.print(line, soft_wrap=not console.is_terminal)


class Terminal(Protocol):
    """A source of input lines. Its read methods raise `PromptCanceledError` on Ctrl-C."""

    is_interactive: bool

    async def command(self) -> str | None:
        """Return the next command line, or None at the end of input."""
        ...

    async def answer(self, question: str, words: Iterable[str]) -> str | None:
        """Prompt with `label` and return the response, or None at the end of input."""
        ...

    def aside(self, show: Callable[[], None]) -> None:
        """Call `show` to print output without disturbing the line being edited."""
        ...


class PipeTerminal:
    """Input from a pipe or file. A thread reads lines on demand, because a reactor cannot poll regular files."""

    is_interactive = False

    def __init__(self, reactor: Any, file: IO[str]) -> None:
        self._reactor = reactor
        self._file = file
        self._wanted: queue.SimpleQueue[Deferred[str | None]] = queue.SimpleQueue()
        # Use a daemon thread, so that a blocked read does not prevent the process from exiting.
        threading.Thread(target=self._read, name="stdin", daemon=True).start()

    async def command(self) -> str | None:
        """Return the next line that is neither blank nor a `#` comment, or None at the end of input."""
        while (line := await self._line()) is not None:
            if line.strip() and not line.lstrip().startswith("#"):
                return line.strip()
        return None

    async def answer(self, question: str, words: Iterable[str]) -> str | None:
        """Return the next line without printing a prompt."""
        return await self._line()

    def aside(self, show: Callable[[], None]) -> None:
        show()

    async def _line(self) -> str | None:
        line: Deferred[str | None] = Deferred()
        self._wanted.put(line)
        return await line

    def _read(self) -> None:
        while True:
            wanted = self._wanted.get()
            try:
                line = self._file.readline()
            except (OSError, ValueError):
                line = ""
            self._reactor.callFromThread(wanted.callback, line.rstrip("\n") if line else None)


class PromptTerminal:
    """An interactive terminal. It requires the asyncio reactor."""

    is_interactive = True

    def __init__(self, name: str, words: dict[str, str], toolbar: Callable[[], str]) -> None:
        """Set up the prompts.

        Args:
            name: The application name, used for the prompt and the history file.
            completions: The command names, mapped to their help text.
            toolbar: Returns the text of the bottom toolbar.
        """
        self._prompt = HTML("<b><ansicyan>{}&gt;</ansicyan></b> ").format(name)
        self._toolbar = toolbar
        self._commands: PromptSession[str] = PromptSession(
            history=_history(name),
            auto_suggest=AutoSuggestFromHistory(),
            completer=_Words(words),
            complete_style=CompleteStyle.COLUMN,
            complete_while_typing=False,
            bottom_toolbar=self._bottom,
            refresh_interval=0.5,
            interrupt_exception=Cancelled,  # A KeyboardInterrupt would stop the asyncio loop.
        )
        self._answers: PromptSession[str] = PromptSession(
            history=InMemoryHistory(),
            bottom_toolbar=self._bottom,
            refresh_interval=0.5,
            interrupt_exception=Cancelled,
        )

    def erase_lines(self) -> None:
        """Erase each line once it is submitted, for screens that echo it themselves."""
        self._commands.app.erase_when_done = True

    async def command(self) -> str | None:
        return await self._ask(self._commands, self._prompt, None)

    async def answer(self, question: str, words: Iterable[str]) -> str | None:
        return await self._ask(self._answers, f"  {question}: ", _Words(dict.fromkeys(words, "")))

    def aside(self, show: Callable[[], None]) -> None:
        if get_app_or_none() is None:
            show()
        else:
            run_in_terminal(show)

    async def _ask(self, session: "PromptSession[str]", text: Any, completer: Completer | None) -> str | None:
        arguments: dict[str, Any] = {} if completer is None else {"completer": completer}
        # Twisted manages the signal handlers. In raw mode, Ctrl-C arrives as a key press anyway.
        prompt = session.prompt_async(text, handle_sigint=False, **arguments)
        try:
            return await Deferred.fromFuture(asyncio.ensure_future(prompt))
        except EOFError:
            return None

    def _bottom(self) -> str:
        return f" {self._toolbar()} "


class _Words(Completer):
    """A completer for the first word of a line."""

    def __init__(self, words: dict[str, str]) -> None:
        self._words = words

    def get_completions(self, document: Document, complete_event: object) -> Iterable[Completion]:
        typed = document.text_before_cursor.lstrip()
        if " " in typed:
            return
        for word, meaning in self._words.items():
            if word.startswith(typed.lower()):
                yield Completion(word, start_position=-len(typed), display_meta=meaning)


def _history(name: str) -> History:
    """Open the user's command history file, falling back to an in-memory history."""
    try:
        path = own_folder() / f"{name}client-history"
        path.touch(mode=0o600)
    except OSError as error:
        print(f"commands are not kept: {error.filename}: {error.strerror}", file=sys.stderr)
        return InMemoryHistory()
    return FileHistory(str(path))
