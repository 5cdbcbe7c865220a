"""Human-readable traces of the messages, decisions and events of a live or simulated node."""

from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import visible
from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.multipaxos.messages import Prepare, Promise
from paxos_twisted.consensus.primary_backup.messages import ViewPart
from paxos_twisted.observability.event_log import Happening
from paxos_twisted.observability.trace_templates import DAILY, SAID_ANYWAY, event_sentence, sentence, slots
from paxos_twisted.observability.trace_types import DECIDED, Line
from paxos_twisted.protocol.command import Command, Series, array_of
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import ReplicatedState

COMMANDS_READ_MAX: Final = 100
"""Maximum run length to decode. Longer runs are described only by their command count."""

WORD_MAX: Final = 24
"""Maximum number of characters shown for each operation field."""

AnyCommand = Command[Any] | Series[Any] | None


class Narrator:
    """Converter of one node's activity into trace lines.

    Args:
        node: The traced node.
        state: Supplies the command decoder and the application that describes operations.
        now_ns: Returns the timestamp for a line.
        emit: Receives each line.
    """

    def __init__(
        self, node: NodeId, state: ReplicatedState, now_ns: Callable[[], int], tell: Callable[[Line], object]
    ) -> None:
        self._node = node
        self._state = state
        self._now_ns = now_ns
        self._tell = tell

    def sent(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Trace an outgoing message, unless it is routine traffic such as a heartbeat."""
        is_about_views = type(message) is ViewPart
        if is_about_views:  # Unwrap the Multi-Paxos message of the view service.
            message = message.message
        if isinstance(message, DAILY):
            return
        commands = () if is_about_views else self._commands(message)
        count = getattr(message, "count", 1)
        what = "the next view" if is_about_views else in_words(self._state.application, commands, count)
        is_promise = type(message) is Promise
        self._add(
            type(message).__name__,
            sentence(message, what),
            to=receivers,
            replica=getattr(message, "replica", -1),
            slot=0 if is_promise else getattr(message, "slot", -1),
            count=count,
            is_open=is_promise or type(message) is Prepare,
            clients=_clients(commands),
        )

    def applied(self, slot: Slot, commands: Sequence[AnyCommand]) -> None:
        """Trace commands that were decided and applied."""
        what = in_words(self._state.application, commands, len(commands))
        text = f"{slots(slot, len(commands))}: {what}"
        self._add(DECIDED, text, slot=slot, count=len(commands), clients=_clients(commands))

    def happened(self, happening: Happening) -> None:
        """Trace a node event, unless other lines already convey it."""
        if happening.event in SAID_ANYWAY or (happening.peer == NO_NODE and happening.event == "leader"):
            return
        if happening.event == "suspected" and happening.cause == "link":
            return  # The refused connection has its own line.
        self._add(happening.event, event_sentence(happening, self._node))

    def _add(self, kind: str, text: str, **about: Any) -> None:
        self._tell(Line(self._now_ns(), self._node, kind, visible(text), **about))

    def _commands(self, message: Any) -> Sequence[AnyCommand]:
        body = getattr(message, "values", None) or getattr(message, "body", None)
        if not body or message.count > COMMANDS_READ_MAX:
            return ()
        return self._state.decoder.decode(array_of(body, message.count))


def in_words(application: Application, commands: Sequence[AnyCommand], count: int) -> str:
    """Describe a run by its first command and the number of further commands."""
    if not commands:
        return f"{count} commands"
    more = f" and {count - 1} more" if count > 1 else ""
    return f'"{_command(application, commands[0])}"{more}'


def _command(application: Application, command: AnyCommand) -> str:
    if command is None:
        return "do nothing"
    if type(command) is Series:
        return f"a series of {len(command.ops)}"
    if command.op is None:
        return "a barrier"
    if said := application.in_words(command.op):
        return said
    words = [application.op_name(command.op), *_values(command.op)]
    return " ".join(word if len(word) <= WORD_MAX else f"{word[: WORD_MAX - 1]}…" for word in words)


def _values(op: msgspec.Struct) -> Iterable[str]:
    """Yield an operation's field values, omitting internal fields and defaults."""
    for field in _fields(type(op)):
        value = getattr(op, field.name)
        if field.name in _TECHNICAL or value is None or (not field.required and value == field.default):
            continue
        yield value.decode(errors="replace") if isinstance(value, bytes) else str(value)


_fields: Final = cache(msgspec.structs.fields)
"""Cached because `msgspec.structs.fields` evaluates annotations on every call."""

_TECHNICAL: Final = frozenset({"kind", "id", "at"})


def _clients(commands: Sequence[AnyCommand]) -> tuple[str, ...]:
    """Return the distinct client IDs of the commands, abbreviated to four hex digits."""
    return tuple(dict.fromkeys(f"{command.client:016x}"[:4] for command in commands if command and command.client >= 0))
