"""Human-readable traces of the messages, decisions and events of a live or simulated node."""

from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.types import NO_CLIENT, NO_NODE, NodeId, Slot
from paxos_twisted.consensus.events import SuspicionCause
from paxos_twisted.consensus.multipaxos.messages import Prepare, PreVote, PreVoteReply, Promise
from paxos_twisted.consensus.primary_backup.messages import ViewLogMessage
from paxos_twisted.observability.event_log import NodeEvent
from paxos_twisted.observability.traces.trace_templates import (
    REDUNDANT_EVENTS,
    ROUTINE_MESSAGES,
    describe_event,
    describe_message,
    format_slots,
)
from paxos_twisted.observability.traces.trace_types import DECIDED, TraceLine, Transition
from paxos_twisted.protocol.command import Command, wrap_in_array
from paxos_twisted.statemachine.metadata import ApplicationMetadata, StateMetadata

DECODED_COMMANDS_MAX: Final = 100
"""Maximum run length to decode. Longer runs are described only by their command count."""

VALUE_LENGTH_MAX: Final = 24
"""Maximum number of characters shown for each operation field."""

AnyCommand = Command[Any] | None


class TraceFormatter:
    """Converter of one node's activity into trace lines.

    Args:
        node: The traced node.
        state: Supplies the command decoder and the application that describes operations.
        now_ns: Returns the timestamp for a line.
        emit: Receives each line.
    """

    def __init__(
        self, node: NodeId, state: StateMetadata, now_ns: Callable[[], int], emit: Callable[[TraceLine], object]
    ) -> None:
        self._node = node
        self._state = state
        self._now_ns = now_ns
        self._emit = emit

    def on_send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Trace an outgoing message, unless it is routine traffic such as a heartbeat."""
        is_view_message = type(message) is ViewLogMessage
        if is_view_message:  # Unwrap the Multi-Paxos message of the view service.
            message = message.message
        if isinstance(message, ROUTINE_MESSAGES):
            return
        commands = () if is_view_message else self._decode_commands(message)
        count = getattr(message, "count", 1)
        description = (
            "the next view" if is_view_message else describe_commands(self._state.application, commands, count)
        )
        is_promise = type(message) is Promise
        self._emit_line(
            type(message).__name__,
            describe_message(message, description),
            to=receivers,
            replica=getattr(message, "replica", -1),
            slot=0 if is_promise else getattr(message, "slot", -1),
            count=count,
            is_open_ended=is_promise or type(message) is Prepare,
            rnd=-1
            if isinstance(message, PreVote | PreVoteReply)
            else getattr(message, "rnd", getattr(message, "crnd", -1)),
            vote_rounds=tuple(sorted({vote.vrnd for vote in message.votes})) if is_promise else (),
            clients=_abbreviate_clients(commands),
        )

    def on_applied(self, slot: Slot, commands: Sequence[AnyCommand]) -> None:
        """Trace commands that were decided and applied."""
        if not commands:  # A snapshot has its own event.
            return
        description = describe_commands(self._state.application, commands, len(commands))
        text = f"{format_slots(slot, len(commands))}: {description}"
        self._emit_line(DECIDED, text, slot=slot, count=len(commands), clients=_abbreviate_clients(commands))

    def on_event(self, event: NodeEvent) -> None:
        """Trace a node event, unless other lines already convey it."""
        if event.event in REDUNDANT_EVENTS or (event.peer == NO_NODE and event.event == "leader"):
            return
        if event.event == "suspected" and event.cause == SuspicionCause.LINK:
            return  # The refused connection has its own line.
        transition = None
        if event.event == "leader" and event.peer == self._node:
            transition = Transition.ELECTED
        elif event.event == "fenced":
            transition = Transition.FENCED
        self._emit_line(
            event.event,
            describe_event(event, self._node),
            rnd=-1 if event.rnd is None else event.rnd,
            peer=-1 if event.peer is None else event.peer,
            transition=transition,
        )

    def _emit_line(self, kind: str, text: str, **fields: Any) -> None:
        self._emit(TraceLine(self._now_ns(), self._node, kind, escape_control_chars(text), **fields))

    def _decode_commands(self, message: Any) -> Sequence[AnyCommand]:
        body = getattr(message, "values", None) or getattr(message, "body", None)
        if not body or message.count > DECODED_COMMANDS_MAX:
            return ()
        return self._state.decoder.decode(wrap_in_array(body, message.count))


def describe_commands(application: ApplicationMetadata, commands: Sequence[AnyCommand], count: int) -> str:
    """Describe a run by its first command and the number of further commands."""
    if not commands:
        return f"{count} commands"
    suffix = f" and {count - 1} more" if count > 1 else ""
    return f'"{describe_command(application, commands[0])}"{suffix}'


def describe_command(
    application: ApplicationMetadata, command: AnyCommand, value_length_max: int = VALUE_LENGTH_MAX
) -> str:
    """Describe one command in a few words. A longer field than `value_length_max` ends in an ellipsis."""
    if command is None:
        return "no-op"
    if command.op is None:
        return "a barrier"
    if description := application.describe(command.op):
        return description
    tokens = [application.op_name(command.op), *_format_fields(command.op)]
    return " ".join(
        token if len(token) <= value_length_max else f"{token[: value_length_max - 1]}…" for token in tokens
    )


def _format_fields(op: msgspec.Struct) -> Iterable[str]:
    """Yield an operation's field values, omitting internal fields and defaults."""
    for field in _get_fields(type(op)):
        value = getattr(op, field.name)
        if field.name in _INTERNAL_FIELDS or value is None or (not field.required and value == field.default):
            continue
        yield value.decode(errors="replace") if isinstance(value, bytes) else str(value)


_get_fields: Final = cache(msgspec.structs.fields)
"""Cached because `msgspec.structs.fields` evaluates annotations on every call."""

_INTERNAL_FIELDS: Final = frozenset({"kind", "id"})


def _abbreviate_clients(commands: Sequence[AnyCommand]) -> tuple[str, ...]:
    """Return the distinct client IDs of the commands, abbreviated to four hex digits."""
    return tuple(
        dict.fromkeys(f"{command.client:016x}"[:4] for command in commands if command and command.client != NO_CLIENT)
    )
