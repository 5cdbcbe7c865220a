"""The checker model for the chat, with one key per room.

Message timestamps are not compared, because the proposer assigns them and clients cannot predict them.
"""

from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

import msgspec

from paxos_twisted.api import Declined
from paxos_twisted.apps.chat.limits import CHAT_ROOM_BYTES_MAX, CHAT_ROOM_MESSAGES_MAX, CHAT_ROOMS_LISTED_MAX
from paxos_twisted.apps.chat.operations import ChatOp, ChatResult, History, Post, Remove, Rooms
from paxos_twisted.apps.chat.state_machine import (
    Chat,
    Page,
    Posted,
    Removed,
    RoomList,
    RoomSummary,
    message_size,
)
from paxos_twisted.apps.model import CheckerModel, Operation, State
from paxos_twisted.common.sanitize import escape_control_chars

EMPTY_RANGE_KEY: Final = ""
"""The placeholder key for a listing whose range contains no room in the history. It is not a valid name."""

Projection = tuple[ChatOp, ChatResult | None]

_encode = msgspec.msgpack.Encoder().encode


class RoomState(NamedTuple):
    """The contents of a room, as far as they can be inferred from the history."""

    end: int
    messages: tuple[bytes, ...]
    """The latest messages up to position `end - 1`, each encoded without its timestamp."""
    size: int | None
    """The size of the retained messages in bytes, or None if the room may retain older messages that are unknown."""

    @property
    def first(self) -> int:
        """The position of `messages[0]`."""
        return self.end - len(self.messages)


EMPTY: Final = RoomState(0, (), 0)
ANY: Final = "any"
"""The value of a room that has not been observed yet, when the initial state is unknown."""


class ChatModel(CheckerModel[ChatOp, ChatResult]):
    """An independent specification of `Chat` that operates on one room at a time.

    It assumes that no message ID in the history was posted before the history began, which holds for random IDs.
    """

    application = Chat

    def __init__(self, *, fresh: bool = True) -> None:
        super().__init__(fresh=fresh)
        self._names: list[str] = []  # All rooms in the history, sorted.
        self._has_removals = not fresh  # After a possible removal, a new room may start at any position.

    def prepare(self, operations: Sequence[Operation[ChatOp, ChatResult]]) -> None:
        """Collect all room names, so that a room omitted from a listing can be checked for absence."""
        names: set[str] = set()
        for operation in operations:
            if not isinstance(operation.op, Rooms):
                names.add(operation.op.room)
            self._has_removals |= isinstance(operation.op, Remove)
            if isinstance(operation.result, RoomList):
                names.update(summary.name for summary in operation.result.rooms)
        self._names = sorted(names)

    def keys(self, op: ChatOp, result: ChatResult | None) -> tuple[Hashable, ...]:
        """Return the room's name or, for a listing, every known name in its range."""
        if not isinstance(op, Rooms):
            return (op.room,)
        last = (
            result.rooms[-1].name if isinstance(result, RoomList) and not result.is_last_page and result.rooms else None
        )
        in_range = tuple(name for name in self._names if name > op.after and (last is None or name <= last))
        return in_range or (EMPTY_RANGE_KEY,)

    def initial_value(self, key: Hashable) -> Hashable:
        return EMPTY if self.fresh or key == EMPTY_RANGE_KEY else ANY

    def step(self, state: State, op: ChatOp, result: ChatResult | None) -> State | None:
        match op:
            case Post():
                before = state[0]
                if self._has_removals and isinstance(before, RoomState) and not before.end:
                    before = RoomState(result.position, (), 0) if isinstance(result, Posted) else ANY
                room = _step_post(before, op, result)
                return None if room is None else (room,)
            case Remove():
                return _step_remove(state[0], result)
            case History():
                room = _step_history(state[0], op, result)
                return None if room is None else (room,)
            case _:
                return self._step_list(state, op, result)

    def is_read(self, op: ChatOp, result: ChatResult | None) -> bool:
        return isinstance(op, History | Rooms) or isinstance(result, Declined)

    def decompose(self, op: ChatOp, result: ChatResult | None) -> Sequence[Projection] | None:
        """Return single-room operations unchanged. A listing has no single-room equivalent and is not decomposed."""
        return None if isinstance(op, Rooms) else ((op, result),)

    def validate_result(self, op: ChatOp, result: ChatResult) -> str | None:
        problem = _validate_result(op, result)
        return problem and f"returned {self.format_result(op, result)}: {problem}"

    def _step_list(self, state: State, op: Rooms, result: ChatResult | None) -> State | None:
        if result is None:
            return state
        if not isinstance(result, RoomList) or _validate_result(op, result) is not None:
            return None
        listed = {summary.name: summary for summary in result.rooms}
        for key, room in zip(self.keys(op, result), state, strict=True):
            summary = listed.get(str(key))
            if isinstance(room, RoomState) and not _matches_summary(room, summary):
                return None
        return state

    # Formatting

    def format_op(self, op: ChatOp) -> str:
        match op:
            case Post(room=room, body=body):
                return f"post {room} {_abbreviate(body)}"
            case History(room=room, start=start):
                return f"history {room} {start}"
            case Rooms(after=after):
                return f"rooms {after}".rstrip()
            case _:
                return f"remove {op.room}"

    def format_result(self, op: ChatOp, result: ChatResult) -> str:
        match result:
            case Posted(position):
                return f"message {position}"
            case Page(first=first, messages=messages, end=end):
                return f"{len(messages)} messages from position {first}, {end} in total"
            case RoomList(rooms=rooms):
                return f"{len(rooms)} rooms"
            case Removed(messages=count):
                return f"removed the room and its {count} messages"
            case Declined():
                return f"rejected: {result.text}"

    def format_value(self, key: Hashable, value: Hashable) -> str:
        if not isinstance(value, RoomState):
            return f"{key} is unknown"
        if not value.end:
            return f"{key} does not exist"
        last = f", most recently {_format_body(value.messages[-1])}" if value.messages else ""
        return f"{key} has received {value.end} messages{last}"


def _step_post(room: Hashable, op: Post, result: ChatResult | None) -> RoomState | str | None:
    if isinstance(result, Declined):
        return room if not isinstance(room, RoomState) or not room.end else None  # type: ignore[return-value]
    if result is not None and not isinstance(result, Posted):
        return None
    encoded = _encode((op.id, op.author, op.body))
    if not isinstance(room, RoomState):
        return ANY if result is None else RoomState(result.position + 1, (encoded,), None)
    for position, retained in enumerate(room.messages, room.first):
        if retained.startswith(encoded[: 1 + 2 + 16]):  # Same message ID: a retry from another session.
            return room if result is None or result.position == position else None
    if result is not None and result.position != room.end:
        predates_history = room.size is None and result.position < room.first
        return room if predates_history else None
    size = None if room.size is None else room.size + _message_size(encoded)
    messages = (*room.messages, encoded)
    evicted = 0
    while len(messages) - evicted > CHAT_ROOM_MESSAGES_MAX or (
        size is not None and size > CHAT_ROOM_BYTES_MAX and len(messages) - evicted > 1
    ):
        size = None if size is None else size - _message_size(messages[evicted])
        evicted += 1
    return RoomState(room.end + 1, messages[evicted:], size)


def _step_remove(room: Hashable, result: ChatResult | None) -> State | None:
    if isinstance(result, Declined):
        return (room,) if not isinstance(room, RoomState) or not room.end else None
    if isinstance(result, Removed) and isinstance(room, RoomState):
        count = len(room.messages)
        if not room.end or (result.messages != count if room.size is not None else result.messages < count):
            return None
    return (EMPTY,) if result is None or isinstance(result, Removed) else None


def _step_history(room: Hashable, op: History, result: ChatResult | None) -> RoomState | str | None:
    if result is None:
        return room  # type: ignore[return-value]
    if not isinstance(result, Page) or _validate_result(op, result) is not None:
        return None
    observed = tuple(_encode((message.id, message.author, message.body)) for message in result.messages)
    stop = result.first + len(observed)
    if not isinstance(room, RoomState):
        is_complete = result.first == result.oldest and stop == result.end
        return RoomState(
            result.end,
            observed if stop == result.end else (),
            sum(map(_message_size, observed)) if is_complete else None,
        )
    if result.end != room.end or (room.size is not None and result.oldest != room.first):
        return None
    low = max(result.first, room.first)
    high = min(stop, room.end)
    if (
        low < high
        and observed[low - result.first : high - result.first] != room.messages[low - room.first : high - room.first]
    ):
        return None
    return room


def _matches_summary(room: RoomState, summary: RoomSummary | None) -> bool:
    if summary is None:
        return not room.end
    return summary.end == room.end > 0 and (room.size is None or summary.oldest == room.first)


def _validate_result(op: ChatOp, result: ChatResult) -> str | None:
    match op, result:
        case (Post(), Posted() | Declined()) | (Remove(), Removed() | Declined()):
            return None
        case (History(), Page()):
            return _validate_page(op, result)
        case (Rooms(), RoomList()):
            names = [summary.name for summary in result.rooms]
            if names != sorted(set(names)) or any(name <= op.after for name in names):
                return "the rooms are unsorted or outside the requested range"
            if len(names) > CHAT_ROOMS_LISTED_MAX or any(
                not 0 <= summary.oldest < summary.end for summary in result.rooms
            ):
                return "the listing is too long or has invalid positions"
            return None
        case _:
            return "the result belongs to a different request"


def _validate_page(op: History, page: Page) -> str | None:
    start = max(page.end + op.start, 0) if op.start < 0 else op.start
    start = max(start, page.oldest)
    count = len(page.messages)
    if not 0 <= page.oldest <= page.end:
        return "the room's position range is invalid"
    if page.first != start:
        return f"the page should start at position {start}"
    if count > op.limit or (count and page.first + count > page.end) or (not count and start < page.end):
        return "the page length is invalid"
    return None


def _message_size(encoded: bytes) -> int:
    _, author, body = msgspec.msgpack.decode(encoded, type=tuple[bytes, str, str])
    return message_size(author, body)


def _format_body(encoded: bytes) -> str:
    return _abbreviate(msgspec.msgpack.decode(encoded, type=tuple[bytes, str, str])[2])


def _abbreviate(text: str) -> str:
    return escape_control_chars(text) if len(text) <= 40 else f"{escape_control_chars(text[:40])}…"
