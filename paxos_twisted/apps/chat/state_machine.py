"""The chat: rooms of ordered messages that clients post, read back, and follow while they grow.

A room comes into being with its first message. It keeps its newest messages; what is older is forgotten, and `first`
says from which position on messages are still there. Somebody may remove it, with all that was said there.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from paxos_twisted.apps.chat.limits import (
    CHAT_AUTHOR_CHARACTERS_MAX,
    CHAT_BODY_CHARACTERS_MAX,
    CHAT_PAGE_BYTES,
    CHAT_PAGE_MESSAGES_MAX,
    CHAT_ROOM_BYTES_MAX,
    CHAT_ROOM_CHARACTERS_MAX,
    CHAT_ROOM_MESSAGES_MAX,
    CHAT_ROOMS_LISTED_MAX,
)
from paxos_twisted.apps.names import is_name
from paxos_twisted.apps.row_validation import WrongRow, are_counts
from paxos_twisted.statemachine.application import Application, Footprint, Number
from paxos_twisted.statemachine.table import Table
from paxos_twisted.statemachine.users import SPEAK_AS

RoomName = Annotated[str, Meta(min_length=1, max_length=CHAT_ROOM_CHARACTERS_MAX)]
MessageId = Annotated[bytes, Meta(min_length=16, max_length=16)]
"""128 random bits, chosen by the client that writes the message."""


class Post(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False, forbid_unknown_fields=True):
    """Say something in a room."""

    room: RoomName
    id: MessageId
    author: Annotated[str, Meta(max_length=CHAT_AUTHOR_CHARACTERS_MAX)]
    body: Annotated[str, Meta(max_length=CHAT_BODY_CHARACTERS_MAX)]
    at: int = 0
    """When it was proposed, Unix milliseconds; whatever the client writes here is replaced."""


class History(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False, forbid_unknown_fields=True):
    """Read a room back."""

    room: RoomName
    start: int = -CHAT_PAGE_MESSAGES_MAX
    """Position of the first message wanted; negative: counted from the end."""
    limit: Annotated[int, Meta(ge=1, le=CHAT_PAGE_MESSAGES_MAX)] = CHAT_PAGE_MESSAGES_MAX


class Rooms(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False, forbid_unknown_fields=True):
    """List the rooms whose names come behind `after`, in the order of their names."""

    after: Annotated[str, Meta(max_length=CHAT_ROOM_CHARACTERS_MAX)] = ""


class Remove(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False, forbid_unknown_fields=True):
    """Forget a room and its messages. Whoever posts there again makes a new one, whose positions lie behind those of
    all rooms that were ever removed: so a follower never takes a new message for an old one."""

    room: RoomName


ChatOp = Post | History | Rooms | Remove


class Message(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A message as the room keeps it, and as followers get it."""

    id: MessageId
    at: int
    author: str
    body: str


class Posted(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False):
    """The message stands in the room."""

    position: int
    """Where: 0 is the first message that was ever posted there."""


class Page(msgspec.Struct, array_like=True, tag=1, frozen=True):
    """Part of a room's history."""

    first: int
    """Position of the first message in `messages`."""
    messages: tuple[Message, ...]
    kept: int
    """Position of the oldest message that the room still has."""
    end: int
    """How many messages were ever posted there."""


class RoomLine(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One room in a list."""

    name: str
    kept: int
    end: int
    at: int
    """When its newest message was proposed."""


class RoomList(msgspec.Struct, array_like=True, tag=2, frozen=True):
    """Some rooms."""

    rooms: tuple[RoomLine, ...]
    is_all: bool
    """No more rooms come behind these."""


class ChatError(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """What was asked cannot be done; nothing was changed."""

    error: str
    """Why, in a word (see `refusals`). name: no room can have it. unknown: there is no such room."""


class Removed(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False):
    """The room is gone."""

    messages: int
    """How many it still had."""


ChatResult = Posted | Page | RoomList | ChatError | Removed


class Room(msgspec.Struct, array_like=True, gc=False):
    """What the state holds of a room, beside its messages."""

    kept: int
    """Position of the oldest message that is kept."""
    end: int
    """Position of the next message; kept <= end."""
    bytes: int
    """Size of the kept messages, as `size_of` counts."""
    at: int


class Chat(Application):
    """Rooms and their messages.

    Invariants: a room keeps the messages kept … end - 1, without gaps; at most CHAT_ROOM_MESSAGES_MAX of them and, but
    for the newest one, CHAT_ROOM_BYTES_MAX bytes. `ids` knows exactly the messages that are kept.
    """

    name = "chat"
    op_type = ChatOp
    result_type = ChatResult
    read_types = (History, Rooms)
    event_type = Message
    stamps = True

    numbers = (
        Number("chat_rooms", "Rooms."),
        Number("chat_messages", "Messages that the rooms keep."),
        Number("chat_messages_posted_total", "Messages put into rooms since this node started."),
    )

    def __init__(self) -> None:
        self.rooms: Table[str, Room] = Table("rooms", tuple[str, Room])
        self.messages: Table[tuple[str, int], Message] = Table("messages", tuple[tuple[str, int], Message])
        self.ids: Table[tuple[str, bytes], int] = Table("ids", tuple[tuple[str, bytes], int])
        self.horizon: Table[int, int] = Table("horizon", tuple[int, int])
        """One row, 0: where the positions of a new room begin. There is none before a room was removed."""
        self.bytes = 0
        """What the messages of all rooms count for. No part of the state: it follows from it."""
        self.posted = 0
        """Messages that this replica has put into rooms since it started, for the metrics. No part of the state."""

    def tables(self) -> Iterable[Table[Any, Any]]:
        """Rooms, their messages, where each message id stands, and where new rooms begin."""
        return self.rooms, self.messages, self.ids, self.horizon

    def derive(self) -> None:
        """How long the messages are."""
        self.bytes = sum(room.bytes for part in self.rooms.parts for room in part.values())

    def wrong_rows(self) -> Iterator[WrongRow]:
        """See `paxos_twisted.apps.row_validation`."""
        for name, room in self.rooms.items():
            if not (0 < len(name) <= CHAT_ROOM_CHARACTERS_MAX and is_name(name)):
                yield self.rooms, name, "no room can have this name"
            if not (are_counts(room.kept) and 0 <= room.end - room.kept <= CHAT_ROOM_MESSAGES_MAX):
                yield self.rooms, name, f"its positions must be those of at most {CHAT_ROOM_MESSAGES_MAX} messages"
            keys = [(name, position) for position in range(room.kept, room.end)]
            yield from ((self.messages, key, "it is missing") for key in keys if self.messages.get(key) is None)
            if room.bytes != (size := sum(size_of(self.messages[key]) for key in keys)):
                yield self.rooms, name, f"its messages count for {size} bytes, not for {room.bytes}"
        for (name, position), message in self.messages.items():
            if (its := self.rooms.get(name)) is None or not its.kept <= position < its.end:
                yield self.messages, (name, position), "no room keeps it"
            if self.ids.get((name, message.id)) != position:
                yield self.messages, (name, position), "the table ids must have its position"
            if len(message.author) > CHAT_AUTHOR_CHARACTERS_MAX or len(message.body) > CHAT_BODY_CHARACTERS_MAX:
                yield self.messages, (name, position), "its author or its text is too long"
        for (name, its_id), position in self.ids.items():
            if (meant := self.messages.get((name, position))) is None or meant.id != its_id or len(its_id) != 16:
                yield self.ids, (name, its_id), "it must be the id of that message, 16 bytes"
        for key, position in self.horizon.items():
            if key or not are_counts(position):
                yield self.horizon, key, "there is one row, 0, with a position"

    def needs(self, op: ChatOp) -> Sequence[str]:
        """Everybody may read everything, and write under his own name."""
        if type(op) is Post:
            return (SPEAK_AS + op.author,)
        return ("moderator",) if type(op) is Remove else ()

    def needs_to_follow(self, topic: str) -> Sequence[str]:
        """Nothing."""
        return ()

    def price(self, op: ChatOp) -> int:
        """A long message may push out many short ones."""
        if type(op) is Post:
            return 1 + len(op.body) // 16
        if type(op) is Remove:
            return CHAT_ROOM_MESSAGES_MAX // 2
        return 5 + op.limit // 5 if type(op) is History else 30

    def grows(self, op: ChatOp) -> bool:
        """What brings a message."""
        return type(op) is Post

    def adds(self, op: ChatOp) -> bool:
        """A message for which no older one is forgotten."""
        if type(op) is not Post:
            return False
        room = self.rooms.get(op.room)
        if room is None or room.end - room.kept >= CHAT_ROOM_MESSAGES_MAX:
            return room is None
        return room.bytes + size_of(Message(op.id, op.at, op.author, op.body)) <= CHAT_ROOM_BYTES_MAX

    def size(self) -> int:
        """With the messages."""
        return super().size() + self.bytes

    def measure(self) -> tuple[int, int, int]:
        """See `numbers`."""
        return len(self.rooms), len(self.messages), self.posted

    def outcome(self, result: ChatResult) -> str:
        """Only an error is a refusal."""
        return "rejected" if type(result) is ChatError else "ok"

    def footprint(self, op: ChatOp) -> Footprint:
        """The room: rooms have nothing to do with each other, unless one is removed."""
        if isinstance(op, Rooms | Remove):
            return Footprint(writes=isinstance(op, Remove), everything=True)
        return Footprint((op.room,), writes=isinstance(op, Post))

    def stamp(self, op: ChatOp, now_ms: int) -> ChatOp:
        """Messages carry the time at which they were proposed."""
        return msgspec.structs.replace(op, at=now_ms) if type(op) is Post else op

    def apply(self, op: ChatOp, client: int) -> ChatResult:
        """Execute one operation."""
        if type(op) is Post:
            return self._post(op)
        if type(op) is History:
            return self._history(op)
        if type(op) is Rooms:
            return self._list(op)
        assert type(op) is Remove
        return self._remove(op)

    def feeds_of(self, op: ChatOp, result: ChatResult) -> Sequence[str]:
        """A room is a topic."""
        return (op.room,) if type(op) is Post and type(result) is Posted else ()

    def read_feed(self, topic: str, start: int, limit: int) -> tuple[int, Sequence[Message]]:
        """The room's messages, see `Application.read_feed`."""
        room = self.rooms.get(topic)
        if room is None:
            return max(start, 0), ()
        if start < 0:
            start = max(room.end + start, 0)
        start = max(start, room.kept)
        stop = min(start + limit, room.end)
        return start, [self.messages[topic, position] for position in range(start, stop)]

    def _post(self, op: Post) -> Posted | ChatError:
        name = op.room
        known = self.ids.get((name, op.id))
        if known is not None:  # sent again under another session
            return Posted(known)
        room = self.rooms.change(name)
        if room is None:
            if not is_name(name):
                return ChatError("name")
            first = self.horizon.get(0) or 0
            self.rooms.writable(name)[name] = room = Room(first, first, 0, 0)
        message = Message(op.id, op.at, op.author, op.body)
        position = room.end
        self.messages.writable((name, position))[name, position] = message
        self.ids.writable((name, op.id))[name, op.id] = position
        room.end += 1
        size = size_of(message)
        room.bytes += size
        self.bytes += size
        room.at = op.at
        while room.kept < position and (
            room.end - room.kept > CHAT_ROOM_MESSAGES_MAX or room.bytes > CHAT_ROOM_BYTES_MAX
        ):
            self._forget_oldest(name, room)
        self.posted += 1
        return Posted(position)

    def _remove(self, op: Remove) -> Removed | ChatError:
        name = op.room
        room = self.rooms.change(name)
        if room is None:
            return ChatError("unknown")
        count = room.end - room.kept
        for _ in range(count):
            self._forget_oldest(name, room)
        self.horizon.writable(0)[0] = max(self.horizon.get(0) or 0, room.end)
        self.rooms.pop(name)
        return Removed(count)

    def _forget_oldest(self, name: str, room: Room) -> None:
        key = name, room.kept
        message = self.messages.pop(key)
        self.ids.pop((name, message.id))
        size = size_of(message)
        room.bytes -= size
        self.bytes -= size
        room.kept += 1

    def _history(self, op: History) -> Page:
        room = self.rooms.get(op.room)
        if room is None:
            return Page(max(op.start, 0), (), 0, 0)
        first, messages = self.read_feed(op.room, op.start, op.limit)
        size = count = 0
        for message in messages:
            size += size_of(message)
            if count and size > CHAT_PAGE_BYTES:
                break
            count += 1
        return Page(first, tuple(messages[:count]), room.kept, room.end)

    def _list(self, op: Rooms) -> RoomList:
        behind = (row for row in self.rooms.walk(op.after) if row[0] != op.after)
        lines = tuple(
            [RoomLine(name, room.kept, room.end, room.at) for name, room in islice(behind, CHAT_ROOMS_LISTED_MAX)]
        )
        return RoomList(lines, next(behind, None) is None)


def size_of(message: Message) -> int:
    """Bytes that a message counts for: its texts, and about what stands around them."""
    return len(message.author.encode()) + len(message.body.encode()) + 48
