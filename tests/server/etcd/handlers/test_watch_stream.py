"""Watch streams on a real state machine, with a manual clock and calls that record their responses."""

import random
from collections.abc import Iterable
from typing import Any

import pytest
from google.protobuf.message import Message
from twisted.internet.task import Clock

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.calls import LazyMessage, RpcError
from paxos_twisted.server.etcd.conversion import ResponseFactory
from paxos_twisted.server.etcd.handlers.elections import ObserveStream
from paxos_twisted.server.etcd.handlers.watch_stream import WatchStream
from paxos_twisted.server.etcd.responses.range_reader import RangeReader
from paxos_twisted.server.etcd.transports.protobuf_codec import encode_in_steps
from paxos_twisted.server.etcd.watches import hub
from paxos_twisted.server.etcd.watches.history import KEYS_PER_STEP, HistoryReader
from paxos_twisted.statemachine.replicated_state import ReplicatedState

ANN, BOB = 1, 2


class Node:
    def __init__(self) -> None:
        self.application = Etcd()
        self.state = ReplicatedState(self.application, 100_000)
        for name in "ann", "bob":
            self.state.users.apply(UserChange("", 1, "set", name, permissions=("all",)))
        self.store = self.application.store
        self.clock: Any = Clock()
        self.capacity = 10**6
        self.history = HistoryReader(self.store, lambda: self.capacity)
        self.hub = hub.WatchHub(self.history, self.state.users, self.clock)
        self.hub.may_deliver = lambda: True

    def open_stream(self, call: Any, user_id: int, stream_type: type[WatchStream] = WatchStream) -> WatchStream:
        stream = stream_type(call, user_id, self.hub.resources, ResponseFactory("test", 1), lambda _: None)
        self.hub.add_stream(stream)
        return stream

    def apply(self, *operations: ops.EtcdOp) -> None:
        for op in operations:
            assert not isinstance(self.application.apply(op, 1), ops.Failure)
        self.hub.push()

    def run_turn(self) -> bool:
        if not self.clock.calls:
            return False
        call = self.clock.calls.pop(0)
        call.func(*call.args)
        return True

    def settle(self) -> int:
        return sum(iter(self.run_turn, False))


class Client:
    """A `Call` that is also its own connection."""

    def __init__(self, node: Node, user_id: int = 0) -> None:
        self.caller: Any = self
        self.handler_bytes = 0
        self.is_blocked = self.is_stalled = self.is_sending = False
        self.responses: list[Message] = []
        self.send = self.responses.append
        self.stream = node.open_stream(self.caller, user_id)

    def has_room(self, size: int) -> bool:
        return size < 200

    def send_paced(self, messages: Iterable[LazyMessage]) -> None:
        self.responses += [pb.WatchResponse.FromString(b"".join(encode_in_steps(message))) for message in messages]

    def watch(self, key: bytes, **fields: Any) -> None:
        self.stream.on_request(pb.WatchRequest(create_request={"key": key, **fields}))

    def request_progress(self) -> None:
        self.stream.on_request(pb.WatchRequest(progress_request={}))

    def unblock(self) -> None:
        self.is_blocked = False
        self.stream.on_writable()

    def list_events(self, watch_id: int = 0) -> list[tuple[int, bytes]]:
        responses = [response for response in self.responses if response.watch_id == watch_id]
        return [(event.kv.mod_revision, event.kv.key) for response in responses for event in response.events]


@pytest.fixture
def node() -> Node:
    return Node()


@pytest.mark.parametrize("seed", range(30))
@pytest.mark.stage("checks")
def test_events_are_complete_and_ordered_under_any_schedule(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(seed)
    costs = {"TURN_COST": (3, 60, 900), "SHARE_COST": (5, 99), "CATCH_UP_COST_MIN": (1, 30)}
    for name, values in (costs | {"MATCHES_MAX": (1, 8), "INITIAL_LAG_MAX": (0, 20), "LAG_MAX": (0, 20)}).items():
        monkeypatch.setattr(hub, name, rng.choice(values))
    node = Node()
    keys = [b"a", b"a/", b"a/1", b"a/2", b"a0", b"a\xff", b"b", b"b/1", b"c"]
    clients = [Client(node, ANN), Client(node, ANN), Client(node, BOB)]
    log: list[tuple[int, bytes]] = []
    watchers, revision = [], 1
    for step in range(1, 250):
        client, action = rng.choice(clients), rng.random()
        if action < 0.35:
            revision += 1
            written = rng.sample(keys, rng.randint(1, 3))
            log += [(revision, key) for key in written]
            node.apply(ops.Txn(success=tuple(map(ops.Put, written))))
        elif action < 0.41:
            low, high = sorted(rng.sample(range(len(keys)), 2))
            end, covered = rng.choice([(b"", [keys[low]]), (b"\0", keys[low:]), (keys[high], keys[low:high])])
            start = rng.choice([0, rng.randint(1, revision + 5)])
            watchers.append((client, len(client.responses), step, covered, start or revision + 1))
            client.watch(keys[low], range_end=end, start_revision=start, watch_id=step, progress_notify=True)
        elif action < 0.45:
            client.is_blocked = True
        elif action < 0.6:
            rng.choice([client.unblock, client.request_progress, node.hub.notify_progress])()
        else:
            node.run_turn()
    for client in clients:
        client.unblock()
    node.settle()
    for client, created_at, watch_id, covered, start in watchers:
        assert client.list_events(watch_id) == [(at, key) for at, key in log if at >= start and key in covered]
        resume_after = start - 1
        for response in client.responses[created_at + 1 :]:
            if response.watch_id == watch_id and response.events:
                assert response.events[0].kv.mod_revision > resume_after, "split revision, or premature progress"
                assert response.header.revision >= response.events[-1].kv.mod_revision
                resume_after = response.header.revision
            elif response.watch_id in (watch_id, -1):
                assert response.header.revision >= resume_after
                resume_after = response.header.revision


def test_idle_watchers_add_no_work(node: Node) -> None:
    client = Client(node)
    for index in range(500):
        client.watch(b"k/%d" % index)
        client.watch(b"k/%d/" % index, range_end=b"k/%d0" % index)
    node.settle()
    node.apply(*[ops.Put(b"k/other")] * 500)
    assert node.settle() <= 1


def test_large_revision_takes_many_turns_but_one_response(node: Node) -> None:
    node.apply(*(ops.Put(b"k%d" % index) for index in range(4000)))
    client = Client(node)
    client.watch(b"k", range_end=b"l")
    node.apply(ops.DeleteRange(b"k", b"l"))
    assert node.settle() >= 4
    assert [len(response.events) for response in client.responses] == [0, 4000]


@pytest.mark.parametrize(("fragment", "expected"), [(False, [(21, False)]), (True, [(1, True)] * 20 + [(1, False)])])
def test_revision_is_split_only_on_request(node: Node, fragment: bool, expected: list[tuple[int, bool]]) -> None:
    node.apply(*(ops.Put(b"k%d" % index, bytes(10**6)) for index in range(21)), ops.Put(b"other"))
    client = Client(node)
    client.watch(b"k", range_end=b"l", prev_kv=True, fragment=fragment)
    node.apply(ops.DeleteRange(b"k", b"z"))
    assert [(len(response.events), response.fragment) for response in client.responses[1:]] == expected


@pytest.mark.parametrize(("capacity", "values"), [(10**6, [b"1", b"2"]), (500, [])])
def test_compaction_spares_a_reading_watcher_within_the_capacity(
    node: Node, capacity: int, values: list[bytes]
) -> None:
    node.capacity = capacity
    node.apply(ops.Put(b"k", b"1"))
    client = Client(node)
    client.watch(b"k", prev_kv=True)
    client.is_blocked = True
    node.apply(ops.Put(b"k", b"2"), ops.DeleteRange(b"k"), ops.Put(b"other"))
    list(node.hub.update_retention())
    node.apply(ops.Compact(5), ops.Sweep(0))
    node.history.on_tick()
    client.unblock()
    assert [event.prev_kv.value for response in client.responses for event in response.events] == values
    assert client.responses[-1].canceled == (not values)
    list(node.hub.update_retention())
    node.history.on_tick()
    assert node.history.start_position == node.store.start_position


def test_retention_update_spares_a_watcher_that_is_created_meanwhile(node: Node) -> None:
    node.apply(ops.Put(b"k"), ops.Put(b"k"))
    client = Client(node)
    client.is_blocked = True
    next(update := node.hub.update_retention())
    client.watch(b"k", start_revision=2)
    list(update)
    node.apply(ops.Compact(3), ops.Sweep(0))
    node.history.on_tick()
    client.unblock()
    assert client.list_events(0) == [(2, b"k"), (3, b"k")]


def test_progress_waits_for_a_blocked_stream(node: Node) -> None:
    client = Client(node)
    client.watch(b"k")
    client.is_blocked = True
    node.apply(ops.Put(b"k"), ops.Put(b"other"))
    client.request_progress()
    assert len(client.responses) == 1
    client.unblock()
    _, events, progress = client.responses
    assert (len(events.events), progress.watch_id, progress.header.revision) == (1, -1, 3)


def test_only_quiet_watchers_that_asked_are_notified(node: Node) -> None:
    client = Client(node)
    client.watch(b"busy", progress_notify=True)
    client.watch(b"quiet", progress_notify=True)
    client.watch(b"quiet")
    client.watch(b"ahead", progress_notify=True, start_revision=9)
    node.apply(ops.Put(b"busy"))
    client.responses.clear()
    node.hub.notify_progress()
    assert [(response.watch_id, response.header.revision) for response in client.responses] == [(1, 2)]


def test_compaction_cancels_only_stalled_watchers_that_missed_events(node: Node) -> None:
    client = Client(node)
    client.watch(b"k")
    client.watch(b"quiet")
    client.is_blocked = client.is_stalled = True
    node.apply(ops.Put(b"k"), ops.Put(b"k"))
    list(node.hub.update_retention())
    node.apply(ops.Compact(3), ops.Sweep(0), ops.Put(b"quiet"))
    client.unblock()
    assert [(reply.watch_id, reply.compact_revision) for reply in client.responses if reply.canceled] == [(0, 3)]
    assert (client.list_events(0), client.list_events(1)) == ([], [(4, b"quiet")])


def test_snapshot_that_skips_events_cancels_watchers_and_wakes_listeners(node: Node) -> None:
    client, wakeups = Client(node), []
    client.watch(b"k")
    client.watch(b"k", start_revision=4)
    node.hub.dispatcher.add_listener(b"lock", lambda: wakeups.append(True))
    leader = Node()
    leader.apply(ops.Put(b"k"), ops.Put(b"lock"), ops.Put(b"k"), ops.Compact(4), ops.Sweep(0))
    snapshot = leader.state.begin_snapshot()
    node.state.install(snapshot.slot, list(iter(snapshot.next_chunk, None)), snapshot.digest())
    node.hub.push()
    assert [(reply.watch_id, reply.compact_revision) for reply in client.responses if reply.canceled] == [(0, 4)]
    assert (client.list_events(0), client.list_events(1), wakeups) == ([], [(4, b"k")], [True])


def test_range_in_progress_fails_instead_of_reading_a_discarded_state(node: Node) -> None:
    node.apply(*(ops.Put(b"k%d" % number) for number in range(2 * KEYS_PER_STEP)))
    revision, batches = node.store.revision, node.history.scan(b"k", b"l", node.store.end_position)
    assert len(next(batches)) == KEYS_PER_STEP
    node.state.discard()
    with pytest.raises(RpcError):
        next(batches)
    assert (node.store.revision, node.store.keys.index.by_key) == (revision, {})


@pytest.mark.parametrize(
    ("op", "steps"), [(ops.Range(b"k", b"l", 100), 1), (ops.Range(b"k", b"l", count_only=True), 0)]
)
def test_range_fails_instead_of_counting_a_discarded_state(node: Node, op: ops.Range, steps: int) -> None:
    node.apply(*(ops.Put(b"k%d" % number) for number in range(2 * KEYS_PER_STEP)))
    batches = RangeReader(node.history, op, node.store.end_position).read()
    for _ in range(steps):
        next(batches)
    node.state.discard()
    with pytest.raises(RpcError):
        list(batches)


def test_one_connection_cannot_take_all_watchers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hub, "WATCH_MEMORY_BYTES_MAX", 100 * hub.WATCHER_BYTES)
    node = Node()
    greedy, modest = Client(node), Client(node)
    for _ in range(100):
        greedy.watch(b"k", range_end=b"l")
    modest.watch(b"k")
    assert "too many watchers" in greedy.responses[-1].cancel_reason
    assert not modest.responses[-1].canceled
    node.hub.close_stream(greedy.stream)
    node.hub.close_stream(modest.stream)
    assert (greedy.handler_bytes, node.hub.dispatcher.is_needed) == (0, False)


def test_search_for_an_election_leader_does_not_delay_watchers(node: Node) -> None:
    node.apply(*(ops.Put(b"e/%d" % index) for index in range(10_000)))
    client, observer = Client(node), Client(node)
    observer.send = client.responses.append
    client.watch(b"k")
    node.open_stream(observer.caller, 0, ObserveStream).on_request(pb.LeaderRequest(name=b"e"))
    node.apply(ops.Put(b"k"))
    node.settle()
    assert list(map(type, client.responses)) == [pb.WatchResponse, pb.WatchResponse, pb.LeaderResponse]


def write_history(node: Node, key: bytes = b"old", count: int = 3000) -> None:
    node.apply(*[ops.Put(key)] * count)
    node.settle()


def reconnect_many(node: Node) -> None:
    """Open streams of one user that need hundreds of turns to catch up."""
    for _ in range(100):
        Client(node, ANN).watch(b"absent", start_revision=1)
    run_turns(node, 5)


def run_turns(node: Node, count: int) -> None:
    for _ in range(count):
        node.run_turn()


@pytest.mark.parametrize("user_id", [ANN, BOB])
def test_events_and_handovers_do_not_wait_for_catch_up(node: Node, user_id: int) -> None:
    write_history(node)
    node.apply(ops.Put(b"e/1"), ops.Put(b"e/2"))
    client, observer, latecomer = (Client(node, user_id) for _ in range(3))
    wakeups = []
    client.watch(b"e/1", start_revision=1)  # It becomes current.
    node.open_stream(observer.caller, user_id, ObserveStream).on_request(pb.LeaderRequest(name=b"e"))
    node.hub.dispatcher.add_listener(b"e/1", lambda: wakeups.append(True))
    node.settle()
    client.watch(b"absent", start_revision=1)
    reconnect_many(node)
    node.apply(ops.DeleteRange(b"e/1"))
    latecomer.watch(b"e/", range_end=b"e/2", start_revision=node.store.revision)
    run_turns(node, 2)
    assert (len(client.list_events()), len(latecomer.list_events()), wakeups) == (2, 1, [True])
    assert [response.kv.key for response in observer.responses] == [b"e/1", b"e/2"]


def test_users_take_turns_catching_up(node: Node) -> None:
    write_history(node)
    reconnect_many(node)
    client = Client(node, BOB)
    client.watch(b"old", start_revision=node.store.revision - 199)
    run_turns(node, 20)
    assert len(client.list_events()) == 200


@pytest.mark.parametrize("start_revision", [0, 1])
def test_busy_current_watchers_do_not_starve_others(node: Node, start_revision: int) -> None:
    write_history(node, count=500)
    for _ in range(300):
        Client(node, ANN).watch(b"busy")
    node.settle()
    node.apply(*[ops.Put(b"busy")] * 100)
    client = Client(node, BOB)
    client.watch(b"k", start_revision=start_revision)
    node.apply(ops.Put(b"k"))
    for _ in range(25):
        node.apply(ops.Put(b"busy"))
        node.run_turn()
    assert len(client.list_events()) == 1


@pytest.mark.parametrize(("busy_s", "least", "most"), [(-60, 1, 50), (0, 1, 50), (0.002, 100, 500), (60, 100, 1000)])
def test_catch_up_slice_grows_with_the_other_work(node: Node, busy_s: float, least: int, most: int) -> None:
    write_history(node)
    client = Client(node)
    client.watch(b"old", start_revision=1)
    node.clock.rightNow += busy_s
    node.run_turn()
    assert least <= len(client.list_events()) <= most


def test_watcher_that_falls_far_behind_loses_its_priority(node: Node) -> None:
    client = Client(node)
    client.watch(b"old")
    client.is_blocked = True
    write_history(node)
    client.unblock()
    run_turns(node, 5)
    assert 0 < len(client.list_events()) < 1000


def test_slow_client_catches_up_beside_a_busy_watcher(node: Node) -> None:
    class SlowClient(Client):
        def has_room(self, size: int) -> bool:
            self.is_blocked = True  # Every response with events fills the buffer.
            return True

    write_history(node, count=500)
    client = SlowClient(node)
    client.watch(b"old", start_revision=1)
    client.watch(b"busy")
    for _ in range(20):
        node.apply(ops.Put(b"busy"))
        client.unblock()
        node.settle()
    assert (len(client.list_events(0)), len(client.list_events(1))) == (500, 20)


def test_compaction_and_progress_wait_for_catch_up(node: Node) -> None:
    write_history(node, count=500)
    client = Client(node)
    client.watch(b"old", start_revision=1)
    client.request_progress()
    list(node.hub.update_retention())
    node.apply(ops.Compact(501), ops.Sweep(0))
    node.settle()
    assert (len(client.list_events()), client.responses[-1].watch_id) == (500, -1)
