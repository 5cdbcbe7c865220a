"""Programs with the shipped library in simulated clusters: they lock, wait and are cut off, while nodes are killed."""

from contextlib import suppress
from random import Random
from typing import Any

import pytest
from paxos_twisted_client.library.client import Asking
from paxos_twisted_client.library.lock import Lock
from paxos_twisted_client.library.names import Names, NamesOf
from paxos_twisted_client.library.outcomes import Refused
from paxos_twisted_client.library.store import Store
from paxos_twisted_client.library.ways import InTwisted
from paxos_twisted_client.pool import Pool
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from paxos_twisted.address import parse_address
from paxos_twisted.apps.kv.state_machine import List, Page
from paxos_twisted.lab.simulator.applications import Workload
from paxos_twisted.lab.simulator.cluster import Cluster
from paxos_twisted.lab.simulator.subjects import SUBJECTS
from paxos_twisted.lab.simulator.users import dial

pytestmark = pytest.mark.simulation

PROGRAMS = 4
SILENCE_S = 1.0


class Job:
    """Something that one program at a time may do."""

    def __init__(self, seed: int, engine: str) -> None:
        self.rng = Random(seed)
        application = Workload("kv", is_brittle=False)
        self.cluster = Cluster(seed, engine=engine, application=application, self_check_every=20)
        self.cluster.start()
        self.cluster.run_until(self.cluster.serves, 10_000, "the cluster serves")
        self.locks: dict[int, Lock[InTwisted]] = {}
        self.numbers: list[int] = []
        self.done = dict.fromkeys(range(PROGRAMS), 0)
        self.lost = 0
        self.is_over = False
        self.failures: list[Failure] = []
        self.running = [Deferred.fromCoroutine(self.program(number)) for number in range(PROGRAMS)]
        for one in self.running:
            one.addErrback(self.failures.append)

    def open(self, program: int) -> Asking:
        cluster = self.cluster
        pool = Pool(
            cluster.clock,
            [parse_address(address) for address in cluster.addresses.values()],
            cluster=cluster.name,
            application="kv",
            rng=self.rng,
            now_ns=cluster.clock.now_ns,
            endpoint=dial(cluster, program),
        )
        return Asking(pool, cluster.clock, Names(None, NamesOf("", "kv")), SILENCE_S)

    async def program(self, number: int) -> None:
        asking = self.open(number)
        kv = Store(InTwisted(self.cluster.clock), asking)
        await kv.put(f"alive/{number}", "", temporary=True)
        while not self.is_over:
            if self.rng.random() < 0.2:
                await self.lose_patience(kv)
            try:
                async with kv.lock("job") as lock:
                    self.begin(number, lock)
                    await asking.pause(self.rng.choice((0.02, 0.1, 0.3, 2 * SILENCE_S)))
                    self.done[number] += lock.is_held
                    del self.locks[number]
            except Refused as refused:
                assert refused.reason == "lost"
                self.lost += 1
        await asking.close()

    async def lose_patience(self, kv: Store[InTwisted]) -> None:
        """Whoever stops waiting must not have the lock afterwards."""
        lock = kv.lock("job", wait_s=self.rng.choice((None, 0, 0.2)))
        taking = Deferred.fromCoroutine(lock.__aenter__())
        self.cluster.clock.callLater(self.rng.random() * 0.3, taking.cancel)
        with suppress(CancelledError, Refused):
            await taking
            await lock.__aexit__(None, None, None)

    def begin(self, number: int, lock: Lock[InTwisted]) -> None:
        believers = [other for other, held in self.locks.items() if held.is_held]
        assert not believers, f"program {number} has the lock, and so believe {believers}"
        self.locks[number] = lock
        self.numbers.append(lock.number)

    def strike(self) -> None:
        """A node dies and comes back, or a program is alone for a while."""
        cluster, rng = self.cluster, self.rng
        if rng.random() < 0.5:
            node = cluster.leader() or rng.choice(cluster.ids)
            cluster.kill(node)
            cluster.run(rng.randrange(100, 1500))
            cluster.restart(node)
        else:
            program = next(iter(self.locks), 0)
            links = {(program, node) for node in cluster.ids}
            cluster.unreachable |= links
            cluster.run(rng.randrange(500, 3000))
            cluster.unreachable -= links
        cluster.run(rng.randrange(100, 1000))

    def finish(self) -> list[tuple[str, bytes]]:
        """All programs end. Returns what the store holds then."""
        self.is_over = True
        self.cluster.run_until(lambda: all(one.called for one in self.running), 60_000, "all programs end")
        assert not self.failures, self.failures[0].getTraceback()
        left: list[Any] = []

        async def look() -> None:
            asking = self.open(PROGRAMS)
            left.append(await Store(InTwisted(self.cluster.clock), asking).ask(List()))
            await asking.close()

        Deferred.fromCoroutine(look())
        self.cluster.run_until(lambda: bool(left), 60_000, "the store is read")
        assert isinstance(left[0], Page)
        return list(left[0].pairs)


@pytest.mark.parametrize("engine", SUBJECTS)
def test_one_program_has_the_lock_whatever_dies(engine: str) -> None:
    job = Job(3, engine)
    for _ in range(6):
        job.strike()
    assert job.finish() == []
    assert job.numbers == sorted(set(job.numbers)), "each owner gets a higher number"
    assert all(job.done.values()), job.done
