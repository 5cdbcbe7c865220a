"""The interactive chat screen, which prints incoming messages above the prompt."""

import json
import re
from collections import deque
from collections.abc import Sequence
from zlib import crc32

from rich.console import Console
from rich.text import Text

from paxos_twisted.apps.chat.cli import SLASH_COMMANDS, ChatCli
from paxos_twisted.apps.chat.limits import CHAT_BODY_CHARACTERS_MAX, CHAT_PAGE_MESSAGES_MAX
from paxos_twisted.apps.chat.operations import History, Rooms
from paxos_twisted.apps.chat.state_machine import ChatMessage, Page, RoomList
from paxos_twisted.apps.cli import InputError
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.time_format import format_time_of_day
from paxos_twisted_client.cli.chat.outbox import Outbox
from paxos_twisted_client.cli.command_parser import CommandBuilder
from paxos_twisted_client.cli.manual.prompt_terminal import PromptTerminal
from paxos_twisted_client.cli.manual.slash_commands import split_slash_command
from paxos_twisted_client.cli.manual.terminal import PromptCanceledError, Terminal, print_line
from paxos_twisted_client.cli.outcomes import (
    EXIT_OK,
    EXIT_USAGE,
    format_outcome,
    get_exit_code,
    outcome_to_json,
)
from paxos_twisted_client.cli.reactor import execute
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.incarnation import RECOVERED
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import OK, Request
from paxos_twisted_client.core.subscription import Subscription

BACKLOG_MESSAGES = 50
"""The number of past messages shown on joining a room."""

UNSENT_MESSAGES_MAX = 1000
"""The number of unsent messages at which the screen stops reading input."""

_SAY = re.compile(r"\s*/say(?:\s|$)")
_COMMAND_LIKE = re.compile(r"\s*(/[A-Za-z]+)(?:\s|$)")
"""A first word that may be a mistyped command, unlike that of `/usr/bin is full` or `// TODO`."""

AUTHOR_COLORS = (
    "green",
    "yellow",
    "blue",
    "magenta",
    "red",
    "bright_green",
    "bright_yellow",
    "bright_blue",
    "bright_magenta",
)


class ChatScreen:
    """Manual mode for one chat user. Each line is posted as a message unless it is a slash command."""

    def __init__(
        self, app_cli: ChatCli, pool: Pool, terminal: Terminal, out: Console, err: Console, *, is_json: bool = False
    ) -> None:
        self._app_cli = app_cli
        self._pool = pool
        self._executor = RequestExecutor(pool)
        self._terminal = terminal
        self._out = out
        self._err = err
        self._is_json = is_json
        self._outbox = Outbox(app_cli, self._executor, self._on_posted, self._on_delayed)
        self._subscription: Subscription | None = None
        self._exit_code = EXIT_OK
        self._has_quit = False
        self._oldest = 0  # Position of the oldest message shown.
        self._next = -BACKLOG_MESSAGES  # The position after the newest message on screen.
        self._recent_authors: deque[str] = deque(maxlen=1000)

    async def run(self) -> int:
        """Process input until it ends, and send the remaining messages.

        Returns:
            The highest exit code. On a terminal, only what happens after the end of the input counts.
        """
        terminal = self._terminal
        if isinstance(terminal, PromptTerminal):
            terminal.erase_submitted_lines()  # The subscription echoes the user's own messages.
        if terminal.is_interactive:
            self._show_notice("Type a message and press Enter to post it. Type /help for commands.")
            self._join(self._app_cli.room)
        else:
            self._outbox.stop_retrying()  # Nobody is there to end a long wait.
        while not (self._has_quit or self._outbox.has_given_up):
            try:
                line = await terminal.read_command()
            except PromptCanceledError:
                continue
            if line is None:
                break
            try:
                await self._handle_line(line)
            except InputError as error:
                self._show_input_error(str(error))
        if terminal.is_interactive:
            self._exit_code = EXIT_OK  # The user has seen the earlier errors, and has moved on.
        had_unsent_messages = bool(self._outbox.posts)
        await self._send_remaining()
        if self._subscription is not None:
            self._subscription.close()
            if had_unsent_messages and not self._outbox.has_given_up:
                await self._show_latest()
        return self._exit_code

    async def _send_remaining(self) -> None:
        outbox = self._outbox
        if outbox.posts:
            self._show_notice(f"sending the remaining messages ({len(outbox.posts)}); press Ctrl-C to abandon them")
        outbox.stop_retrying()
        await outbox.wait_until_idle()
        for post in outbox.posts:
            self._show(Text(f"{escape_control_chars(post.body)}: not sent", style="red"))
        if outbox.has_given_up and not self._terminal.is_interactive:
            self._show_notice("stopped reading, because later lines could overtake this one")

    async def _show_latest(self) -> None:
        """Show the messages that the subscription has not delivered. The user's last ones would otherwise look lost."""
        request = await execute(self._executor, History(self._app_cli.room, self._next, CHAT_PAGE_MESSAGES_MAX))
        if isinstance(request.result, Page):
            if 0 <= self._next < request.result.first:
                self._on_gap(self._next, request.result.first)
            self._show(*map(self._format_message, request.result.messages))

    def show_connection_notice(self, text: str) -> None:
        self._show_notice(f"({text})")

    # Input

    async def _handle_line(self, line: str) -> None:
        if say := _SAY.match(line):
            await self._post(line[say.end() :])
        elif command := _COMMAND_LIKE.match(line):
            await self._run_command(command[1], line)
        elif line.strip():
            await self._post(line)

    async def _run_command(self, word: str, line: str) -> None:
        advice = "to post the line, put /say before it"
        try:
            name, argument = split_slash_command(line, SLASH_COMMANDS, with_argument=("/join", "/history"))
        except InputError as error:
            raise InputError(f"{error}; {advice}") from None
        if name == "/quit":
            self._has_quit = True
        elif name == "/join":
            self._switch_room(argument)
        elif name == "/rooms":
            await self._list_rooms()
        elif name == "/who":
            names = sorted(set(self._recent_authors))
            self._show_notice(f"recent authors: {', '.join(map(escape_control_chars, names)) or 'none'}")
        elif name == "/history":
            await self._show_history(argument)
        elif name == "/status":
            self._show_notice(
                f"{self._pool.leader or 'not connected'}; {sum(self._pool.log.reconnects.values())} reconnects"
            )
        elif name == "/help":
            for command, help_text in SLASH_COMMANDS.items():
                self._show(Text.assemble("  ", (f"{command:<12}", "bold"), help_text))
        else:
            raise InputError(f"unknown command {word}; see /help, or {advice}")

    async def _post(self, body: str) -> None:
        if not 0 < len(body) <= CHAT_BODY_CHARACTERS_MAX:
            raise InputError(f"message must have 1 to {CHAT_BODY_CHARACTERS_MAX} characters, got {len(body)}")
        self._outbox.add(self._app_cli.make_post(self._app_cli.room, body))
        # A user can keep typing while earlier lines are on their way.
        if not self._terminal.is_interactive or len(self._outbox.posts) >= UNSENT_MESSAGES_MAX:
            await self._outbox.wait_until_idle()

    def _on_posted(self, request: Request) -> None:
        exit_code = get_exit_code(self._app_cli, request)
        outcome = format_outcome(self._app_cli, request)
        self._exit_code = max(self._exit_code, exit_code)
        if self._terminal.is_interactive:
            if exit_code != EXIT_OK:  # The subscription displays a successful post.
                self._show(Text(f"{escape_control_chars(request.op.body)}: {outcome}", style="red"))
        elif self._is_json:
            self._out.file.write(json.dumps(outcome_to_json(self._app_cli, request, self._pool.leader)) + "\n")
            self._out.file.flush()
        elif exit_code == EXIT_OK:
            print_line(self._out, Text(outcome))
        else:
            print_line(self._err, Text(outcome, style="red"))

    def _on_delayed(self, request: Request) -> None:
        self._show_notice(f"still sending {request.op.body!r}: {request.text}")

    def _switch_room(self, text: str) -> None:
        op = CommandBuilder.from_tokens(self._app_cli, ["history", text]).build_op()
        assert isinstance(op, History)
        self._join(op.room)

    async def _list_rooms(self) -> None:
        after = ""
        while True:
            request = await execute(self._executor, Rooms(after))
            if request.outcome != OK or not isinstance(request.result, RoomList):
                self._show_error(format_outcome(self._app_cli, request))
                return
            for room in request.result.rooms:
                self._show(Text.assemble("  ", (escape_control_chars(room.name), "bold"), f"  {room.end} messages"))
            if request.result.is_last_page or not request.result.rooms:
                return
            after = request.result.rooms[-1].name

    async def _show_history(self, text: str) -> None:
        """Show the messages that precede the oldest one on screen."""
        if not re.fullmatch("[0-9]{0,18}", text):
            raise InputError(f"{text!r} is not a valid message count")
        stop = self._oldest
        start = max(stop - min(int(text or BACKLOG_MESSAGES), stop), 0)
        while start < stop:
            limit = min(stop - start, CHAT_PAGE_MESSAGES_MAX)
            request = await execute(self._executor, History(self._app_cli.room, start, limit))
            if request.outcome != OK or not isinstance(request.result, Page):
                self._show_error(format_outcome(self._app_cli, request))
                return
            page = request.result
            if page.first >= stop or not page.messages:
                break
            self._oldest = min(self._oldest, page.first)
            self._show(*(self._format_message(message) for message in page.messages))
            start = page.first + len(page.messages)
        if not self._oldest:
            self._show_notice("start of the room's history")

    # Room events

    def _on_subscription_error(self, reason: str, text: str) -> None:
        if reason == RECOVERED:
            self._show_notice(f"{text}; reloading")
            self._join(self._app_cli.room)
        elif reason != "closed":
            self._show_notice(f"no longer receiving updates: {text}")

    def _join(self, room: str) -> None:
        if self._subscription is not None:
            self._subscription.close()
        self._app_cli.room = room
        self._recent_authors.clear()
        self._oldest = 0
        self._next = -BACKLOG_MESSAGES
        self._show_notice(f"— {escape_control_chars(room)} —")
        self._subscription = self._pool.subscribe(
            room, -BACKLOG_MESSAGES, self._on_messages, self._on_gap, on_error=self._on_subscription_error
        )

    def _on_messages(self, first: int, messages: Sequence[ChatMessage]) -> None:
        if not self._recent_authors:
            self._oldest = first
            if not messages:
                self._show_notice("no messages yet")
        self._next = first + len(messages)
        self._recent_authors.extend(message.author for message in messages)
        self._show(*(self._format_message(message) for message in messages))

    def _on_gap(self, first: int, stop: int) -> None:
        self._next = stop
        self._show_notice(f"missed {stop - first} messages that are no longer retained")

    def _format_message(self, message: ChatMessage) -> Text:
        name = escape_control_chars(message.author) or "anonymous"
        style = (
            "bold cyan"
            if message.author == self._app_cli.name
            else AUTHOR_COLORS[crc32(name.encode()) % len(AUTHOR_COLORS)]
        )
        return Text.assemble(
            (format_time_of_day(message.timestamp_ms), "dim"),
            " ",
            (name, style),
            f": {escape_control_chars(message.body)}",
        )

    # Output

    def _show_notice(self, text: str) -> None:
        self._show(Text(text, style="dim"))

    def _show_input_error(self, text: str) -> None:
        self._show_error(self._terminal.locate(text))

    def _show_error(self, text: str) -> None:
        self._exit_code = max(self._exit_code, EXIT_USAGE)
        self._show(Text(text, style="red"))

    def _show(self, *lines: Text) -> None:
        if not lines:
            return
        console = self._out if self._terminal.is_interactive else self._err

        def show() -> None:
            for line in lines:
                print_line(console, line)

        self._terminal.print_above_prompt(show)
