"""The interactive terminal, with completion, history and a toolbar. Piped input need not import its library."""

import asyncio
import sys
from collections.abc import Callable, Iterable
from typing import Any

from prompt_toolkit import PromptSession
from prompt_toolkit.application import get_app_or_none, run_in_terminal
from prompt_toolkit.auto_suggest import AutoSuggestFromHistory
from prompt_toolkit.completion import Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.formatted_text import HTML
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.shortcuts import CompleteStyle
from twisted.internet.defer import Deferred

from paxos_twisted.common.user_dirs import ensure_user_state_dir
from paxos_twisted_client.cli.manual.terminal import PromptCanceledError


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
