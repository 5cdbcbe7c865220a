"""An in-memory EPaxos cluster with message loss, duplication and reordering, and crashes that drop unsynced writes.

Agreement and visibility are checked after every step, and execution order and liveness when the cluster settles.
Commands use a few bank accounts, so that conflicts are frequent.
"""

from collections import deque
from random import Random
from typing import Any

import msgspec

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, Bank, BankOp
from paxos_twisted.consensus.engine import Batch, LinkState, StoredState
from paxos_twisted.consensus.epaxos import EPaxos, Settings
from paxos_twisted.consensus.epaxos.instance import covers
from paxos_twisted.consensus.epaxos.interference import AccessSet, make_footprint_decoder, merge_accesses
from paxos_twisted.consensus.epaxos.messages import COMMITTED
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord, TruncationRecord
from paxos_twisted.protocol.command import NOOP, Command, wrap_in_array

SETTINGS = Settings(
    heartbeat_ms=40,
    delay_ms=200,
    delta_ms=40,
    retransmit_timeout_ms=60,
    recovery_timeout_ms=200,
    catch_up_ms=40,
    execution_stall_timeout_ms=300,
)
TICK_MS = 20

_decode = msgspec.msgpack.Decoder(list[Command[BankOp] | Any]).decode
_footprints = make_footprint_decoder(Bank())


def decode_access(body: bytes, count: int) -> AccessSet:
    return merge_accesses(_footprints(body, count))


class MiniNode:
    """A replica with a simulated disk that loses unsynced writes in a crash."""

    def __init__(self, cluster: "MiniCluster", node: int) -> None:
        self.cluster = cluster
        self.node = node
        self.records: list[Any] = []  # Durable records.
        self.lost: list[Any] = []  # Headers of corrupt records.
        self.unsynced: deque[tuple[int, list[Any]]] = deque()
        self.delayed_sends: deque[tuple[int, tuple[int, ...], Any]] = deque()
        self.engine: EPaxos | None = None
        self.persisted = 0
        self.is_disk_stuck = False
        self.order: list[tuple[int, int]] = []

    def start(self) -> None:
        cluster = self.cluster
        self.engine = EPaxos(
            self.node,
            cluster.nodes,
            cluster.settings,
            Random(cluster.rng.getrandbits(32)),
            StoredState(list(self.records), self.lost),
            application=Bank(),
        )
        self.unsynced.clear()
        self.delayed_sends.clear()
        self.persisted = 0
        self.order = []
        for peer in cluster.nodes:
            if peer != self.node and cluster.hosts[peer].engine is not None:
                self.engine.on_link(peer, LinkState.UP)
                cluster.hosts[peer].engine.on_link(self.node, LinkState.UP)
        self.drain()

    def crash(self) -> None:
        self.engine = None
        for peer in self.cluster.nodes:
            host = self.cluster.hosts[peer]
            if peer != self.node and host.engine is not None:
                host.engine.on_link(self.node, LinkState.LOST)
                host.engine.on_link(self.node, LinkState.REFUSED)
                host.drain()

    def sync(self) -> None:
        if self.engine is None or not self.unsynced:
            return
        write_no, records = self.unsynced.popleft()
        for record in records:
            assert not isinstance(record, SnapshotChunkRecord | SnapshotCompleteRecord | TruncationRecord)
            # Round-trip the record through its on-disk encoding.
            self.records.append(msgspec.msgpack.decode(msgspec.msgpack.encode(record), type=type(record)))
        self.persisted = write_no
        self.engine.on_persisted(write_no)
        self.drain()

    def drain(self) -> None:
        if self.engine is None:
            return
        cluster = self.cluster
        output = self.engine.take_output()
        if output.records:
            self.unsynced.append((output.write_no, list(output.records)))
        for receivers, message in output.sends:
            cluster.send(self.node, receivers, message)
        self.delayed_sends.extend(output.sends_after)
        while self.delayed_sends and self.delayed_sends[0][0] <= self.persisted:
            _, receivers, message = self.delayed_sends.popleft()
            cluster.send(self.node, receivers, message)
        for run in output.decided:
            cluster.record_executed(self, run.body, run.count)
        for returned in output.returned:
            cluster.returned.append(returned)
        self.engine.check_invariants()
        cluster.check_commits(self)


class MiniCluster:
    """A cluster of `n` replicas whose behavior is determined by `seed`."""

    def __init__(self, n: int, seed: int = 0, settings: Settings = SETTINGS) -> None:
        self.nodes = tuple(range(1, n + 1))
        self.rng = Random(seed)
        self.settings = settings
        self.now_ms = 0
        self.in_flight: list[tuple[int, int, Any]] = []
        self.hosts = {node: MiniNode(self, node) for node in self.nodes}
        self.decided: dict[tuple[int, int], tuple[bytes, tuple[int, ...], int]] = {}
        self.accesses: dict[tuple[int, int], AccessSet] = {}
        self.by_key: dict[Any, list[bytes]] = {}
        self.executed: dict[int, list[bytes]] = {node: [] for node in self.nodes}
        self.returned: list[Any] = []
        self.sent: list[tuple[int, int, Any]] = []
        self.records_sent = False
        self.clients = 0
        self.proposed: list[bytes] = []
        for node in self.nodes:
            self.hosts[node].start()

    # Network, disks and time

    def send(self, src: int, receivers: tuple[int, ...], message: Any) -> None:
        for node in receivers:
            assert node != src
            if self.records_sent:
                self.sent.append((src, node, message))
            self.in_flight.append((src, node, message))

    def deliver(self, index: int) -> None:
        src, dst, message = self.in_flight.pop(index)
        host = self.hosts[dst]
        if host.engine is None:
            return
        wire = msgspec.msgpack.encode(message)
        host.engine.on_message(src, msgspec.msgpack.decode(wire, type=type(message)))
        host.drain()

    def deliver_all(self, kinds: tuple[type, ...] | None = None) -> None:
        """Sync disks and deliver messages in order until none of the given `kinds` (by default, any) remain."""
        while True:
            self.sync_all()
            index = next(
                (i for i, envelope in enumerate(self.in_flight) if kinds is None or isinstance(envelope[2], kinds)),
                None,
            )
            if index is None:
                return
            self.deliver(index)

    def sync_all(self) -> None:
        for host in self.hosts.values():
            while host.engine is not None and host.unsynced and not host.is_disk_stuck:
                host.sync()

    def tick(self, nodes: tuple[int, ...] | None = None) -> None:
        self.now_ms += TICK_MS
        for node in nodes or self.nodes:
            host = self.hosts[node]
            if host.engine is not None:
                host.engine.on_tick(self.now_ms)
                host.drain()

    def run(self, ms: int) -> None:
        """Advance time without injecting faults."""
        for _ in range(ms // TICK_MS):
            self.tick()
            self.deliver_all()

    def warm_up(self) -> None:
        """Run until all replicas are serving."""
        for _ in range(50):
            if all(host.engine.is_serving for host in self.hosts.values()):
                return
            self.run(TICK_MS)
        raise AssertionError("not all replicas are serving")

    # Clients

    def make_command(self, account: int, kind: int = DEPOSIT, client: int | None = None, to: int = 0) -> bytes:
        if client is None:
            self.clients += 1
            client = self.clients
        return msgspec.msgpack.encode(Command(client, 0, 1, 1, BankOp(kind, account, 1, to)))

    def propose(self, node: int, *commands: bytes) -> None:
        host = self.hosts[node]
        if host.engine is not None and host.engine.accepts_proposals:
            self.proposed += commands
            host.engine.on_propose(Batch(b"".join(commands), len(commands)))
            host.drain()

    # Invariants

    def check_commits(self, host: MiniNode) -> None:
        """Check a replica's committed instances for agreement and visibility."""
        assert host.engine is not None
        for instance in host.engine.instances:
            if instance.status < COMMITTED:
                continue
            body, count = instance.value
            value = (body, instance.deps, instance.seq)
            expected = self.decided.get(instance.id)
            if expected is not None:
                assert expected == value, f"agreement: {instance.id} is {value} on {host.node}, expected {expected}"
                continue
            self.decided[instance.id] = value
            access = decode_access(body, count)
            for other_id, (_, deps, _) in self.decided.items():
                if other_id != instance.id and access.interferes(self.accesses[other_id]):
                    assert covers(deps, *instance.id) or covers(instance.deps, *other_id), (
                        f"visibility: {instance.id} {instance.deps} and {other_id} {deps} interfere but are unordered"
                    )
            self.accesses[instance.id] = access

    def record_executed(self, host: MiniNode, body: bytes, count: int) -> None:
        """Record the order in which a replica accesses each account."""
        if body == NOOP:
            return
        for command in _decode(wrap_in_array(body, count)):
            op = msgspec.convert(command[-1] if isinstance(command, list) else command.op, BankOp)
            raw = msgspec.msgpack.encode(command)
            accounts = (op.account, op.to) if op.kind == TRANSFER else (op.account,)
            for account in accounts:
                seen = host.__dict__.setdefault("seen", {}).setdefault(account, [])
                seen.append((raw, op.kind != BALANCE))

    def check_execution_order(self) -> None:
        """Check that the replicas' write orders for each account are prefixes of one another."""
        writes: dict[int, list[bytes]] = {}
        for host in self.hosts.values():
            for account, seen in host.__dict__.get("seen", {}).items():
                local_writes = [raw for raw, is_write in seen if is_write]
                expected = writes.setdefault(account, local_writes)
                short, long = sorted((local_writes, expected), key=len)
                assert long[: len(short)] == short, f"execution order: account {account}: {short} and {long}"
                writes[account] = long

    def is_settled(self) -> bool:
        engines = [host.engine for host in self.hosts.values() if host.engine is not None]
        executed = {engine.instances.executed for engine in engines}
        return (
            len(executed) == 1
            and all(engine.pending_count == 0 for engine in engines)
            and all(engine.instances.executed == engine.instances.highest for engine in engines)
        )

    def settle(self, ms: int = 8000) -> None:
        """Run until the live replicas converge, and fail if that takes longer than `ms`."""
        for _ in range(ms // TICK_MS):
            self.run(TICK_MS)
            if self.is_settled():
                self.check_execution_order()
                return
        raise AssertionError(
            "liveness: " + "; ".join(f"{n}: {m.engine and m.engine.status()}" for n, m in self.hosts.items())
        )

    # Fault injection

    def step(self, loss: float = 0.05, crash: float = 0.002, accounts: int = 3) -> None:
        rng, roll = self.rng, self.rng.random()
        if roll < crash:
            running = [node for node in self.nodes if self.hosts[node].engine is not None]
            if len(running) > len(self.nodes) // 2 + 1 or rng.random() < 0.2:
                self.hosts[rng.choice(running)].crash() if running else None
        elif roll < 2.5 * crash:
            down = [node for node in self.nodes if self.hosts[node].engine is None]
            if down:
                host = self.hosts[rng.choice(down)]
                host.__dict__.pop("seen", None)
                host.start()
        elif roll < 0.08:
            self.tick(tuple(node for node in self.nodes if rng.random() < 0.9))
        elif roll < 0.25:
            host = self.hosts[rng.choice(self.nodes)]
            host.sync()
        elif roll < 0.35:
            kind = rng.choice((DEPOSIT, DEPOSIT, BALANCE, TRANSFER))
            commands = [
                self.make_command(rng.randrange(accounts), kind, to=rng.randrange(accounts))
                for _ in range(rng.choice((1, 1, 2)))
            ]
            self.propose(rng.choice(self.nodes), *commands)
        elif self.in_flight:
            index = (
                rng.randrange(min(len(self.in_flight), 30))
                if rng.random() < 0.8
                else rng.randrange(len(self.in_flight))
            )
            delivery_roll = rng.random()
            if delivery_roll < loss:
                self.in_flight.pop(index)
            else:
                if delivery_roll < 2 * loss:
                    self.in_flight.append(self.in_flight[index])
                self.deliver(index)

    def heal(self) -> None:
        for host in self.hosts.values():
            if host.engine is None:
                host.__dict__.pop("seen", None)
                host.start()
