"""The chat state machine: rooms of ordered messages that clients can post to, read and subscribe to.

The first post creates a room. Each room retains only its most recent messages.
"""

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Annotated, Any

from paxos_twisted.api import (
    Application,
    InvalidRow,
    Message,
    Meta,
    MetricSpec,
    MetricsProvider,
    QuotaPolicy,
    Record,
    Rejected,
    Table,
    Topics,
    command,
    is_valid_name,
    query,
)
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

RoomName = Annotated[str, Meta(min_length=1, max_length=CHAT_ROOM_CHARACTERS_MAX)]
Author = Annotated[str, Meta(max_length=CHAT_AUTHOR_CHARACTERS_MAX)]
Body = Annotated[str, Meta(max_length=CHAT_BODY_CHARACTERS_MAX)]
MessageId = Annotated[bytes, Meta(min_length=16, max_length=16)]
"""A random 128-bit ID chosen by the client that posts the message."""


class ChatMessage(Record, gc=False):
    """A message as stored in a room and delivered to subscribers."""

    id: MessageId
    timestamp_ms: int
    author: Author
    body: Body


class Posted(Message):
    """The result of a successful post."""

    position: int
    """The message's position in the room. Positions start at 0 unless a room has been removed before."""


class Page(Message):
    """One page of a room's messages."""

    first: int
    """The position of `messages[0]`."""
    messages: tuple[ChatMessage, ...]
    oldest: int
    """The position of the room's oldest retained message."""
    end: int
    """The position that the room's next message will get."""


class RoomSummary(Record):
    """An entry in a room listing."""

    name: str
    oldest: int
    end: int
    timestamp_ms: int
    """The time of the room's latest message, in Unix milliseconds."""


class RoomList(Message):
    """One page of rooms, sorted by name."""

    rooms: tuple[RoomSummary, ...]
    is_last_page: bool


class Removed(Message):
    """The result of removing a room."""

    messages: int
    """The number of messages deleted."""


class Chat(Application, MetricsProvider, QuotaPolicy):
    """Rooms and their messages. Any user may read, and post under their own name.

    A room retains at most `CHAT_ROOM_MESSAGES_MAX` messages and `CHAT_ROOM_BYTES_MAX` bytes, but always the latest one.
    """

    name = "chat"
    metrics = (
        MetricSpec("chat_rooms", "Number of chat rooms."),
        MetricSpec("chat_messages", "Messages retained across all rooms."),
        MetricSpec("chat_messages_posted_total", "Total messages posted since this node started."),
    )

    def __init__(self) -> None:
        self.messages = Topics("messages", ChatMessage, keep=CHAT_ROOM_MESSAGES_MAX, permissions=(), prefix="")
        self.sizes = Table("rooms", str, int, validate=False)
        """The sum of `message_size` over the retained messages of each room."""
        self.ids = Table("ids", tuple[str, bytes], int, validate=False)
        """The position of each retained message, by room and ID."""

    def rebuild_indexes(self) -> None:
        self.total_bytes = sum(size for _, size in self.sizes.unordered_items())

    @command(keys="room", permissions="speak-as {author}", cost=lambda post: 1 + len(post.body) // 16)
    def post(self, room: RoomName, id: MessageId, author: Author, body: Body) -> Posted:
        """Append a message to a room. A long one costs more, because it may evict many short ones."""
        if (position := self.ids.get((room, id))) is not None:  # A retry from another session.
            return Posted(position)
        topic = self.messages[room]
        old_size = self.sizes.get(room, 0)
        if not old_size and not is_valid_name(room):
            raise Rejected("name", f"room name {room!a} contains unprintable characters")
        size = old_size + message_size(author, body)
        count = len(topic.positions)
        while count and (count >= CHAT_ROOM_MESSAGES_MAX or size > CHAT_ROOM_BYTES_MAX):
            evicted = topic.discard_oldest()
            del self.ids[room, evicted.id]
            size, count = size - message_size(evicted.author, evicted.body), count - 1
        self.ids[room, id] = position = topic.publish(ChatMessage(id, self.context.now_ms, author, body))
        self.sizes[room] = size
        self.total_bytes += size - old_size
        self.counts["posts"] += 1
        return Posted(position)

    @command(permissions="moderator", cost=CHAT_ROOM_MESSAGES_MAX // 2, grows=False)
    def remove(self, room: RoomName) -> Removed:
        """Delete a room and its messages."""
        if room not in self.sizes:
            raise Rejected("unknown", f"room '{room}' does not exist")
        _, messages = self.messages[room].read(0, CHAT_ROOM_MESSAGES_MAX)
        for message in messages:
            del self.ids[room, message.id]
        del self.messages[room]
        self.total_bytes -= self.sizes.pop(room)
        return Removed(len(messages))

    @query(keys="room", permissions=(), cost=lambda history: 5 + history.limit // 5)
    def history(
        self,
        room: RoomName,
        start: int = -CHAT_PAGE_MESSAGES_MAX,
        limit: Annotated[int, Meta(ge=1, le=CHAT_PAGE_MESSAGES_MAX)] = CHAT_PAGE_MESSAGES_MAX,
    ) -> Page:
        """Return one page of a room's messages. A negative `start` counts from the end."""
        if room not in self.sizes:
            return Page(max(start, 0), (), 0, 0)
        topic = self.messages[room]
        first, messages = topic.read(start, limit)
        size = count = 0
        for message in messages:
            size += message_size(message.author, message.body)
            if count and size > CHAT_PAGE_BYTES:
                break
            count += 1
        return Page(first, tuple(messages[:count]), topic.positions.start, topic.positions.stop)

    @query(permissions=(), cost=60)
    def rooms(self, after: Annotated[str, Meta(max_length=CHAT_ROOM_CHARACTERS_MAX)] = "") -> RoomList:
        """Return one page of the rooms whose names sort after `after`."""
        names = (name for name, _ in self.sizes.scan(after) if name != after)
        summaries = []
        for name in islice(names, CHAT_ROOMS_LISTED_MAX):
            topic = self.messages[name]
            time_ms = max((message.timestamp_ms for message in topic.read(-1)[1]), default=0)
            summaries.append(RoomSummary(name, topic.positions.start, topic.positions.stop, time_ms))
        return RoomList(tuple(summaries), next(names, None) is None)

    def measure_content(self) -> int:
        return self.total_bytes

    def would_grow_state(self, method: str, arguments: Mapping[str, Any]) -> bool:
        """Return whether a post would add a message without evicting one."""
        room = arguments["room"]
        size = self.sizes.get(room, 0) + message_size(arguments["author"], arguments["body"])
        return len(self.messages[room].positions) < CHAT_ROOM_MESSAGES_MAX and size <= CHAT_ROOM_BYTES_MAX

    def collect_metrics(self) -> tuple[int, int, int]:
        return len(self.sizes), len(self.ids), self.counts["posts"]

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        """Yield the imported rows that no sequence of commands could have produced."""
        ids: dict[tuple[str, bytes], int] = {}
        for name in sorted({*self.sizes, *self.messages}):
            if not (0 < len(name) <= CHAT_ROOM_CHARACTERS_MAX and is_valid_name(name)):
                yield self.sizes, name, "invalid room name"
            first, messages = self.messages[name].read(0, CHAT_ROOM_MESSAGES_MAX)
            if self.sizes.get(name) != (size := sum(message_size(each.author, each.body) for each in messages)):
                yield self.sizes, name, f"the room's messages total {size} bytes"
            for position, message in enumerate(messages, first):
                key = name, message.id
                if not ids.setdefault(key, position) == self.ids.get(key) == position:
                    yield self.ids, key, f"expected the ID of only the message at position {position}"
        yield from ((self.ids, key, "no message has this ID") for key in self.ids if key not in ids)


def message_size(author: str, body: str) -> int:
    """Return a message's accounted size in bytes: its author and body plus a fixed overhead."""
    return len(author.encode()) + len(body.encode()) + 48
