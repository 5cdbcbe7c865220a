"""Tests for the chat state machine: ordering, deduplication, retention and subscriptions."""

from collections.abc import Iterable
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.api import Declined
from paxos_twisted.apps.chat import state_machine as chat_module
from paxos_twisted.apps.chat.limits import (
    CHAT_PAGE_BYTES,
    CHAT_ROOM_BYTES_MAX,
    CHAT_ROOM_MESSAGES_MAX,
    CHAT_ROOMS_LISTED_MAX,
)
from paxos_twisted.apps.chat.operations import ChatOp, History, Post, Remove, Rooms
from paxos_twisted.apps.chat.state_machine import ChatMessage, Page, Posted, Removed, RoomList, message_size
from paxos_twisted.apps.struct_json import StructDecoder, to_json
from paxos_twisted.common.limits import ROW_OVERHEAD_BYTES
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from tests.apps.helpers import apply_at, make_chat, observe_topics, stamp

CLIENT = 7


def make_message_id(number: int) -> bytes:
    return number.to_bytes(16, "big")


def make_post(number: int, room: str = "hall", body: str = "") -> Post:
    return Post(room, make_message_id(number), "ann", body or f"message {number}")


def post_messages(chat: Any, count: int, room: str = "hall", start: int = 0) -> None:
    for number in range(start, start + count):
        assert apply_at(chat, make_post(number, room), 1000 + number) == Posted(number - start)


def read_page(chat: Any, room: str = "hall", start: int = 0, limit: int = 100) -> Page:
    result = chat.apply(History(room, start, limit), CLIENT)
    assert isinstance(result, Page)
    return result


def measure(messages: Iterable[ChatMessage]) -> int:
    return sum(message_size(message.author, message.body) for message in messages)


def check_room(chat: Any, room: str = "hall") -> None:
    """Assert a room's invariants."""
    application = chat.application
    size, positions = application.sizes[room], application.messages[room].positions
    retained = {key[1]: message for key, message in application.messages.events.items() if key[0] == room}
    assert list(retained) == list(positions)
    assert measure(retained.values()) == size
    assert len(retained) <= CHAT_ROOM_MESSAGES_MAX
    assert size <= CHAT_ROOM_BYTES_MAX or len(retained) == 1
    assert {key[1]: position for key, position in application.ids.items() if key[0] == room} == {
        message.id: position for position, message in retained.items()
    }


def test_history_returns_messages_in_order() -> None:
    chat = make_chat()
    post_messages(chat, 5)
    assert read_page(chat) == Page(
        0, tuple(ChatMessage(make_message_id(i), 1000 + i, "ann", f"message {i}") for i in range(5)), 0, 5
    )
    assert [message.body for message in read_page(chat, start=3).messages] == ["message 3", "message 4"]
    assert [message.body for message in read_page(chat, start=-2).messages] == ["message 3", "message 4"]
    assert read_page(chat, start=5) == Page(5, (), 0, 5)
    assert read_page(chat, start=1, limit=2).first == 1
    assert chat.application.counts["posts"] == 5


def test_rooms_are_independent_and_created_by_first_post() -> None:
    chat = make_chat()
    assert read_page(chat, "yard") == Page(0, (), 0, 0)
    assert read_page(chat, "yard", 7) == Page(7, (), 0, 0)
    post_messages(chat, 2, "hall")
    post_messages(chat, 3, "yard", start=10)
    result = chat.apply(Rooms(), CLIENT)
    assert isinstance(result, RoomList)
    assert [(summary.name, summary.oldest, summary.end, summary.timestamp_ms) for summary in result.rooms] == [
        ("hall", 0, 2, 1001),
        ("yard", 0, 3, 1012),
    ]
    assert result.is_last_page
    assert len(chat.application.sizes) == 2


def test_retry_from_another_session_is_deduplicated() -> None:
    chat = make_chat()
    post_messages(chat, 3)
    retry = msgspec.structs.replace(make_post(1), body="other words")
    assert chat.apply(retry, CLIENT + 1) == Posted(1)
    assert read_page(chat).end == 3
    assert chat.apply(make_post(1, "yard"), CLIENT) == Posted(0), "IDs are scoped to a room"


def test_oldest_messages_are_evicted() -> None:
    chat = make_chat()
    post_messages(chat, CHAT_ROOM_MESSAGES_MAX + 5)
    page = read_page(chat, start=0, limit=2)
    assert (page.first, page.oldest, page.end) == (5, 5, CHAT_ROOM_MESSAGES_MAX + 5)
    assert page.messages[0].body == "message 5"
    check_room(chat)
    # An evicted message's ID is no longer deduplicated.
    assert chat.apply(make_post(0), CLIENT) == Posted(CHAT_ROOM_MESSAGES_MAX + 5)


def test_rooms_and_pages_are_limited_in_bytes() -> None:
    chat = make_chat()
    for number in range(40):
        chat.apply(make_post(number, body="x" * 2000), CLIENT)
        check_room(chat)
    for number in range(40, 80):
        chat.apply(make_post(number, body="€" * 2000), CLIENT)
        check_room(chat)
    page = read_page(chat, start=-100)
    assert 0 < measure(page.messages) <= CHAT_PAGE_BYTES
    assert page.first + len(page.messages) < page.end


def test_many_rooms_do_not_block_new_room() -> None:
    chat = make_chat()
    for number in range(3000):
        assert chat.apply(make_post(number, f"lobb{number}"), CLIENT) == Posted(0)
    assert chat.apply(make_post(3000, "lobby"), CLIENT) == Posted(0)


def test_new_room_starts_after_positions_of_removed_room() -> None:
    chat = make_chat()
    empty_size = chat.size()
    post_messages(chat, 5)
    assert chat.apply(Remove("yard"), CLIENT) == Declined("unknown", "room 'yard' does not exist")
    assert chat.apply(Remove("hall"), CLIENT) == Removed(5)
    assert chat.apply(Remove("hall"), CLIENT) == Declined("unknown", "room 'hall' does not exist")
    assert chat.size() == empty_size + ROW_OVERHEAD_BYTES, "only the horizon row remains"
    assert chat.topics.find("hall").read(5, 10) == (5, [])
    assert chat.apply(make_post(0), CLIENT) == Posted(5), "a subscriber at position 5 must receive this message"
    assert chat.topics.find("hall").read(5, 10)[1][0].body == "message 0"
    assert chat.apply(make_post(1, "yard"), CLIENT) == Posted(5)
    check_room(chat)


def test_room_listing_is_paginated() -> None:
    chat = make_chat()
    names = sorted(f"room-{i:04}" for i in range(CHAT_ROOMS_LISTED_MAX + 20))
    for number, name in enumerate(names):
        chat.apply(make_post(number, name), CLIENT)
    first = chat.apply(Rooms(), CLIENT)
    assert isinstance(first, RoomList)
    assert not first.is_last_page
    rest = chat.apply(Rooms(first.rooms[-1].name), CLIENT)
    assert isinstance(rest, RoomList)
    assert rest.is_last_page
    assert [summary.name for summary in (*first.rooms, *rest.rooms)] == names


def test_events_are_read_by_position() -> None:
    chat = make_chat()
    hall, topics = chat.topics.find("hall"), observe_topics(chat)
    assert hall.read(-10, 100) == (0, [])
    assert hall.read(4, 100) == (4, [])
    post_messages(chat, 10)
    assert isinstance(chat.apply(make_post(1, "\0"), CLIENT), Declined)
    read_page(chat)
    assert topics == ["hall"] * 10
    first, events = hall.read(-3, 100)
    assert (first, [event.body for event in events]) == (7, ["message 7", "message 8", "message 9"])
    assert hall.read(10, 100)[0] == 10, "an up-to-date subscriber keeps its position"
    assert hall.read(15, 100) == (15, []), "a lagging replica does not rewind the subscriber"
    first, events = hall.read(0, 4)
    assert (first, len(events)) == (0, 4)
    for number in range(10, CHAT_ROOM_MESSAGES_MAX + 5):
        chat.apply(make_post(number), CLIENT)
    assert hall.read(2, 1)[0] == 5, "evicted messages appear as a gap"


def test_operation_names_and_read_flags() -> None:
    chat = make_chat()
    ops: list[ChatOp] = [make_post(1), Remove("hall"), History("hall"), Rooms()]
    assert (*map(chat.op_name, ops), "timer") == ("post", "remove", "history", "rooms", "timer") == chat.op_names
    assert [chat.is_read(op) for op in ops] == [False, False, True, True]


def test_read_results_are_not_cached_in_session() -> None:
    state = ReplicatedState(make_chat(), 10**6)
    read: Command[ChatOp] = Command(ClientId(7), -1, 2, 1, History("hall"))
    state.apply(0, [Command(ClientId(7), -1, 1, 1, make_post(0)), read, Command(ClientId(8), -1, 1, 1, make_post(1))])
    (retry,) = state.apply(3, [read])
    assert isinstance(retry, Page) and retry.end == 2, "a repeated read is executed again"
    assert sum(len(row.results) for _, row in state.sessions.table.items()) == 2


@pytest.mark.parametrize("op", [make_post(3), History("hall", -4, 7), Rooms("b")], ids=lambda op: type(op).__name__)
def test_operation_json_round_trip(op: ChatOp) -> None:
    decoder: StructDecoder[ChatOp] = StructDecoder(Post, History, Rooms)
    assert decoder.read(msgspec.json.encode(to_json(op))) == op


@pytest.mark.parametrize(
    ("text", "error"),
    [
        pytest.param(b'{"kind": "shout"}', "unknown kind", id="unknown kind"),
        pytest.param(b'{"kind": "history"}', "requires field 'room'", id="missing field"),
        pytest.param(b'{"kind": "rooms", "before": ""}', "has no field 'before'", id="unknown field"),
        pytest.param(b'{"kind": "post", "room": "a", "id": "xx", "author": "", "body": ""}', "hexadecimal", id="no id"),
        pytest.param(b'{"kind": "history", "room": ""}', "length", id="no name"),
        pytest.param(b"[1]", "object", id="no object"),
    ],
)
def test_invalid_operation_json_is_rejected(text: bytes, error: str) -> None:
    decoder: StructDecoder[ChatOp] = StructDecoder(Post, History, Rooms)
    with pytest.raises(msgspec.DecodeError, match=error):
        decoder.read(text)


@given(seed=st.integers(0, 2**32))
def test_replicas_agree_and_snapshot_restores_state(seed: int) -> None:
    rng = Random(seed)
    batched, sequential = ReplicatedState(make_chat(), 10**6), ReplicatedState(make_chat(), 10**6)
    commands: list[Command[ChatOp] | None] = [
        stamp(Command(ClientId(rng.randrange(3)), -1, seq, 1, make_post(rng.randrange(30), rng.choice("abc"))), seq)
        for seq in range(1, 61)
    ]
    assert batched.apply(0, commands) == [
        result for command in commands for result in sequential.apply(sequential.applied + 1, [command])
    ]
    chunks = list(iter_snapshot_chunks(batched))
    digest = compute_snapshot_digest(batched.applied, chunks)
    assert digest == compute_snapshot_digest(sequential.applied, list(iter_snapshot_chunks(sequential)))
    restored = ReplicatedState(make_chat(), 10**6)
    restored.install(batched.applied, chunks, digest)
    later_commands: list[Command[ChatOp] | None] = [Command(ClientId(9), -1, 1, 1, make_post(99, "a"))]
    assert batched.apply(60, later_commands) == restored.apply(60, later_commands)
    for room in "abc":
        if room in batched.application.application.sizes:  # type: ignore[attr-defined]
            check_room(restored.application, room)


@given(st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 12)), max_size=60))
def test_retention_matches_reference_implementation(posts: list[tuple[str, int]]) -> None:
    limit = chat_module.CHAT_ROOM_MESSAGES_MAX
    chat_module.CHAT_ROOM_MESSAGES_MAX = 5  # type: ignore[misc]
    try:
        chat, rooms = make_chat(), dict[str, list[int]]()
        first: dict[str, int] = {}
        for room, number in posts:
            retained = rooms.setdefault(room, [])
            result = chat.apply(make_post(number, room), CLIENT)
            if number not in retained:
                retained.append(number)
                if len(retained) > 5:
                    retained.pop(0)
                    first[room] = first.get(room, 0) + 1
            assert result == Posted(first.get(room, 0) + retained.index(number))
        for room, retained in rooms.items():
            page = read_page(chat, room)
            assert [int.from_bytes(message.id, "big") for message in page.messages] == retained
            assert page.first == page.oldest == first.get(room, 0)
    finally:
        chat_module.CHAT_ROOM_MESSAGES_MAX = limit  # type: ignore[misc]
