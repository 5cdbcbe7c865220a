"""An in-memory cluster of real engines, in which the test controls every message, write, timer and crash.

Unlike the simulator, it has no driver, clients or shared clock, and nothing happens unless the test asks for it. A
write stays pending until it is synced, and is lost in a crash. After every step, the harness checks the engine's own
invariants and that all nodes, across restarts, apply interfering commands in the same order.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from random import Random
from typing import Any, NamedTuple

import msgspec

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, Bank, BankOp
from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.engine import Batch, LinkState, ReturnedBatch, StoredState
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.consensus.records import LogRecord, Record, RecordHeader, TruncationRecord
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.settings import TICK_MS, Settings
from paxos_twisted.consensus.voters import VoterTracker
from paxos_twisted.protocol.command import Command, split_run
from paxos_twisted.replica.durability.stall_timer import StallTimer

WHOLE_LOG = "log"
"""The key on which all commands interfere in a totally ordered engine."""


class Envelope(NamedTuple):
    src: int
    dst: int
    message: Any


class Snapshot(msgspec.Struct, frozen=True):
    """The applied commands and the engine's own state. It is sent to a peer as a single message."""

    slot: int = NO_SLOT
    commands: tuple[bytes, ...] = ()
    engine_state: bytes = b""


class LogWrite(NamedTuple):
    write_no: int
    records: list[Record]


class SnapshotWrite(NamedTuple):
    snapshot: Snapshot
    is_from_peer: bool


class Observer:
    """Receiver of everything that the nodes do. This base class ignores it."""

    def on_write(self, node: int, record: Record | Snapshot) -> None: ...
    def on_send(self, node: int, receivers: Sequence[int], message: Any) -> None: ...
    def on_apply(self, node: int, command: bytes) -> None: ...
    def on_return(self, node: int, returned: ReturnedBatch) -> None: ...


def round_trip(value: Any) -> Any:
    """Pass a message or record through its encoding."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=type(value))


def get_header(row: LogRecord | RecordHeader) -> RecordHeader:
    return row if isinstance(row, RecordHeader) else row.header


class Host:
    """A node's disk and clock, and its engine while it is running."""

    def __init__(self) -> None:
        self.engine: Any = None
        self.clock_ms = 0
        self.records: list[LogRecord | RecordHeader] = []
        """The durable log. Only the header remains of a corrupt record."""
        self.snapshot = Snapshot()
        self.snapshot_slot = NO_SLOT
        """The slot of the stored snapshot. If that is corrupt, `snapshot` is empty."""
        self.pending_writes: deque[LogWrite | SnapshotWrite] = deque()
        self.durable_write_no = 0
        self.held_sends: deque[tuple[int, tuple[int, ...], Any]] = deque()
        self.disk_timer = StallTimer()
        self.is_disk_stuck = False
        """Whether `EngineCluster.sync_all` skips this node."""
        self.applied: list[bytes] = []
        self.applied_counts: Counter[Hashable] = Counter()
        """The number of applied commands for each key."""
        self.returned: list[ReturnedBatch] = []
        self.events: list[Event] = []

    @property
    def is_writing_snapshot(self) -> bool:
        return any(isinstance(write, SnapshotWrite) for write in self.pending_writes)

    def read_disk(self) -> StoredState:
        records = [row for row in self.records if not isinstance(row, RecordHeader)]
        lost = [row for row in self.records if isinstance(row, RecordHeader)]
        return StoredState(records, lost, self.snapshot_slot, self.snapshot.slot, self.snapshot.engine_state)

    def store(self, write: LogWrite) -> None:
        """Append a write to the durable log, and delete as much as its truncation records allow."""
        for record in write.records:
            while isinstance(record, TruncationRecord) and self.records:
                header = get_header(self.records[0])
                if header.slot + header.count - 1 > record.slot:
                    break
                del self.records[0]
        self.records += [round_trip(record) for record in write.records if not isinstance(record, TruncationRecord)]
        self.durable_write_no = write.write_no

    def corrupt(self, index: int) -> None:
        self.records[index] = get_header(self.records[index])


class EngineCluster:
    """Nodes 1 to `size`, and the messages in flight between them. `cluster[node]` is a running node's engine."""

    def __init__(self, engine: str, size: int, settings: Settings, seed: int = 0) -> None:
        self.spec = ENGINES[engine]
        self.settings = settings
        self.rng = Random(seed)
        self.observer = Observer()
        self.ids = list(range(1, size + 1))
        self.hosts = {node: Host() for node in self.ids}
        self.in_flight: list[Envelope] = []
        self.sent: list[Envelope] = []
        self.blocked_links: set[tuple[int, int]] = set()
        self.should_drop: Callable[[int, Any], bool] | None = None
        """An optional predicate on `(receiver, message)` that selects messages to drop as they are sent."""
        self.orders: dict[Hashable, list[bytes]] = defaultdict(list)
        """For each key, the longest sequence of commands that any node has applied."""
        self._written_accounts: dict[bytes, set[int]] = {}
        for node in self.ids:
            self.start(node)

    def __getitem__(self, node: int) -> Any:
        engine = self.hosts[node].engine
        assert engine is not None, f"node {node} is down"
        return engine

    @property
    def running(self) -> list[int]:
        return [node for node in self.ids if self.hosts[node].engine is not None]

    # Processes and links

    def start(self, node: int) -> None:
        """Start a node from its disk, and connect it to the peers that it can reach."""
        host, rng = self.hosts[node], Random(self.rng.random())
        assert host.engine is None, f"node {node} is already running"
        host.engine = self.spec.factory(node, self.ids, self.settings, rng, host.read_disk(), Bank())
        self._load_snapshot(node, host.snapshot)
        self.drain(node)
        for peer in self._list_reachable_peers(node):
            self._report_link(node, peer, LinkState.UP)
            self._report_link(peer, node, LinkState.UP)

    def cut_power(self, node: int) -> None:
        """Stop a node unnoticed by its peers. It loses its pending writes and inbound messages."""
        host = self.hosts[node]
        host.engine, host.durable_write_no = None, 0
        host.pending_writes.clear()
        host.held_sends.clear()
        self.in_flight = [envelope for envelope in self.in_flight if envelope.dst != node]

    def crash(self, node: int) -> None:
        """Stop a node as `cut_power` does, except that the peers that can reach it notice immediately."""
        self.cut_power(node)
        for peer in self._list_reachable_peers(node):
            self._report_link(peer, node, LinkState.LOST)
            self._report_link(peer, node, LinkState.REFUSED)

    def isolate(self, node: int) -> None:
        """Drop all messages to and from a node, without reporting any link change."""
        for peer in self.ids:
            self.blocked_links |= {(node, peer), (peer, node)}
        self.in_flight = [envelope for envelope in self.in_flight if envelope[:2] not in self.blocked_links]

    def heal(self) -> None:
        """Remove all partitions, and reconnect the running nodes."""
        self.blocked_links.clear()
        for node in self.running:
            for peer in self._list_reachable_peers(node):
                self._report_link(node, peer, LinkState.UP)

    def _list_reachable_peers(self, node: int) -> list[int]:
        return [peer for peer in self.running if peer != node and not {(node, peer), (peer, node)} & self.blocked_links]

    def _report_link(self, node: int, peer: int, state: LinkState) -> None:
        self[node].on_link(peer, state)
        self.drain(node)

    # Single steps

    def make_command(self, account: int, kind: int = DEPOSIT, to: int = 0) -> bytes:
        """Encode a bank command from a new client."""
        command = msgspec.msgpack.encode(
            Command(len(self._written_accounts) + 1, 0, 1, 1, BankOp(kind, account, 1, to))
        )
        self._written_accounts[command] = {BALANCE: set(), TRANSFER: {account, to}}.get(kind, {account})
        return command

    def submit(self, node: int, *commands: bytes) -> None:
        """Propose commands as one batch."""
        self[node].on_propose(Batch(b"".join(commands), len(commands)))
        self.drain(node)

    def deliver(self, index: int, *, keep: bool = False) -> None:
        """Deliver the message at `index` of `in_flight`. With `keep`, leave a duplicate in flight."""
        src, dst, message = self.in_flight[index] if keep else self.in_flight.pop(index)
        host = self.hosts[dst]
        if host.engine is None:
            return
        if not isinstance(message, Snapshot):
            host.engine.on_message(src, round_trip(message))
            self.drain(dst)
        elif message.slot > host.engine.adu and not host.is_writing_snapshot and self._accepts(dst, message):
            if not self.spec.is_totally_ordered:
                host.engine.begin_install()
            self._write_snapshot(dst, SnapshotWrite(message, is_from_peer=True))

    def sync(self, node: int) -> None:
        """Make a node's oldest pending write durable, if it has one."""
        host = self.hosts[node]
        if not host.pending_writes:
            return
        write = host.pending_writes.popleft()
        if isinstance(write, LogWrite):
            host.store(write)
            self._release_sends(node)
            host.engine.on_persisted(write.write_no)
        else:
            self._finish_snapshot(node, write)
        self.drain(node)

    def tick(self, *nodes: int, ms: int = TICK_MS) -> None:
        """Advance the clocks of the given nodes (by default, all) in a single tick."""
        for node in nodes or self.ids:
            host = self.hosts[node]
            if host.engine is not None:
                host.clock_ms += ms
                host.disk_timer.on_tick(host.clock_ms, host.durable_write_no, is_waiting=bool(host.pending_writes))
                host.engine.on_disk_latency(host.disk_timer.waited_ms, host.disk_timer.recent_wait_ms)
                host.engine.on_tick(host.clock_ms)
                self.drain(node)

    def take_snapshot(self, node: int) -> None:
        """Start writing a snapshot, unless the last one is current or still pending."""
        host, engine = self.hosts[node], self[node]
        if engine.adu > host.snapshot.slot and not host.is_writing_snapshot:
            engine_state = b"" if self.spec.is_totally_ordered else engine.snapshot_state()
            snapshot = Snapshot(engine.adu, tuple(host.applied), engine_state)
            self._write_snapshot(node, SnapshotWrite(snapshot, is_from_peer=False))

    def send_snapshot(self, node: int, receivers: Sequence[int]) -> None:
        """Send a node's durable snapshot."""
        self._send(node, receivers, self.hosts[node].snapshot)

    # Sequences of steps

    def sync_all(self) -> None:
        """Complete all writes, except on stuck disks."""
        for node, host in self.hosts.items():
            while host.pending_writes and not host.is_disk_stuck:
                self.sync(node)

    def deliver_all(self, kinds: tuple[type, ...] = (object,)) -> None:
        """Sync disks and deliver messages in order until none of the given `kinds` remain. No time passes."""
        for node in self.running:
            self.drain(node)
        while True:
            self.sync_all()
            matches = (index for index, envelope in enumerate(self.in_flight) if isinstance(envelope.message, kinds))
            if (index := next(matches, None)) is None:
                return
            self.deliver(index)

    def run(self, ms: int) -> None:
        """Advance time, with instant disks and links."""
        for _ in range(0, ms, TICK_MS):
            self.tick()
            self.deliver_all()

    def run_until(self, is_done: Callable[[], bool], limit_ms: int = 20_000) -> None:
        """Advance time until `is_done` returns True, and fail after `limit_ms`."""
        for _ in range(0, limit_ms, TICK_MS):
            if is_done():
                return
            self.run(TICK_MS)
        statuses = {node: self[node].status() for node in self.running}
        raise AssertionError(f"condition not met within {limit_ms} ms: {statuses}")

    # Engine output

    def drain(self, node: int) -> None:
        """Process an engine's output, leaving its writes pending. Call this after using an engine directly."""
        host, output = self.hosts[node], self[node].take_output()
        if output.records:
            host.pending_writes.append(LogWrite(output.write_no, output.records))
        for record in output.records:
            self.observer.on_write(node, record)
        for receivers, message in output.sends:
            self._send(node, receivers, message)
        host.held_sends += output.sends_after
        self._release_sends(node)
        for run in output.decided:
            assert run.slot == len(host.applied), f"node {node} skips or repeats a slot"
            for command in split_run(run.body, run.count):
                self.observer.on_apply(node, command)
                self._apply(node, command)
        for returned in output.returned:
            self.observer.on_return(node, returned)
        host.returned += output.returned
        host.events += output.events
        if output.snapshot_requesters:
            self.send_snapshot(node, output.snapshot_requesters)
        if output.is_snapshot_stale:
            self.take_snapshot(node)
        self.check(node)

    def check(self, node: int) -> None:
        """Check a node after a step."""
        self[node].check_invariants()

    def _send(self, node: int, receivers: Sequence[int], message: Any) -> None:
        assert node not in receivers
        self.observer.on_send(node, receivers, message)
        for dst in receivers:
            self.sent.append(envelope := Envelope(node, dst, message))
            if (node, dst) not in self.blocked_links and not (self.should_drop and self.should_drop(dst, message)):
                self.in_flight.append(envelope)

    def _release_sends(self, node: int) -> None:
        host = self.hosts[node]
        while host.held_sends and host.held_sends[0][0] <= host.durable_write_no:
            self._send(node, *host.held_sends.popleft()[1:])

    def _apply(self, node: int, command: bytes) -> None:
        host = self.hosts[node]
        host.applied.append(command)
        for key in self._get_keys(command):
            order, position = self.orders[key], host.applied_counts[key]
            if position == len(order):
                order.append(command)
            assert order[position] == command, f"node {node} applies a different command at {position} for {key!r}"
            host.applied_counts[key] += 1

    def _get_keys(self, command: bytes) -> Iterable[Hashable]:
        return (WHOLE_LOG,) if self.spec.is_totally_ordered else self._written_accounts.get(command, ())

    # Snapshots

    def _accepts(self, node: int, snapshot: Snapshot) -> bool:
        return self.spec.is_totally_ordered or self[node].accepts_snapshot(snapshot.engine_state)

    def _write_snapshot(self, node: int, write: SnapshotWrite) -> None:
        self.observer.on_write(node, write.snapshot)
        self.hosts[node].pending_writes.append(write)

    def _finish_snapshot(self, node: int, write: SnapshotWrite) -> None:
        snapshot, host, engine = write.snapshot, self.hosts[node], self[node]
        if snapshot.slot >= host.snapshot_slot:  # Like the real disk, keep the snapshot with the higher slot.
            host.snapshot, host.snapshot_slot = snapshot, snapshot.slot
        if not write.is_from_peer:
            engine.on_snapshot(snapshot.slot)
        elif self._accepts(node, snapshot):
            if snapshot.slot > engine.adu:
                self._load_snapshot(node, snapshot)
            engine.on_installed(snapshot.slot, *(() if self.spec.is_totally_ordered else (snapshot.engine_state,)))

    def _load_snapshot(self, node: int, snapshot: Snapshot) -> None:
        host = self.hosts[node]
        host.applied, host.applied_counts = [], Counter()
        for command in snapshot.commands:
            self._apply(node, command)


def make_idle_links() -> LinkMonitor:
    """Return the links of a node that suspects all its peers, so that its timers count only elapsed time."""
    detector = FailureDetector(9, range(1, 10), 800, 200)
    detector.check(1000)
    return LinkMonitor(detector, 100)


def make_voters(node: int, members: Sequence[int]) -> VoterTracker:
    """Return a tracker that has no reports, so that every node can vote."""
    detector = FailureDetector(node, members, 800, 200)
    return VoterTracker(detector, LinkMonitor(detector, 100), Settings())
