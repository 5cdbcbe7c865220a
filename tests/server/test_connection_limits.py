"""When room is short whoever comes is let in, and who holds much and says nothing goes."""

import gc
import weakref
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.limits import (
    CLIENT_CONNECTIONS_MAX,
    CLIENT_FRAME_BYTES_MAX,
    DESCRIPTORS_RESERVED,
    HANDSHAKES_MAX,
    OPERATOR_CONNECTIONS_MAX,
    STRANGERS_BYTES_MAX,
)
from paxos_twisted.common.principal import Who
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.protocol.frames import FrameReader, frame
from paxos_twisted.server.connection_limits import DESCRIPTORS_WANTED, LOOK_BYTES, Room
from tests.server.helpers import ME, TWO, FakeTransport, Shell, encode, heartbeat, read_greeting, request

OPERATOR = Who("demo", "user", "operator")


@pytest.fixture
def shell() -> Shell:
    """A node with places for three clients and two newcomers."""
    made = Shell()
    made.connections.room.clients.most = 3
    made.connections.room.newcomers.most = 2
    return made


def held_by(shell: Shell) -> int:
    """What a node holds for strangers."""
    room = shell.connections.room
    return sum(one.held_bytes for places in (room.newcomers, room.clients) for one in places)


def test_a_silent_newcomer_gives_way_to_the_next_one(shell: Shell) -> None:
    first, second, third = shell.accept(), shell.accept(), shell.accept()
    assert [one.is_aborted for one in (first, second, third)] == [True, False, False]
    assert shell.connections.rejected == {("client", "full"): 1}


@pytest.mark.parametrize("short", ["places", "bytes"])
def test_a_user_who_takes_most_of_the_room_loses_his_own_connections(shell: Shell, short: str) -> None:
    for name in "ann", "ben":
        shell.clients.users.apply(UserChange("", 0, "set", name))
    ann, *bens = [shell.accept_client(Who("demo", "user", name, 1)) for name in ("ann", "ben", "ben")]
    if short == "places":
        shell.accept_client(Who("demo", "user", "ben", 1))
    else:
        room = shell.connections.room
        room.holds = lambda: [(one, STRANGERS_BYTES_MAX * 2 // 5) for one in room.clients]
        room.look()
    assert [one.is_aborted for one in (ann, *bens)] == [False, True, False]


def test_no_number_of_silent_newcomers_keeps_a_client_or_a_peer_out(shell: Shell) -> None:
    for _ in range(5):
        shell.accept()
    assert not shell.accept_client().is_aborted
    peer = shell.accept_peer()
    for _ in range(5):
        shell.accept()
    peer.say(encode(heartbeat()))
    assert shell.received == [(TWO, heartbeat())]


def test_who_was_told_to_go_takes_the_place_of_a_newcomer_until_it_has_gone(shell: Shell) -> None:
    strangers = [shell.accept() for _ in range(3)]
    for stranger in strangers[1:]:
        stranger.say(b"nonsense")
    assert all(one.is_half_closed for one in strangers[1:])
    shell.accept()
    assert strangers[1].is_aborted


def test_the_client_that_was_silent_for_longest_gives_way(shell: Shell) -> None:
    clients = [shell.accept_client(client=number) for number in range(3)]
    clients[0].say(request(client=0))
    newcomer = shell.accept_client(client=3)
    assert read_greeting(newcomer).greeting == read_greeting(clients[0]).greeting
    assert [one.is_aborted for one in clients] == [False, True, False]


def test_bytes_that_are_no_request_do_not_count_as_a_word(shell: Shell) -> None:
    clients = [shell.accept_client(client=number) for number in range(3)]
    clients[0].protocol.dataReceived(frame(request(client=0))[:-1])
    shell.accept_client(client=3)
    assert clients[0].is_aborted


def test_who_follows_and_is_told_something_is_not_silent(shell: Shell) -> None:
    clients = [shell.accept_client(client=number) for number in range(3)]
    follower = next(iter(shell.clients.streams))
    follower.send_events(b"news")
    shell.accept_client(client=3)
    assert [one.is_aborted for one in clients] == [False, True, False]


def test_operators_have_places_of_their_own(shell: Shell) -> None:
    operator = shell.accept_client(OPERATOR)
    for number in range(10):
        shell.accept_client(client=number)
    assert not operator.is_aborted


def test_a_further_operator_takes_the_place_of_a_client(shell: Shell) -> None:
    shell.connections.room.operators.most = 2
    clients = [shell.accept_client(client=number) for number in range(3)]
    operators = [shell.accept_client(OPERATOR) for _ in range(3)]
    assert [one.is_aborted for one in (*clients, *operators)] == [True] + 5 * [False]


def test_in_clear_text_nobody_is_an_operator() -> None:
    shell = Shell()
    shell.accept_client(token="anything")
    assert not shell.connections.room.operators


def test_a_node_that_stops_lets_everybody_read_to_the_end(shell: Shell) -> None:
    shell.connections.room.newcomers.most = 1
    clients = [shell.accept_client(client=number) for number in range(3)]
    shell.connections.finish_all()
    assert all(client.is_half_closed and not client.is_aborted for client in clients)


def test_places_come_back(shell: Shell) -> None:
    for number in range(20):
        client = shell.accept_client(client=number)
        client.lose()
    assert not shell.connections.rejected
    assert not any((shell.connections.room.newcomers, shell.connections.room.clients))


# Bytes


def start_long_frame(transport: FakeTransport, size: int = CLIENT_FRAME_BYTES_MAX) -> None:
    """Begin a frame and never finish it."""
    transport.protocol.dataReceived(CLIENT_FRAME_BYTES_MAX.to_bytes(4, "big") + bytes(size - 1))


def test_unfinished_frames_have_one_budget_and_a_client_that_works_is_not_touched() -> None:
    shell = Shell()
    modest = shell.accept_client(client=1)
    for number in range(3 * STRANGERS_BYTES_MAX // CLIENT_FRAME_BYTES_MAX):
        start_long_frame(shell.accept_client(client=2 + number))
        modest.say(request(1 + number, client=1))
        assert held_by(shell) <= STRANGERS_BYTES_MAX + LOOK_BYTES
    assert not modest.is_aborted
    assert shell.connections.rejected.keys() == {("client", "memory")}


def test_many_who_hold_little_go_before_one_who_holds_more_for_a_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.connection_limits.STRANGERS_BYTES_MAX", 1_000_000)
    shell = Shell()
    crowd = [shell.accept_client(client=number) for number in range(99)]
    for one in crowd:
        start_long_frame(one, 9_950)
    busy = shell.accept_client(client=1000)
    start_long_frame(busy, 20_000)
    shell.connections.room.look()
    assert not busy.is_aborted
    assert [one.is_aborted for one in crowd] == [True] + 98 * [False]


def test_answers_that_nobody_reads_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.connection_limits.STRANGERS_BYTES_MAX", 100_000)
    shell = Shell()
    lazy, other = shell.accept_client(client=1), shell.accept_client(client=2)
    lazy.producer.pauseProducing()
    lazy.protocol.send(bytes(200_000))
    shell.connections.room.look()
    assert (lazy.is_aborted, other.is_aborted) == (True, False)


def test_requests_that_wait_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.connection_limits.STRANGERS_BYTES_MAX", 1000)
    shell = Shell()
    shell.requests.is_congested = True
    greedy, other = shell.accept_client(client=1), shell.accept_client(client=2)
    greedy.say(*(request(seq, client=1) for seq in range(1, 100)))
    other.say(request(client=2))
    shell.connections.room.look()
    assert (greedy.is_aborted, other.is_aborted) == (True, False)
    assert shell.clients.local.node == ME


def test_sessions_that_a_connection_speaks_for_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.connection_limits.STRANGERS_BYTES_MAX", 100_000)
    shell = Shell()
    greedy, other = shell.accept_client(client=1), shell.accept_client(client=2)
    greedy.say(*(request(client=number) for number in range(1000)))
    shell.connections.room.look()
    assert (greedy.is_aborted, other.is_aborted) == (True, False)


@given(st.lists(st.integers(1, 5000), min_size=1, max_size=300))
def test_what_is_kept_of_a_frame_in_small_pieces_takes_no_more_than_its_bytes(sizes: list[int]) -> None:
    reader = FrameReader(1 << 30)
    assert not list(reader.feed((1 << 29).to_bytes(4, "big")))
    for size in [*sizes, *[1] * 500]:
        assert not list(reader.feed(bytes(size)))
    assert reader.held_bytes == 4 + sum(sizes) + 500
    assert len(reader._chunks) <= max(64, reader.held_bytes // 1024) + 1


# Descriptors


@pytest.mark.parametrize("descriptors", [64, 512, 1024, 4096, DESCRIPTORS_WANTED, 1 << 20])
def test_all_places_together_leave_descriptors_for_peers_and_disk(descriptors: int) -> None:
    def close(*_: Any) -> None:
        raise AssertionError

    room = Room(close, descriptors)
    assert min(room.newcomers.most, room.clients.most) >= 2
    if descriptors >= 512:
        taken = 2 * room.newcomers.most + room.clients.most + room.operators.most
        assert taken <= descriptors - DESCRIPTORS_RESERVED
    if descriptors >= DESCRIPTORS_WANTED:
        assert (room.newcomers.most, room.clients.most, room.operators.most) == (
            HANDSHAKES_MAX,
            CLIENT_CONNECTIONS_MAX,
            OPERATOR_CONNECTIONS_MAX,
        )


# Memory


def test_nothing_is_left_of_a_lost_connection_until_garbage_is_collected(shell: Shell) -> None:
    silent, client = shell.accept(), shell.accept_client()
    start_long_frame(client)
    client.say(request())
    shell.end_turn()
    gone = [weakref.ref(one.protocol) for one in (silent, client)]
    gc.disable()
    try:
        for one in (silent, client):
            one.lose()
            one.protocol = one.producer = None
        assert [one() for one in gone] == [None, None]
    finally:
        gc.enable()
