"""What a node says, decides and goes through, line by line, for people who watch: at a live node or a simulated one."""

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
"""Of a longer run only the number is told."""

WORD_MAX: Final = 24
"""Letters of a value that are shown."""

AnyCommand = Command[Any] | Series[Any] | None


class Narrator:
    """Tells the story of one node.

    Args:
        now_ns: the time of a line.
        tell: takes the lines.
    """

    def __init__(
        self, node: NodeId, state: ReplicatedState, now_ns: Callable[[], int], tell: Callable[[Line], object]
    ) -> None:
        self._node = node
        self._state = state
        self._now_ns = now_ns
        self._tell = tell

    def sent(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """A message leaves."""
        is_about_views = type(message) is ViewPart
        if is_about_views:  # Multi-Paxos, deciding who is primary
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
        """Commands were decided, and are applied."""
        what = in_words(self._state.application, commands, len(commands))
        text = f"{slots(slot, len(commands))}: {what}"
        self._add(DECIDED, text, slot=slot, count=len(commands), clients=_clients(commands))

    def happened(self, happening: Happening) -> None:
        """Something happened to the node."""
        if happening.event in SAID_ANYWAY or (happening.peer == NO_NODE and happening.event == "leader"):
            return
        if happening.event == "suspected" and happening.cause == "link":
            return  # the link was refused
        self._add(happening.event, event_sentence(happening, self._node))

    def _add(self, kind: str, text: str, **about: Any) -> None:
        self._tell(Line(self._now_ns(), self._node, kind, visible(text), **about))

    def _commands(self, message: Any) -> Sequence[AnyCommand]:
        body = getattr(message, "values", None) or getattr(message, "body", None)
        if not body or message.count > COMMANDS_READ_MAX:
            return ()
        return self._state.decoder.decode(array_of(body, message.count))


def in_words(application: Application, commands: Sequence[AnyCommand], count: int) -> str:
    """The first command as people say it, and how many more there are."""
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
    """What an operation is about, without what only programs need, and without defaults."""
    for field in _fields(type(op)):
        value = getattr(op, field.name)
        if field.name in _TECHNICAL or value is None or (not field.required and value == field.default):
            continue
        yield value.decode(errors="replace") if isinstance(value, bytes) else str(value)


_fields: Final = cache(msgspec.structs.fields)
"""It reads annotations each time."""

_TECHNICAL: Final = frozenset({"kind", "id", "at"})


def _clients(commands: Sequence[AnyCommand]) -> tuple[str, ...]:
    """The first digits of their ids: enough to tell them apart."""
    return tuple(dict.fromkeys(f"{command.client:016x}"[:4] for command in commands if command and command.client >= 0))
