"""Tests of the time between discarding a node's state and having loaded a peer's snapshot from its disk."""

import gc
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec
import pytest

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.consensus.multipaxos import election
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.replica.catch_up.snapshot_receiver import LOAD_WINDOW_CHUNKS
from paxos_twisted.replica.catch_up.state_transfer import SnapshotData, SnapshotOffer, SnapshotRequest, Throttle
from paxos_twisted.replica.integrity.state_access import Outlet
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import SnapshotAbandonedError, SnapshotError, compute_snapshot_digest
from paxos_twisted_lab.simulator.devices.scheduler import WorkClock
from paxos_twisted_lab.simulator.scenario import run_scenario
from paxos_twisted_lab.simulator.scenario_catalog import SCENARIOS
from tests.replica.test_driver import MEMBERS, InMemoryCluster, make_run

LIMITS = Limits(chunk_bytes=200, log_retention_slots=0)

for_each_order = pytest.mark.parametrize("is_ordered", [True, False], ids=["multipaxos", "epaxos"])
for_each_policy = pytest.mark.parametrize("policy", ["sticky", "monarchical"])


class LaggingNode:
    """An isolated node that needs a snapshot. Its disk completes reads only when the test says so."""

    def __init__(
        self, *, is_ordered: bool = True, limits: Limits = LIMITS, accounts: int = 200, policy: str = "sticky"
    ) -> None:
        cluster = self.cluster = InMemoryCluster(
            limits=limits, is_ordered=is_ordered, policy=policy, work_clock=WorkClock()
        )
        for driver in cluster.drivers.values():
            driver.state.limits = limits
        cluster.run(1000)
        self.source = cluster.drivers[cluster.leader if is_ordered else NodeId(1)]
        node, self.other = (member for member in MEMBERS if member != self.source.node)
        if policy == "monarchical":  # The node with the highest ID lags, because it will want to lead again.
            node, self.other, self.source = self.source.node, node, cluster.drivers[self.other]
            cluster.isolated.add(node)
            self.run_until(lambda: self.source.accepts_commands)
        self.driver, self.host = cluster.drivers[node], cluster.hosts[node]
        self.reads: list[Callable[[], None]] = []
        read_chunk = self.host.read_chunk
        self.host.read_chunk = lambda *arguments: self.reads.append(partial(read_chunk, *arguments))
        self._seq = 0
        self.write()
        cluster.isolated.add(node)
        peers = self.source, cluster.drivers[self.other]
        for peer in peers:
            fill(peer, accounts)
        for _ in range(2):
            self.write()
            cluster.run(1000)
            for peer in peers:
                peer.request_snapshot()
            self.run_until(lambda: all(peer.status.snapshot_slot == peer.state.applied for peer in peers))

    def write(self) -> None:
        self._seq += 1
        self.source.on_requests(*make_run(self._seq))
        self.cluster.run(100)

    def run_until(self, condition: Callable[[], object]) -> None:
        for _ in range(1000):
            if condition():
                return
            self.cluster.run(TICK_MS)
        raise AssertionError("the condition was never met")

    def start_load(self) -> None:
        self.cluster.isolated.clear()
        self.run_until(lambda: self.driver.state.applied == self.source.state.applied or self.reads)

    def complete_reads(self) -> None:
        while self.reads:
            self.reads.pop(0)()

    def finish_load(self) -> None:
        self.complete_reads()
        self.run_until(lambda: self.driver.state.applied == self.source.state.applied)
        assert list(iter_snapshot_chunks(self.driver.state)) == list(iter_snapshot_chunks(self.source.state))

    def list_sent(self, message_type: type) -> list[Any]:
        """Tick the node, and return the messages of one type that it has sent."""
        self.driver.on_tick(self.cluster.now_ms)
        return [message for *_, message in self.cluster.messages if type(message) is message_type]


def fill(driver: Any, accounts: int) -> None:
    table = driver.state.application.accounts
    table.update((number, 2 * number) for number in range(1000, 1000 + accounts))
    table.undo_log.clear()


@pytest.fixture
def no_collector() -> Iterator[None]:
    """Disable the cyclic garbage collector, which runs rarely in a node."""
    gc.disable()
    yield
    tracemalloc.stop()
    gc.enable()


@for_each_order
@pytest.mark.stage("checks")
@pytest.mark.usefixtures("no_collector")
def test_installation_never_holds_two_states(is_ordered: bool) -> None:
    node = LaggingNode(is_ordered=is_ordered, limits=Limits(chunk_bytes=4000, log_retention_slots=0), accounts=40_000)
    tracemalloc.start()
    fill(node.driver, 40_000)
    stalled_backup = node.driver.state.begin_snapshot()
    node.driver.divergence.on_checkpoint("nonce", node.driver.state.applied)
    tracemalloc.reset_peak()
    serving_bytes, _ = tracemalloc.get_traced_memory()
    node.start_load()
    node.complete_reads()
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    node.finish_load()
    assert node.driver.state.slots_from_snapshot
    assert peak_bytes < 1.25 * serving_bytes
    with pytest.raises(SnapshotAbandonedError):
        stalled_backup.next_chunk()


@for_each_order
def test_loading_node_reveals_nothing_but_completes_a_quorum(is_ordered: bool) -> None:
    node = LaggingNode(is_ordered=is_ordered)
    node.start_load()
    assert len(node.reads) == LOAD_WINDOW_CHUNKS
    node.cluster.isolated.add(node.other)
    node.cluster.run(3000)
    applied = node.source.state.applied
    node.write()
    node.run_until(lambda: node.source.state.applied > applied)
    assert not any(map(node.driver.access.permits, Outlet))
    assert (node.driver.not_ready_reason, node.driver.accepts_commands) == ("the node is loading a snapshot", False)
    node.finish_load()
    node.run_until(lambda: not node.driver.not_ready_reason)


@for_each_policy
@pytest.mark.parametrize("is_far_behind", [True, False])
def test_loading_node_does_not_take_over(policy: str, is_far_behind: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if is_far_behind:
        monkeypatch.setattr(election, "RECLAIM_LAG_SLOTS_MAX", 0)
    node = LaggingNode(policy=policy)
    node.start_load()
    if not is_far_behind:
        # Under the monarchical policy, it has preempted the leader before it learned that it needs a snapshot. The
        # leader returns as soon as a heartbeat reports the load.
        node.cluster.run(2 * TICK_MS)
    for _ in range(5000 // TICK_MS):
        node.cluster.run(TICK_MS)
        assert (node.source.accepts_commands, node.driver.accepts_commands) == (True, False)
    node.complete_reads()
    for _ in range(5000 // TICK_MS):
        node.cluster.run(TICK_MS)
        assert node.source.accepts_commands or node.driver.accepts_commands
    assert node.driver.accepts_commands == (policy == "monarchical")


@for_each_policy
def test_loading_node_elects_a_successor_of_the_leader(policy: str) -> None:
    node = LaggingNode(policy=policy)
    other = node.cluster.drivers[node.other]
    node.start_load()
    node.cluster.isolated.add(node.source.node)
    other.resign(node.driver.node)  # The loading node would be the first to campaign.
    node.run_until(lambda: node.driver.accepts_commands or other.accepts_commands)
    assert not node.driver.accepts_commands
    applied = other.state.applied
    other.on_requests(*make_run(100))
    node.run_until(lambda: other.state.applied > applied)


def test_newer_offer_waits_for_the_load() -> None:
    node = LaggingNode()
    node.start_load()
    node.driver.on_message(node.source.node, SnapshotOffer(node.source.node, 1000, 1, "digest"))
    assert not node.list_sent(SnapshotRequest)
    node.finish_load()


@pytest.mark.parametrize(
    "sections",
    [[(1, 1, [5, "text"])], [(9, 1, [5, 5])], [(1, 1, [5, 5]), (1, 1, [4, 4])]],
    ids=["wrong type", "unknown table", "unsorted chunks"],
)
def test_intact_snapshot_that_cannot_be_loaded_changes_nothing(sections: list[tuple[int, int, Any]]) -> None:
    node, encode = LaggingNode(), msgspec.msgpack.encode
    source, before = node.source.node, list(iter_snapshot_chunks(node.driver.state))
    chunks = [encode([(table_id, count, encode(row))]) for table_id, count, row in sections]
    node.driver.on_message(source, SnapshotOffer(source, 50, len(chunks), compute_snapshot_digest(50, chunks)))
    for index, chunk in enumerate(chunks):
        node.driver.on_message(source, SnapshotData(source, 50, index, chunk))
    node.cluster.run(100)
    assert not any(isinstance(record, SnapshotCompleteRecord) for record in node.host.records)
    assert list(iter_snapshot_chunks(node.driver.state)) == before
    assert not node.driver.snapshots.receiver.is_active


def test_snapshot_that_the_disk_has_corrupted_stops_the_node() -> None:
    node = LaggingNode()
    node.start_load()
    node.host.is_snapshot_corrupt = True
    node.complete_reads()
    with pytest.raises(SnapshotError):
        node.cluster.run(TICK_MS)
    assert node.host.stop_reason.startswith("disk failure: cannot read back chunk 0")


def test_load_ends_when_another_epoch_replaces_the_state() -> None:
    node = LaggingNode()
    node.start_load()
    node.driver.state.discard()
    node.complete_reads()
    assert node.driver.state.is_discarded


def test_backlog_of_a_load_throttles_clients_unless_the_disk_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    node = LaggingNode()
    node.start_load()
    assert not node.list_sent(Throttle)
    monkeypatch.setattr(type(node.driver.apply_queue), "bytes_max", 1)
    node.write()
    node.write()
    assert node.list_sent(Throttle)
    node.cluster.run(3000)
    assert not node.list_sent(Throttle)


def test_backlog_of_a_load_is_applied_within_the_budget_of_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    node = LaggingNode(limits=Limits(chunk_bytes=200, log_retention_slots=0, turn_budget_s=WorkClock.STEP_S))
    node.start_load()
    for _ in range(5):
        node.write()
    monkeypatch.setattr(type(node.driver.apply_queue), "bytes_max", 1)
    queued = node.driver.apply_queue.command_count
    node.complete_reads()
    node.driver.flush()
    assert node.driver.apply_queue.command_count == queued - 1 > 0


@pytest.mark.stage("checks")
def test_node_that_missed_an_epoch_discards_its_state_before_it_loads_another(monkeypatch: pytest.MonkeyPatch) -> None:
    install, were_discarded = ReplicatedState.install, []

    def record(state: ReplicatedState, *arguments: Any) -> None:
        if state.applied != NO_SLOT:  # Otherwise, the node is starting.
            were_discarded.append(state.is_discarded)
        install(state, *arguments)

    monkeypatch.setattr(ReplicatedState, "install", record)
    (scenario,) = [scenario for scenario in SCENARIOS.values() if scenario.name == "source-lost-snapshot"]
    assert not run_scenario(scenario, 0).error
    assert set(were_discarded) == {True}
