"""Directed EPaxos scenarios in which the protocol meets snapshots and compaction."""

from collections.abc import Callable, Container
from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.messages import (
    Accept,
    Commit,
    FetchCommits,
    Heartbeat,
    Message,
    PreAccept,
    PreAcceptReply,
    Prepare,
)
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.replica.catch_up.state_transfer import SnapshotOffer
from paxos_twisted.replica.driver import Driver
from paxos_twisted_lab.simulator.scenario import Harness, scenario
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import make_reduced_limits, override_constants
from paxos_twisted_lab.simulator.world.inspection import get_epaxos_engine

EPAXOS = "epaxos"

ONE, TWO, THREE, FOUR, FIVE = map(NodeId, range(1, 6))

NO_RETENTION = make_reduced_limits(log_retention_slots=0, truncate_rows=1)

FULL_INDEX = make_reduced_limits(conflict_keys=1)

TIMEOUT_MS = 10_000

GOSSIP_MS = 500
"""Time for the replicas to exchange their progress and promises."""

REPAIRS = (Prepare, FetchCommits)
"""The messages with which a replica starts to recover or fetch an instance."""


class _Schedule:
    """A cluster in which a scenario starts every command and snapshot itself, and chooses the messages to lose.

    Only crashed nodes are suspected, so a replica keeps serving while its messages are lost. Every write
    takes long enough for a scenario to act before it is durable.
    """

    def __init__(self, harness: Harness, nodes: int) -> None:
        overrides = {"thrifty": False, "delay_ms": 3000}
        self.cluster = harness.start_cluster(nodes, overrides=overrides, snapshot_interval_slots=10**9, disk_ms=(5, 5))
        self.lost: list[tuple[NodeId, NodeId, Any]] = []
        """The sender, receiver and content of each message lost since the last `heal`."""
        self._rules: list[tuple[Any, Container[NodeId], Container[NodeId]]] = []
        self.cluster.network.filter = self._filter

    def engine(self, node: NodeId) -> EPaxos:
        return get_epaxos_engine(self.cluster, node)

    def driver(self, node: NodeId) -> Driver:
        driver = self.cluster.nodes[node].driver
        assert driver is not None
        return driver

    def wait(self, condition: Callable[[], object], description: str) -> None:
        self.cluster.run_until(lambda: bool(condition()), TIMEOUT_MS, description)

    # Messages

    def lose(self, kinds: Any, src: Container[NodeId] = (), dst: Container[NodeId] = ()) -> None:
        """Lose the messages of these types between the given nodes (by default, all) until `heal`."""
        self._rules.append((kinds, src or self.cluster.ids, dst or self.cluster.ids))

    def isolate(self, *nodes: NodeId) -> None:
        """Lose all EPaxos messages to and from the nodes until `heal`."""
        self.lose(Message, src=nodes)
        self.lose(Message, dst=nodes)

    def heal(self) -> None:
        self._rules.clear()
        self.lost.clear()

    def find_lost(self, kind: type, src: NodeId, dst: NodeId) -> Any:
        """Wait until a message of this type is lost, and return it."""

        def find() -> Any:
            return next((lost[2] for lost in self.lost if lost[:2] == (src, dst) and type(lost[2]) is kind), None)

        self.wait(find, f"node {src} sends {kind.__name__} to node {dst}")
        return find()

    def deliver(self, message: Any, dst: NodeId) -> None:
        """Deliver a lost message after all."""
        self.cluster.nodes[dst].run_admin_request(lambda driver: driver.on_message(message.sender, message))

    def _filter(self, src: NodeId, dst: NodeId, message: Any) -> int | None:
        if any(isinstance(message, kinds) and src in srcs and dst in dsts for kinds, srcs, dsts in self._rules):
            self.lost.append((src, dst, message))
            return None
        return 0

    # Commands

    def submit(self, node: NodeId, *, is_conflicting: bool = False) -> Callable[[], bool]:
        """Start an instance for a new client's only write, and return a function that tells whether it succeeded."""
        self.wait(lambda: self.engine(node).is_serving, f"node {node} is serving")
        profile = WorkloadProfile(
            requests=1,
            timeout_ms=30_000,
            accounts=1,
            transfer_share=0,
            restart_share=0,
            reads=False,
            private_key_share=0 if is_conflicting else 1,
        )
        leader = self.engine(node).command_leader
        slot = leader.next_slot
        (client,) = self.cluster.add_clients(1, profile)
        client.prefer_node(node)
        self.wait(lambda: leader.next_slot > slot, f"node {node} starts an instance")
        return lambda: client.reply_count == 1

    def execute(self, node: NodeId, *, is_conflicting: bool = False) -> None:
        """Submit a write and wait for its result."""
        self.wait(self.submit(node, is_conflicting=is_conflicting), f"a write at node {node} succeeds")

    def disconnect_client(self) -> None:
        """Keep the latest client from retrying until the scenario finishes."""
        self.cluster.unreachable.update((self.cluster.clients[-1].index, node) for node in self.cluster.ids)

    # Disks

    def snapshot(self, *nodes: NodeId) -> None:
        """Take snapshots, and allow time for compaction."""
        drivers = [self.driver(node) for node in nodes]
        for driver in drivers:
            driver.request_snapshot()
        self.wait(lambda: all(driver.snapshots.latest for driver in drivers), "the snapshots are durable")
        self.cluster.run(50)

    def offer(self, src: NodeId, dst: NodeId) -> None:
        """Offer a snapshot, as in reply to a delayed request, and wait until the receiver begins to store it."""
        self.cluster.nodes[src].run_admin_request(lambda driver: driver.snapshots.sender.offer(dst))

        def is_storing() -> bool:
            return self.driver(dst).snapshots.base_slot is None

        # `wait` checks a condition only after the first event of a millisecond. It would miss a write that a later
        # event starts, unless something else happens before that write completes.
        deadline_ms = self.cluster.scheduler.now_ms + TIMEOUT_MS
        while not is_storing() and self.cluster.scheduler.now_ms < deadline_ms:
            self.cluster.run(1)
        self.cluster.run_until(is_storing, 0, f"node {dst} has downloaded a snapshot")  # This reports a timeout.
        self.cluster.run(1)  # Let the write start, so that later records do not join it.

    def wait_for_install(self, node: NodeId) -> None:
        self.wait(lambda: self.driver(node).snapshots.latest, f"node {node} installs a snapshot")

    def restart(self, node: NodeId) -> None:
        self.cluster.kill(node)
        self.cluster.restart(node)


# Compaction


@scenario("epaxos-disjoint-compaction", "liveness with a bare majority", NO_RETENTION, engine=EPAXOS)
def disjoint_compaction(harness: Harness) -> None:
    """Let two replicas each snapshot a command that the other lacks, and kill the third, which has both."""
    schedule = _Schedule(harness, 3)
    schedule.lose(REPAIRS)
    schedule.lose(Message, src=(ONE, TWO), dst=(ONE, TWO))
    schedule.execute(ONE)
    schedule.execute(TWO)
    schedule.cluster.run(GOSSIP_MS)
    schedule.snapshot(ONE, TWO)
    schedule.cluster.kill(THREE)
    schedule.heal()
    schedule.wait(lambda: schedule.cluster.adu(ONE) == schedule.cluster.adu(TWO) == 1, "the replicas catch up")
    schedule.execute(ONE)
    schedule.cluster.finish()


@scenario("epaxos-disjoint-installs", "liveness with a bare majority", engine=EPAXOS)
def disjoint_installs(harness: Harness) -> None:
    """Let two replicas install snapshots that each have a command that the other lacks, and kill both senders."""
    schedule = _Schedule(harness, 5)
    schedule.lose((Commit, *REPAIRS))
    for src, dst in ((FOUR, ONE), (FIVE, TWO)):
        schedule.execute(src)
        schedule.snapshot(src)
        schedule.offer(src, dst)
        schedule.wait_for_install(dst)
        schedule.cluster.kill(src)
    schedule.heal()
    schedule.wait(lambda: all(schedule.cluster.adu(node) == 1 for node in (ONE, TWO, THREE)), "the replicas catch up")
    schedule.execute(THREE)
    schedule.cluster.finish()


@scenario("epaxos-full-index", "liveness with a bare majority", FULL_INDEX, engine=EPAXOS)
def full_index(harness: Harness) -> None:
    """Fill the conflict index before recovering an instance for which only one live replica has voted."""
    schedule = _Schedule(harness, 5)
    schedule.lose(REPAIRS)
    schedule.lose(Commit, src=(FOUR,))
    schedule.lose(PreAccept, src=(FOUR,), dst=(TWO, THREE))
    schedule.execute(FOUR, is_conflicting=True)
    schedule.cluster.kill(FOUR)
    schedule.cluster.kill(FIVE)
    schedule.execute(ONE)
    schedule.cluster.run(GOSSIP_MS)
    schedule.heal()
    schedule.execute(ONE, is_conflicting=True)
    schedule.cluster.finish()


@scenario("epaxos-compacted-recovery", "liveness with a bare majority", NO_RETENTION, engine=EPAXOS)
def compacted_recovery(harness: Harness) -> None:
    """Interrupt a recovery in its Accept phase, until the only peer that has not voted has compacted the instance."""
    schedule = _Schedule(harness, 5)
    schedule.lose(PreAcceptReply)
    schedule.lose(Prepare, src=(TWO, THREE, FOUR))
    schedule.lose(Accept, dst=(THREE, FOUR))
    schedule.submit(FIVE)
    schedule.find_lost(PreAcceptReply, ONE, FIVE)
    schedule.disconnect_client()
    schedule.cluster.kill(FIVE)
    schedule.find_lost(Accept, ONE, THREE)
    schedule.cluster.run(50)
    schedule.heal()
    schedule.isolate(ONE)
    schedule.wait(lambda: schedule.cluster.adu(THREE) == 0, "the other replicas finish the recovery")
    schedule.cluster.run(GOSSIP_MS)
    schedule.snapshot(THREE)
    schedule.cluster.kill(FOUR)
    schedule.heal()
    schedule.lose(Accept)
    schedule.wait(
        lambda: schedule.engine(ONE).gossip.executed[TWO][4] == 0, "node 1 learns that node 2 has executed it"
    )
    schedule.heal()
    schedule.wait(lambda: schedule.cluster.adu(ONE) == 0, "node 1 executes the instance")
    schedule.cluster.finish()


# Snapshot installation


@scenario("epaxos-install-during-commit", "instance-agreement", NO_RETENTION, engine=EPAXOS)
def install_during_commit(harness: Harness) -> None:
    """Complete a fast quorum while a replica stores a peer's snapshot, and then restart it."""
    schedule = _Schedule(harness, 3)
    schedule.lose(REPAIRS)
    schedule.lose((Commit, PreAcceptReply), dst=(ONE,))
    schedule.lose(Commit, src=(ONE,))
    schedule.execute(TWO)
    schedule.snapshot(TWO)
    has_succeeded = schedule.submit(ONE)
    vote = schedule.find_lost(PreAcceptReply, TWO, ONE)
    schedule.offer(TWO, ONE)
    schedule.deliver(vote, ONE)
    schedule.wait(has_succeeded, "node 1 executes its command")
    schedule.cluster.run(GOSSIP_MS)
    schedule.restart(ONE)
    schedule.cluster.finish()


@scenario("epaxos-execute-during-install", "instance-agreement", NO_RETENTION, engine=EPAXOS)
def execute_during_install(harness: Harness) -> None:
    """Deliver a Commit while a replica stores a peer's snapshot, and then offer it a smaller one with that command."""
    schedule = _Schedule(harness, 3)
    schedule.lose((Commit, *REPAIRS))
    schedule.lose(Message, src=(TWO, THREE), dst=(TWO, THREE))
    for node in (TWO, TWO, TWO, THREE, THREE):
        schedule.execute(node)
    schedule.snapshot(TWO, THREE)
    schedule.offer(TWO, ONE)
    schedule.deliver(schedule.find_lost(Commit, THREE, ONE), ONE)
    schedule.wait_for_install(ONE)
    schedule.cluster.nodes[THREE].run_admin_request(lambda driver: driver.snapshots.sender.offer(ONE))
    schedule.cluster.run(GOSSIP_MS)
    schedule.cluster.kill(THREE)
    schedule.restart(ONE)
    schedule.heal()
    schedule.wait(lambda: schedule.cluster.adu(TWO) == 4, "node 2 executes all commands")
    schedule.cluster.finish()


@scenario(
    "epaxos-snapshot-source-fails",
    "liveness with a bare majority",
    make_reduced_limits(log_retention_slots=0, window_bytes=1),
    engine=EPAXOS,
)
def snapshot_source_fails(harness: Harness) -> None:
    """Kill the only peer with a snapshot while a replica with a full backlog is waiting for it."""
    schedule = _Schedule(harness, 3)
    schedule.isolate(ONE)
    schedule.execute(TWO, is_conflicting=True)
    schedule.cluster.run(GOSSIP_MS)
    schedule.snapshot(TWO)
    schedule.heal()
    schedule.isolate(THREE)
    schedule.lose(SnapshotOffer)
    schedule.execute(TWO, is_conflicting=True)
    schedule.wait(lambda: schedule.engine(ONE).awaiting_snapshot, "node 1 waits for a snapshot")
    schedule.cluster.kill(TWO)
    schedule.heal()
    schedule.execute(THREE, is_conflicting=True)
    schedule.cluster.finish()


@scenario("epaxos-snapshot-sources-full", "liveness with a bare majority", NO_RETENTION, engine=EPAXOS)
def snapshot_sources_full(harness: Harness) -> None:
    """Fill the disks of the two peers that a replica prefers, so that their snapshots cannot include its last write."""
    schedule = _Schedule(harness, 5)
    schedule.isolate(ONE)
    schedule.execute(FIVE)
    schedule.cluster.run(GOSSIP_MS)
    schedule.snapshot(TWO, THREE, FOUR, FIVE)
    for node in (FOUR, FIVE):
        schedule.cluster.disk(node).is_full = True
    schedule.heal()
    schedule.lose(REPAIRS)
    schedule.execute(TWO)  # The nodes notice a full disk only when they write.
    schedule.execute(THREE)
    schedule.wait(lambda: schedule.cluster.adu(ONE) == 1, "node 1 executes both writes")
    schedule.heal()
    schedule.wait(lambda: schedule.cluster.adu(ONE) == 2, "node 1 catches up")
    schedule.cluster.finish()


@scenario(
    "epaxos-snapshot-needs-vote",
    "liveness with a bare majority",
    make_reduced_limits(log_retention_slots=0, window_bytes=100),
    engine=EPAXOS,
)
@override_constants({"EPAXOS_OVERDUE_SCAN_MAX": 1})
def snapshot_needs_vote(harness: Harness) -> None:
    """Leave a gap in a replica's log that only the vote of a peer can fill, which drops it to await a snapshot."""
    schedule = _Schedule(harness, 3)
    schedule.isolate(ONE)
    schedule.execute(TWO, is_conflicting=True)
    schedule.cluster.run(GOSSIP_MS)
    schedule.snapshot(TWO)
    schedule.heal()
    schedule.lose(REPAIRS)
    schedule.lose(PreAccept, src=(TWO,))
    has_succeeded = schedule.submit(TWO)
    schedule.submit(TWO)
    schedule.cluster.run(50)
    schedule.deliver(next(lost[2] for lost in schedule.lost if type(lost[2]) is PreAccept and lost[2].slot == 2), ONE)
    schedule.wait(lambda: schedule.cluster.adu(ONE) == 0, "node 1 executes the instance after the gap")
    while schedule.engine(ONE).acceptor.unexecuted_bytes <= 4 * harness.scenario.limits.window_bytes:
        schedule.execute(THREE, is_conflicting=True)
    schedule.cluster.kill(THREE)
    schedule.heal()
    schedule.wait(has_succeeded, "the write in the gap succeeds")
    schedule.cluster.finish()


@scenario("epaxos-installed-promise", "a promise respects the local votes", FULL_INDEX, engine=EPAXOS)
def installed_promise(harness: Harness) -> None:
    """Restart a replica from a peer's snapshot, whose dependency promise exceeds a vote of that replica."""
    schedule = _Schedule(harness, 3)
    schedule.isolate(ONE)
    schedule.submit(ONE)
    schedule.disconnect_client()
    schedule.execute(TWO)
    schedule.wait(lambda: schedule.engine(THREE).index.promised[1] == 0, "node 3 makes a promise")
    schedule.snapshot(THREE)
    schedule.offer(THREE, ONE)
    schedule.wait_for_install(ONE)
    schedule.restart(ONE)
    schedule.lost.clear()
    harness.check(schedule.find_lost(Heartbeat, ONE, TWO).promised[1] < 0, "node 1 does not announce that promise")
    schedule.cluster.finish()
