"""A deterministic in-memory primary-backup cluster with lossy links and crashes that drop unsynced writes.

Unlike the simulator, it runs only the engines, and the test controls every message, write and crash. It checks that all
nodes commit the same sequence of commands.
"""

import random
from collections.abc import Callable, Sequence
from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Batch, LinkState, StoredState
from paxos_twisted.consensus.primary_backup import PrimaryBackup, Settings
from paxos_twisted.consensus.records import LogRecord, TruncationRecord
from paxos_twisted.protocol.command import split_run

SETTINGS = Settings(
    alpha=8, heartbeat_ms=60, delay_ms=300, delta_ms=60, phase1_ms=100, phase2_ms=100, catch_up_ms=60, disk_slow_ms=600
)


class MiniNode:
    """A node's simulated disk, and its engine while it is running."""

    def __init__(self, node: NodeId) -> None:
        self.node = node
        self.engine: PrimaryBackup | None = None
        self.durable: list[LogRecord] = []
        self.corrupt_indexes: set[int] = set()
        self.pending_writes: list[tuple[int, list[Any]]] = []
        self.delayed_sends: list[tuple[int, tuple[NodeId, ...], Any]] = []
        self.returned: list[Any] = []
        self.events: list[Any] = []
        self.clock_ms = 0


class MiniCluster:
    """The nodes of a cluster and the messages in flight between them."""

    def __init__(self, nodes: int, seed: int = 0, settings: Settings = SETTINGS) -> None:
        self.ids = [NodeId(number) for number in range(1, nodes + 1)]
        self.settings = settings
        self.rng = random.Random(seed)
        self.hosts = {node: MiniNode(node) for node in self.ids}
        self.in_flight: list[tuple[NodeId, NodeId, Any]] = []
        self.committed: list[bytes] = []
        """The commands committed by any node, indexed by slot."""
        self.acknowledged = 0
        """The number of slots that a primary has delivered, and therefore acknowledged to clients."""
        self.blocked_links: set[tuple[NodeId, NodeId]] = set()
        self.should_drop: Callable[[NodeId, Any], bool] | None = None
        """An optional predicate on `(receiver, message)` that selects messages to drop."""
        self.sent: list[tuple[NodeId, NodeId, Any]] = []
        self.command_count = 0
        for node in self.ids:
            self.start(node)

    def __getitem__(self, node: int) -> PrimaryBackup:
        engine = self.hosts[NodeId(node)].engine
        assert engine is not None
        return engine

    @property
    def running(self) -> list[NodeId]:
        """The IDs of the running nodes."""
        return [node for node in self.ids if self.hosts[node].engine is not None]

    @property
    def primary(self) -> PrimaryBackup | None:
        """The active primary with the highest view number, or None."""
        serving = [self[node] for node in self.running if self[node].accepts_proposals]
        return max(serving, key=lambda engine: engine.round) if serving else None

    # Faults

    def start(self, node: NodeId) -> None:
        """Start a node from its disk, recovering only the headers of corrupt records."""
        host = self.hosts[node]
        readable = [record for index, record in enumerate(host.durable) if index not in host.corrupt_indexes]
        lost = [host.durable[index].header for index in sorted(host.corrupt_indexes)]
        host.engine = PrimaryBackup(
            node, self.ids, self.settings, random.Random(self.rng.random()), StoredState(readable, lost)
        )
        self.drain(node)
        for peer in self.running:
            if peer != node and not {(node, peer), (peer, node)} & self.blocked_links:
                host.engine.on_link(peer, LinkState.UP)
                self[peer].on_link(node, LinkState.UP)
        self.settle()

    def kill(self, node: int) -> None:
        """Crash a node, dropping its pending writes and inbound messages. Its peers notice immediately."""
        host = self.hosts[NodeId(node)]
        host.engine = None
        host.pending_writes.clear()
        host.delayed_sends.clear()
        self.in_flight = [envelope for envelope in self.in_flight if envelope[1] != node]
        for peer in self.running:
            self[peer].on_link(NodeId(node), LinkState.LOST)
            self[peer].on_link(NodeId(node), LinkState.REFUSED)
        self.settle()

    def isolate(self, node: int) -> None:
        """Partition a node from its peers without reporting any link change."""
        for peer in self.ids:
            self.blocked_links |= {(NodeId(node), peer), (peer, NodeId(node))}
        self.in_flight = [
            envelope for envelope in self.in_flight if (envelope[0], envelope[1]) not in self.blocked_links
        ]

    def heal(self) -> None:
        """Remove all partitions."""
        self.blocked_links.clear()
        for node in self.running:
            for peer in self.running:
                if peer != node:
                    self[node].on_link(peer, LinkState.UP)

    # Steps

    def drain(self, node: NodeId) -> None:
        """Process an engine's output, leaving its writes pending."""
        host = self.hosts[node]
        engine = host.engine
        if engine is None:
            return
        output = engine.take_output()
        if output.records:
            host.pending_writes.append((output.write_no, list(output.records)))
        for receivers, message in output.sends:
            self._send(node, receivers, message)
        host.delayed_sends += output.sends_after
        host.returned += output.returned
        host.events += output.events
        for run in output.decided:
            for slot, value in enumerate(split_run(run.body, run.count), run.slot):
                if slot < len(self.committed):
                    assert self.committed[slot] == value, f"node {node} commits a different command in slot {slot}"
                else:
                    assert slot == len(self.committed)
                    self.committed.append(value)
                if engine.accepts_proposals:
                    self.acknowledged = max(self.acknowledged, slot + 1)
        engine.check_invariants()

    def _send(self, node: NodeId, receivers: Sequence[NodeId], message: Any) -> None:
        for receiver in receivers:
            assert receiver != node
            self.sent.append((node, receiver, message))
            if (node, receiver) not in self.blocked_links and not (
                self.should_drop and self.should_drop(receiver, message)
            ):
                self.in_flight.append((node, receiver, message))

    def complete_write(self, node: NodeId) -> None:
        """Make a node's oldest pending write durable."""
        host = self.hosts[node]
        if host.engine is None or not host.pending_writes:
            return
        write_no, records = host.pending_writes.pop(0)
        host.durable += [record for record in records if not isinstance(record, TruncationRecord)]
        host.engine.on_persisted(write_no)
        while host.delayed_sends and host.delayed_sends[0][0] <= write_no:
            _, receivers, message = host.delayed_sends.pop(0)
            self._send(node, receivers, message)
        self.drain(node)

    def deliver(self, index: int, *, keep: bool = False) -> None:
        """Deliver one message. With `keep`, leave a duplicate in flight."""
        src, dst, message = self.in_flight[index] if keep else self.in_flight.pop(index)
        engine = self.hosts[dst].engine
        if engine is not None:
            engine.on_message(src, message)
            self.drain(dst)

    def tick(self, node: NodeId, step_ms: int = 20) -> None:
        """Advance one node's clock."""
        host = self.hosts[node]
        if host.engine is not None:
            host.clock_ms += step_ms
            host.engine.on_tick(host.clock_ms)
            self.drain(node)

    def propose(self, node: int, count: int = 1) -> list[bytes]:
        """Propose `count` unique commands at `node` and return them."""
        bodies = []
        for _ in range(count):
            self.command_count += 1
            bodies.append(b"\xcd" + self.command_count.to_bytes(2, "big"))
        self[node].on_propose(Batch(b"".join(bodies), count))
        self.drain(NodeId(node))
        return bodies

    def settle(self) -> None:
        """Deliver all messages in order and complete all writes, without advancing time."""
        for node in self.running:
            self.drain(node)
        while self.in_flight or any(self.hosts[node].pending_writes for node in self.running):
            while self.in_flight:
                self.deliver(0)
            for node in self.running:
                self.complete_write(node)

    def run(self, milliseconds: int) -> None:
        """Advance time without injecting new faults."""
        for _ in range(0, milliseconds, 20):
            for node in self.running:
                self.tick(node)
            self.settle()

    def run_until(self, is_done: Callable[[], bool], limit_ms: int = 20_000) -> None:
        """Advance time until `is_done` returns True, and fail after `limit_ms`."""
        for _ in range(0, limit_ms, 20):
            if is_done():
                return
            self.run(20)
        raise AssertionError(f"condition not met within {limit_ms} ms")

    def is_converged(self) -> bool:
        """Return whether all nodes are in the view and agree on the primary and commit point."""
        primary = self.primary
        return (
            primary is not None
            and set(primary.view.members) == set(self.ids)
            and all(self[node].adu == primary.adu and self[node].leader == primary.node for node in self.ids)
        )
