"""Commands, output formatting and the benchmark workload for `chatclient`."""

import os
import secrets
from collections.abc import Callable, Mapping
from random import Random
from typing import Any, Final

import click

from paxos_twisted.apps.cli import AppCli, BenchOption, CliArgument, CliCommand, InputError, is_inherited_from_env
from paxos_twisted.apps.reserved import TEST_PREFIX
from paxos_twisted.common.names import is_valid_name
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.time_format import format_time, format_time_of_day
from paxos_twisted.common.words import format_command
lazy from paxos_twisted.api import Declined
lazy from paxos_twisted.apps.chat.limits import (
    CHAT_AUTHOR_CHARACTERS_MAX,
    CHAT_BODY_CHARACTERS_MAX,
    CHAT_PAGE_MESSAGES_MAX,
    CHAT_ROOM_CHARACTERS_MAX,
)
lazy from paxos_twisted.apps.chat.message_ids import derive_message_id
lazy from paxos_twisted.apps.chat.operations import ChatOp, ChatResult, History, Post, Remove, Rooms
lazy from paxos_twisted.apps.chat.state_machine import ChatMessage, Page, Posted, Removed, RoomList

DEFAULT_ROOM: Final = "hall"

TEST_ROOM: Final = TEST_PREFIX + DEFAULT_ROOM
"""The default room for generated messages, which would evict the real ones from any other."""

VOCABULARY: Final = (
    "acceptor", "ballot", "commit", "decree", "epoch", "failover", "gossip", "heartbeat", "island", "journal", "kernel",
    "leader", "majority", "node", "olive", "parliament", "quorum", "round", "slot", "temple", "urn", "vote", "wave",
)  # fmt: skip
"""The words used in generated messages."""

SLASH_COMMANDS: Final = {
    "/join": "switch to another room",
    "/rooms": "list the rooms",
    "/who": "list recent authors in this room",
    "/history": "show older messages: /history 100",
    "/say": "post a line that looks like a command: /say /tmp is full",
    "/status": "show the connection",
    "/help": "list the commands",
    "/quit": "exit (or press Ctrl-D)",
}
"""The commands of the interactive screen, with their help text."""


def _parse_room(text: str) -> str:
    name = text.strip()
    if not 0 < len(name) <= CHAT_ROOM_CHARACTERS_MAX or not is_valid_name(name):
        raise ValueError(f"invalid room name {text!r}: expected 1 to {CHAT_ROOM_CHARACTERS_MAX} printable characters")
    return name


def _parse_body(text: str) -> str:
    if not 0 < len(text) <= CHAT_BODY_CHARACTERS_MAX:
        raise ValueError(f"must have 1 to {CHAT_BODY_CHARACTERS_MAX} characters, got {len(text)}")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError("must be valid UTF-8") from None
    return text


def _parse_count(text: str) -> int:
    if not (text.isascii() and text.isdigit() and 0 < int(text) <= CHAT_PAGE_MESSAGES_MAX):
        raise ValueError(f"{text!r} is not a number from 1 to {CHAT_PAGE_MESSAGES_MAX}")
    return int(text)


def _parse_position(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f"{text!r} is not a non-negative integer")
    return int(text)


def get_default_name() -> str:
    """Return the default author name, built from the login name and the process ID."""
    return f"{os.environ.get('USER') or 'guest'}-{os.getpid()}"


class ChatCli(AppCli):
    """The command-line interface of the chat application."""

    application = "chat"
    unit = "message"
    service_name = "the chat"
    intro = "Client for the replicated chat."
    examples = (
        ("--name ann", "chat interactively in the room hall"),
        ('post hall "hello there"', "send one message"),
        ("history hall", "print a room's latest messages"),
        ("talk --count 100", "send random messages (automatic mode)"),
        ("listen hall", "print new messages as they arrive"),
    )
    example = "post hall hello"
    commands: tuple[CliCommand, ...]

    def __init__(self) -> None:
        self.room = DEFAULT_ROOM
        self.name = get_default_name()
        self._has_explicit_name = False
        self._has_explicit_room = False
        self.commands = (
            CliCommand(
                "post",
                (
                    CliArgument("room", "room", _parse_room),
                    CliArgument("body", "message", _parse_body, accepts_stdin=True, strip_newline=True),
                ),
                self.make_post,
                "Post BODY to ROOM. If BODY is omitted, read it from stdin.",
                "post a message",
            ),
            CliCommand(
                "history",
                (CliArgument("room", "room", _parse_room),),
                _make_history,
                "Print up to COUNT messages from ROOM. Print the latest ones, or begin at position "
                f"START. The maximum COUNT is {CHAT_PAGE_MESSAGES_MAX}.",
                "show past messages",
                optional=(
                    CliArgument("count", "count", _parse_count),
                    CliArgument("start", "position of the first message", _parse_position),
                ),
            ),
            CliCommand(
                "remove",
                (CliArgument("room", "room", _parse_room),),
                Remove,
                "Remove ROOM and all its messages.",
                "remove a room",
            ),
            CliCommand(
                "rooms",
                (),
                Rooms,
                "List the rooms, optionally starting after AFTER.",
                "list the rooms",
                optional=(CliArgument("after", "start after", str),),
            ),
        )

    @property
    def completions(self) -> dict[str, str]:
        return dict(SLASH_COMMANDS)

    def format_toolbar(self) -> str:
        return f"{self.name} in {self.room}"

    def make_post(self, room: str, body: str) -> Post:
        """Build a post with a random ID, which the state machine uses to deduplicate retries."""
        return Post(room, secrets.token_bytes(16), self.name, body)

    def make_repeatable(self, op: ChatOp, idempotency_key: str) -> ChatOp:
        if isinstance(op, Post):
            if op.author == get_default_name():
                raise InputError("--idempotency-key requires --name, because the default name differs in each process")
            return Post(op.room, derive_message_id(idempotency_key, op.author, op.body), op.author, op.body)
        return op

    def format_result(self, op: ChatOp, result: ChatResult) -> str:
        match result:
            case Posted(position):
                return f"message {position}"
            case Page(messages=messages):
                return "\n".join(format_message(message) for message in messages) or "no messages"
            case RoomList(rooms=rooms):
                return (
                    "\n".join(
                        f"{escape_control_chars(room.name)}\t{room.end} messages, "
                        f"latest at {format_time(room.timestamp_ms)}"
                        for room in rooms
                    )
                    or "no rooms"
                )
            case Removed(messages=count):
                return f"removed the room and its {count} messages"
            case Declined():
                return f"rejected: {escape_control_chars(result.text)}"

    def format_note(self, op: ChatOp, result: ChatResult) -> str:
        """Return the command for the next page, or a notice that older messages were discarded."""
        if isinstance(result, Page):
            next_position = result.first + len(result.messages)
            if next_position < result.end:
                arguments = [get_room(op), str(CHAT_PAGE_MESSAGES_MAX), str(next_position)]
                return f"next page: {format_command('history', arguments)}"
            if result.oldest:
                return f"the first {result.oldest} messages in this room are no longer retained"
        if isinstance(result, RoomList) and not result.is_last_page:
            return f"next page: {format_command('rooms', [result.rooms[-1].name])}"
        return ""

    def add_command_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        """Add `--name`. Subcommands take the room as a positional argument."""
        help_text = "Author name. Default: the authenticated user, or $USER-PID.  [env: PAXOS_NAME]"
        return click.option(
            "--name", "author", callback=self._store_option, expose_value=False, envvar="PAXOS_NAME", help=help_text
        )(command)

    def add_identity_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        """Add `--name` and `--room` to a command that has no required room argument."""
        help_text = f"Room to join.  [default: {DEFAULT_ROOM}; for random messages, {TEST_ROOM}]"
        option = click.option("--room", "current_room", callback=self._store_option, expose_value=False, help=help_text)
        return option(self.add_command_options(command))

    def set_default_user(self, user: str) -> None:
        if not self._has_explicit_name:
            self.name = user

    def _store_option(self, context: click.Context, option: click.Parameter, value: str | None) -> None:
        if value is None or is_inherited_from_env(context, option):
            return
        try:
            if option.name == "current_room":
                self.room = _parse_room(value)
                self._has_explicit_room = True
            else:
                self.name = _parse_author(value)
                self._has_explicit_name = True
        except ValueError as error:
            raise click.BadParameter(str(error)) from error

    def add_bench_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        options = [
            click.option(
                "--rooms",
                "room_count",
                type=click.IntRange(1, 1000),
                default=1,
                show_default=True,
                cls=BenchOption,
                help="Bench: number of rooms.",
            ),
            click.option(
                "--words",
                "word_count",
                type=click.IntRange(1, 100),
                default=6,
                show_default=True,
                cls=BenchOption,
                help="Bench: words per message.",
            ),
        ]
        for option in reversed(options):
            command = option(command)
        return self.add_identity_options(command)

    def choose_load_room(self, *, real_data: bool) -> str:
        """Return the room for generated messages, which is a real one only with `--room` or `real_data`."""
        return self.room if real_data or self._has_explicit_room else TEST_ROOM

    def pop_workload_options(self, params: dict[str, Any]) -> Mapping[str, Any]:
        room = self.choose_load_room(real_data=params.pop("real_data", False))
        return {"room": room, "rooms": params.pop("room_count"), "words": params.pop("word_count")}

    def make_workload(self, seed: int, process: int, options: Mapping[str, Any]) -> ChatWorkload:
        return ChatWorkload(seed, process, options)


class ChatWorkload:
    """An infinite source of random posts. The seed determines everything except the unique message IDs."""

    def __init__(self, seed: int, process: int, options: Mapping[str, Any]) -> None:
        self._rng = Random(f"{seed}/{process}")
        self._name = f"client-{process + 1}"
        self._room = options["room"]
        self._room_count = options["rooms"]
        self._word_count = options["words"]

    def next(self) -> Post:
        index = self._rng.randrange(self._room_count)
        room = self._room if not index else f"{self._room}-{index}"
        return Post(room, secrets.token_bytes(16), self._name, generate_body(self._rng, self._word_count))


def generate_body(rng: Random, word_count: int) -> str:
    """Generate a message body of random words."""
    return " ".join(rng.choice(VOCABULARY) for _ in range(word_count))


def format_message(message: ChatMessage) -> str:
    """Format a message as one line, with control characters escaped."""
    author = escape_control_chars(message.author) or "anonymous"
    return f"{format_time_of_day(message.timestamp_ms)} {author}: {escape_control_chars(message.body)}"


def get_room(op: ChatOp) -> str:
    """Return the room that `op` refers to, or "" for a room listing."""
    return "" if isinstance(op, Rooms) else op.room


def _make_history(room: str, count: int = 50, start: int | None = None) -> History:
    return History(room, -count if start is None else start, count)


def _parse_author(text: str) -> str:
    if not 0 < len(text) <= CHAT_AUTHOR_CHARACTERS_MAX or not is_valid_name(text):
        raise ValueError(f"invalid name {text!r}: expected 1 to {CHAT_AUTHOR_CHARACTERS_MAX} printable characters")
    return text
