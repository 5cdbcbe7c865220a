"""Tests for the EPaxos proposal queue and its per-key limits."""

from random import Random

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, Bank, BankOp
from paxos_twisted.common.limits import EPAXOS_INFLIGHT_MAX, EPAXOS_INFLIGHT_PER_KEY_MAX, LIMITS, Limits
from paxos_twisted.common.types import ClientId
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.epaxos.instance_queue import InstanceQueue
from paxos_twisted.consensus.epaxos.interference import AccessSet, make_footprint_decoder
from paxos_twisted.protocol.command import Barrier, Command, KeyedCommand, split_run


def make_command(account: int, client: int, seq: int = 1, kind: int = DEPOSIT, to: int = 0) -> bytes:
    return msgspec.msgpack.encode(Command(client, 0, seq, 1, BankOp(kind, account, 1, to)))


def make_batch(*commands: bytes) -> Batch:
    return Batch(b"".join(commands), len(commands))


class FakeReplica:
    """A driver that starts the instances that the queue releases and executes them in order."""

    def __init__(self, **limits: int) -> None:
        self.queue = InstanceQueue(make_footprint_decoder(Bank()), Limits(**limits))
        self.in_flight: list[tuple[Batch, AccessSet]] = []
        self.started: list[bytes] = []

    def add(self, *commands: bytes) -> None:
        self.queue.add(make_batch(*commands))
        self.start_ready()

    def start_ready(self) -> None:
        while (instance := self.queue.take()) is not None:
            self.queue.on_started(*instance)
            self.in_flight.append(instance)
            self.started += split_run(instance[0].body, instance[0].count)

    def execute(self) -> None:
        batch, access = self.in_flight.pop(0)
        self.queue.on_executed(batch.body, access)
        self.start_ready()


def test_unblocked_batch_is_not_copied() -> None:
    replica = FakeReplica()
    batch = make_batch(make_command(1, 1), make_command(2, 2))
    replica.queue.add(batch)
    instance = replica.queue.take()
    assert instance is not None
    assert instance[0] is batch
    assert replica.queue.queued_count == 0


def test_hot_key_writes_are_parked_and_batched() -> None:
    replica = FakeReplica()
    for client in range(20):
        replica.add(make_command(7, client))
    assert len(replica.in_flight) == EPAXOS_INFLIGHT_PER_KEY_MAX
    assert replica.queue.queued_count == replica.queue.parked_count == 20 - EPAXOS_INFLIGHT_PER_KEY_MAX
    replica.execute()
    assert replica.in_flight[-1][0].count == 20 - EPAXOS_INFLIGHT_PER_KEY_MAX
    assert replica.queue.queued_count == 0


def test_hot_key_does_not_block_other_keys() -> None:
    replica = FakeReplica()
    for client in range(20):
        replica.add(make_command(7, client), make_command(1000 + client, 100 + client))
    assert len(replica.in_flight) == 20
    assert replica.queue.queued_count == 20 - EPAXOS_INFLIGHT_PER_KEY_MAX


def test_commands_that_interfere_with_everything_share_one_limit() -> None:
    replica = FakeReplica()
    for client in range(EPAXOS_INFLIGHT_PER_KEY_MAX + 1):
        replica.add(msgspec.msgpack.encode(Barrier()), make_command(client, client))
    assert replica.queue.parked_count == 1


def test_reads_are_not_parked() -> None:
    replica = FakeReplica()
    for client in range(20):
        replica.add(make_command(7, client, kind=BALANCE))
    assert len(replica.in_flight) == 20


def test_client_command_order_is_preserved() -> None:
    replica = FakeReplica()
    for client in range(EPAXOS_INFLIGHT_PER_KEY_MAX):
        replica.add(make_command(7, client))
    replica.add(make_command(7, 99, 1))
    replica.add(make_command(8, 99, 2))
    assert replica.queue.queued_count == 2
    replica.execute()
    assert replica.started[-2:] == [make_command(7, 99, 1), make_command(8, 99, 2)]


def test_hot_key_backlog_is_split_at_run_bytes() -> None:
    """A single instance with the whole backlog could exceed the frame size limit."""
    run_bytes = 4 * len(make_command(7, 1))
    replica = FakeReplica(run_bytes=run_bytes)
    sent = [make_command(7, client) for client in range(100)]
    for command in sent:
        replica.add(command)
    while replica.in_flight:
        assert len(replica.in_flight) <= EPAXOS_INFLIGHT_PER_KEY_MAX
        assert len(replica.in_flight[0][0].body) <= run_bytes
        replica.execute()
    assert replica.started == sent
    assert replica.queue.queued_count == 0


def test_oversized_command_gets_own_instance() -> None:
    replica = FakeReplica(run_bytes=4 * len(make_command(7, 1)))
    for client in range(EPAXOS_INFLIGHT_PER_KEY_MAX + 1):
        replica.add(make_command(7, client))
    oversized = msgspec.msgpack.encode(KeyedCommand(ClientId(99), 0, 1, 1, BankOp(DEPOSIT, 7, 1), "k" * 60))
    assert len(oversized) > 4 * len(make_command(7, 1))
    replica.add(oversized)
    replica.add(make_command(7, 50))
    instance_sizes = []
    while replica.in_flight:
        instance_sizes.append(replica.in_flight[0][0].count)
        replica.execute()
    assert instance_sizes == [1] * EPAXOS_INFLIGHT_PER_KEY_MAX + [1, 1, 1]


def test_hot_key_backlogs_do_not_starve_other_keys() -> None:
    run_bytes = 4 * len(make_command(7, 1))
    replica = FakeReplica(run_bytes=run_bytes, window_bytes=EPAXOS_INFLIGHT_PER_KEY_MAX * run_bytes)
    for client in range(200):
        replica.add(make_command(7, client), make_command(8, 1000 + client))
    while replica.queue.queued_count > 200:
        replica.execute()
    replica.add(make_command(9, 5000))
    for _ in range(3):
        replica.execute()
    assert make_command(9, 5000) in replica.started
    assert replica.queue.queued_count > 100


def test_throttling_allows_one_write_per_key() -> None:
    replica = FakeReplica()
    replica.add(make_command(7, 1))
    replica.queue.set_throttled(True)
    replica.add(make_command(7, 2), make_command(8, 3))
    assert [instance[0].count for instance in replica.in_flight] == [1, 1]
    replica.queue.set_throttled(False)
    replica.start_ready()
    assert replica.queue.queued_count == 0


def test_batches_grow_at_instance_limit() -> None:
    replica = FakeReplica()
    for client in range(EPAXOS_INFLIGHT_MAX + 50):
        replica.add(make_command(client, client))
    assert len(replica.in_flight) == EPAXOS_INFLIGHT_MAX
    replica.execute()
    assert replica.in_flight[-1][0].count == 50


def test_drain_returns_queued_commands() -> None:
    replica = FakeReplica()
    for client in range(20):
        replica.add(make_command(7, client))
    returned = replica.queue.drain()
    assert sum(batch.count for batch in returned) == 20 - EPAXOS_INFLIGHT_PER_KEY_MAX
    assert replica.queue.queued_count == 0
    while replica.in_flight:
        replica.execute()


@pytest.mark.parametrize("run_bytes", [LIMITS.run_bytes, 100], ids=["large runs", "small runs"])
@pytest.mark.parametrize("seed", range(5))
def test_random_workload_starts_each_command_once_in_client_order(seed: int, run_bytes: int) -> None:
    rng = Random(seed)
    replica = FakeReplica(run_bytes=run_bytes)
    sent: list[bytes] = []
    seqs = dict.fromkeys(range(6), 0)
    for _ in range(600):
        roll = rng.random()
        if roll < 0.5:
            commands = []
            for _ in range(rng.choice((1, 1, 3))):
                client = rng.randrange(6)
                seqs[client] += 1
                kind = rng.choice((DEPOSIT, BALANCE, TRANSFER))
                commands.append(make_command(rng.randrange(3), client, seqs[client], kind, rng.randrange(3)))
            sent += commands
            replica.add(*commands)
        elif roll < 0.52:
            replica.queue.set_throttled(not replica.queue.is_throttled)
            replica.start_ready()
        elif replica.in_flight:
            replica.execute()
    while replica.in_flight:
        replica.execute()
    assert sorted(replica.started) == sorted(sent)
    assert replica.queue.queued_count == 0
    for client in seqs:
        client_commands = [raw for raw in replica.started if msgspec.msgpack.decode(raw)[1] == client]
        assert client_commands == [raw for raw in sent if msgspec.msgpack.decode(raw)[1] == client]
