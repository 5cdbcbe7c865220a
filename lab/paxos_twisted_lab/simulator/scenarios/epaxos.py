"""EPaxos: fast and slow paths, owners that die, recoveries that meet: scenarios 54 to 68."""

from typing import Any

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.instance import Grid
from paxos_twisted.consensus.epaxos.interference import footprints_of
from paxos_twisted.consensus.epaxos.messages import (
    Accept,
    AcceptReply,
    Commit,
    PreAccept,
    PreAcceptReply,
    Preempted,
    Prepare,
    PrepareReply,
    Validate,
    ValidateReply,
)
from paxos_twisted.consensus.epaxos.recovery import Recovery, Value
from paxos_twisted.consensus.records import Cell
from paxos_twisted.protocol.command import NOOP
from paxos_twisted_lab.simulator.adapters.epaxos import EPaxosInvariants, InstanceId, engine_of, evidence
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.disk import flip
from paxos_twisted_lab.simulator.linearizability import search_order
from paxos_twisted_lab.simulator.scenario import PIPELINED, Stage, scenario
from paxos_twisted_lab.simulator.scenarios.snapshots import TRUNCATING

EPAXOS = "epaxos"

HOT = Habits(requests=100_000, think_ms=30, accounts=1, transfer_share=0.0)
"""All clients write one key."""

MIXED = Habits(requests=100_000, think_ms=30, accounts=3, own_share=0.6)


def _spread(cluster: Cluster, habits: Habits) -> None:
    """A client at each replica."""
    for client, node in zip(cluster.add_clients(len(cluster.ids), habits), cluster.ids, strict=True):
        client.aim(node)


def _own(cluster: Cluster, node: NodeId) -> list[InstanceId]:
    """The instances that a node has begun, by slot."""
    replica = cluster.ids.index(node)
    return sorted(where for where in evidence(cluster).begun if where[0] == replica)


def _all_quiet(cluster: Cluster) -> bool:
    return cluster.invariants.is_level(cluster.live())


def _search(cluster: Cluster) -> None:
    """LIN, without the order of execution as a witness."""
    search_order(cluster.history, cluster.workload.checker())


@scenario(45, "epaxos-rot", "no vote forgotten or invented; healed from peers", engine=EPAXOS)
def rot(stage: Stage) -> None:
    """One bit flips in what a replica had answered: in an older record, in the last one, at another replica."""
    cluster = stage.make(stage.rng.choice((3, 5)))
    _spread(cluster, MIXED)
    stage.progress(cluster, 40)
    first, second = stage.rng.sample(cluster.ids, 2)
    for node, place in ((first, 0.3), (second, 0.7), (first, 1.0)):
        cluster.kill(node)
        answers = [seq for seq, record in cluster.disk(node).log() if isinstance(record, Cell)]
        cluster.disk(node).rot(stage.rng, answers[min(int(place * len(answers)), len(answers) - 1)])
        cluster.restart(node)
        stage.check(engine_of(cluster, node).silence is not None, f"node {node} knows that it has lost something")
        cluster.run_until(
            lambda node=node: engine_of(cluster, node).is_serving,  # type: ignore[misc]
            cluster.liveness_ms(),
            "it serves again",
        )
        stage.progress(cluster, 40)
    cluster.finish()


@scenario(45, "epaxos-rot-snapshot", "what it held comes from the others", TRUNCATING, engine=EPAXOS)
def rot_snapshot(stage: Stage) -> None:
    """A replica cannot read its snapshot, and the log before it is gone. Others send theirs, or what they know."""
    cluster = stage.make(3, snapshot_every=20)
    _spread(cluster, MIXED)
    stage.progress(cluster, 100)
    node = cluster.ids[stage.rng.randrange(3)]
    cluster.kill(node)
    image = cluster.disk(node).image
    assert image is not None
    image.pieces = {where: (flip(data, stage.rng), crc) for where, (data, crc) in image.pieces.items()}
    cluster.restart(node)
    stage.check(engine_of(cluster, node).silence is not None, f"node {node} knows that it has lost something")
    cluster.run_until(lambda: engine_of(cluster, node).is_serving, cluster.liveness_ms(), "it serves again")
    stage.progress(cluster, 40)
    cluster.finish()


@scenario(42, "epaxos-snapshots-apart", "LIV: nobody needs a snapshot that nobody can make", TRUNCATING, engine=EPAXOS)
def snapshots_apart(stage: Stage) -> None:
    """Each replica has executed something that no other has, and has a snapshot with it, when all lose power."""
    cluster = stage.make(3, snapshot_every=10**9)
    clients = cluster.add_clients(3, Habits(requests=100_000, think_ms=30, own_share=1.0))
    stage.progress(cluster, 30)
    for client, at in zip(clients, cluster.ids, strict=True):
        client.aim(at)
    stage.progress(cluster, 30)  # what they had asked elsewhere is known everywhere
    cluster.network.filter = lambda src, dst, message: None if isinstance(message, Commit) else 0

    def is_ahead(node: NodeId) -> bool:
        replica = cluster.ids.index(node)
        others = [engine_of(cluster, other).grid.executed[replica] for other in cluster.ids if other != node]
        return engine_of(cluster, node).grid.executed[replica] > max(others)

    cluster.run_until(lambda: all(map(is_ahead, cluster.ids)), 5000, "each has executed an instance of its own alone")
    for node in cluster.ids:
        cluster.isolate(node)
        cluster.nodes[node].ask(lambda driver: driver.snapshots.take_soon())
    drivers = [cluster.nodes[node].driver for node in cluster.ids]
    cluster.run_until(
        lambda: all(driver and driver.snapshots.newest for driver in drivers), 5000, "each has a snapshot"
    )
    cluster.run(100)  # and has forgotten what it may
    for node in cluster.ids:
        cluster.cut_power(node)
    cluster.network.filter = None
    for node in cluster.ids:
        cluster.rejoin(node)
        cluster.restart(node)
    stage.progress(cluster, 20)
    cluster.finish()


@scenario(54, "fast-and-slow", "EX, LIN", engine=EPAXOS)
def fast_and_slow(stage: Stage) -> None:
    """Interfering and free writes from all replicas."""
    cluster = stage.make(5)
    _spread(cluster, MIXED)
    stage.progress(cluster, 200)
    cluster.finish()
    invariants = evidence(cluster)
    stage.check(invariants.fast > 0, "some commands took the fast path")
    stage.check(invariants.fast < len(invariants.decided), "and some did not")
    _search(cluster)


def _lose_owner(stage: Stage, cluster: Cluster, heard_by: int, kinds: tuple[type, ...] = (PreAccept,)) -> NodeId:
    """Kill a replica whose messages of these kinds reach only `heard_by` others from now on. Returns it."""
    owner = cluster.ids[stage.rng.randrange(len(cluster.ids))]
    others = [node for node in cluster.ids if node != owner]
    stage.rng.shuffle(others)
    said = 0

    def lose(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal said
        if src == owner and isinstance(message, kinds):
            said += 1
            return 0 if dst in others[:heard_by] else None
        return 0

    cluster.network.filter = lose
    begun = len(_own(cluster, owner))
    cluster.run_until(lambda: said > 0 and len(_own(cluster, owner)) > begun, 3000, "the owner begins an instance")
    cluster.run(stage.rng.randrange(2, 25))
    cluster.kill(owner)
    cluster.network.filter = None
    return owner


@scenario(55, "owner-dies-early", "EA, XO", engine=EPAXOS)
def owner_dies_early(stage: Stage) -> None:
    """An owner dies after one other replica has pre-accepted its last instances."""
    cluster = stage.make(5, changes={"thrifty": stage.rng.random() < 0.5})
    _spread(cluster, HOT)
    stage.progress(cluster, 20)
    owner = _lose_owner(stage, cluster, heard_by=1)
    open_ones = [where for where in _own(cluster, owner) if where not in evidence(cluster).decided]
    stage.progress(cluster, 30)
    cluster.run_until(lambda: _all_quiet(cluster), cluster.liveness_ms(), "the others agree")
    heard = [where for where in open_ones if evidence(cluster).pre_accepts.get(where, {}).keys() - {owner}]
    stage.check(all(where in evidence(cluster).decided for where in heard), "what others have heard of is decided")
    cluster.finish()


@scenario(56, "owner-dies-fast-quorum", "the recovered value is the owner's", engine=EPAXOS)
def owner_dies_fast_quorum(stage: Stage) -> None:
    """An owner commits and executes, and dies before anybody hears of it."""
    cluster = stage.make(5, changes={"thrifty": stage.rng.random() < 0.5})
    _spread(cluster, MIXED)
    stage.progress(cluster, 20)
    owner = cluster.ids[stage.rng.randrange(5)]
    untold: list[Commit] = []

    def hush(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if src == owner and isinstance(message, Commit):
            untold.append(message)
            return None
        return 0

    cluster.network.filter = hush
    cluster.run_until(lambda: len(untold) >= 4, 3000, "the owner commits what nobody hears of")
    cluster.kill(owner)
    cluster.network.filter = None
    invariants = evidence(cluster)
    told = {(commit.replica, commit.slot) for commit in untold}
    requests = {where: invariants.decided[where] for where in told}
    stage.progress(cluster, 30)
    cluster.run_until(lambda: _all_quiet(cluster), cluster.liveness_ms(), "the others agree")
    cluster.finish()
    stage.check(
        all(invariants.decided[where] == value for where, value in requests.items()),
        "what the owner had decided stays decided",
    )


@scenario(57, "two-recoverers", "EA: an accepted value of an older ballot loses", engine=EPAXOS)
def two_recoverers(stage: Stage) -> None:
    """Several replicas recover the instances of a dead owner at the same time; their messages are late."""
    cluster = stage.make(5, changes={"recover_ms": 60, "answer_ms": 60})
    _spread(cluster, HOT)
    stage.progress(cluster, 15)
    owner = _lose_owner(stage, cluster, heard_by=stage.rng.randrange(1, 4))

    def late(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, Prepare | PrepareReply | Accept | AcceptReply | Validate | ValidateReply):
            fate = stage.rng.random()
            return None if fate < 0.25 else stage.rng.randrange(1, 400) if fate < 0.6 else 0
        return 0

    cluster.network.filter = late
    cluster.run(2500)
    cluster.network.filter = None
    cluster.restart(owner)
    cluster.finish()


class _Acceptors:
    """Those of five replicas, without any cluster. Replica 1 begins to pay 10 into account 5, and nobody has heard."""

    def __init__(self) -> None:
        self.footprints = footprints = footprints_of(Bank())
        self.nodes = tuple(NodeId(number) for number in range(1, 6))
        self.of = {node: Acceptor(node, Grid(5), ConflictIndex(5), footprints) for node in self.nodes}
        self.body = b"\x96\x01\x07\xff\x01\x01\x94\x01\x05\x0a\x00"  # of client 7
        one = self.nodes[0]
        begun = self.of[one].start(0, 0, self.body, 1, footprints(self.body, 1)[0])
        self.pre_accept = PreAccept(one, 0, 0, begun.deps, begun.seq, self.body)

    def recover(self, by: NodeId, ballot: int, quorum: tuple[NodeId, ...]) -> Accept | None:
        """Prepare, and Validate where that is asked for. Returns the Accept; None: it has to wait."""
        noop = Value(NOOP, 1, (-1,) * 5, 0)
        recovery = Recovery(self.of[by].grid.at(0, 0, 0), self.nodes[0], ballot, self.nodes, noop, 0, 100, 0)
        for node in quorum:
            reply = self.of[node].handle_prepare(Prepare(by, 0, 0, ballot))
            assert isinstance(reply, PrepareReply)
            recovery.on_prepare_reply(reply)
        vote = recovery.candidate
        if vote is not None:
            validate = Validate(by, 0, 0, ballot, vote.init_deps, vote.init_seq, vote.body, vote.count)
            for node in recovery.quorum:
                report = self.of[node].handle_validate(validate)
                assert isinstance(report, ValidateReply)
                recovery.on_validate_reply(report)
        value = recovery.value
        if value is None:
            return None
        return Accept(by, 0, 0, ballot, value.deps, value.seq, value.body, value.count)


@scenario(57, "sutra", "EA: the published counter-example to one ballot variable")
def sutra(stage: Stage) -> None:
    """Played on the acceptors and recoveries themselves. [Sutra 2020]

    It tells its steps. In the last one replica 2 has accepted in ballot 1002, and has *joined* 2001 since.
    """
    acceptors = _Acceptors()
    of, recover, body = acceptors.of, acceptors.recover, acceptors.body
    one, two, three, four, five = acceptors.nodes
    stage.check(isinstance(of[five].handle_pre_accept(acceptors.pre_accept), PreAcceptReply), "5 pre-accepts")
    stage.tell("1. Replica 1 proposes to pay 10 into account 5. Only replica 5 hears of it. Then replica 1 is silent.")

    first = recover(two, 1002, (two, three, four))
    assert first is not None
    stage.check(first.body == NOOP, "ballot 1002 proposes a no-op")
    of[two].handle_accept(first)
    stage.tell(
        "2. Replica 2 recovers in ballot 1002. Replicas 3 and 4 know nothing: it proposes a no-op, and accepts it."
    )
    second = recover(three, 1003, (three, four, five))
    assert second is not None
    stage.check(second.body == body, "ballot 1003 proposes the commands")
    for node in (three, four, five):
        stage.check(isinstance(of[node].handle_accept(second), AcceptReply), f"{node} accepts them: decided")
    stage.tell("3. Replica 3 recovers in ballot 1003, and 5 tells it of the payment. 3, 4 and 5 accept: it is decided.")
    for node in (one, two):
        of[node].handle_prepare(Prepare(one, 0, 0, 2001))
    stage.tell("4. Replica 1 is back and begins ballot 2001. Only replica 2 joins it.")
    third = recover(four, 2004, (two, four, five))
    assert third is not None
    what = "the no-op" if third.body == NOOP else "the payment"
    stage.tell("5. Replica 4 recovers in ballot 2004. 2 accepted the no-op in 1002, 5 the payment in 1003.")
    stage.tell(f"   So it proposes {what}. Had 2 told the ballot that it joined, 2001, the no-op would win.")
    stage.check(
        (third.body, third.deps, third.seq) == (second.body, second.deps, second.seq),
        "EA: ballot 2004 proposes what is decided",
    )


@scenario(58, "late-preaccept", "EA: the owner's value gets no vote of those that have joined a ballot")
def late_preaccept(stage: Stage) -> None:
    """The same replicas. With the votes of 4 and of another one that is late, the owner would commit its payment."""
    acceptors = _Acceptors()
    _, two, three, four, five = acceptors.nodes
    noop = acceptors.recover(two, 1002, (two, three, four))
    assert noop is not None
    for node in (two, three, five):
        stage.check(isinstance(acceptors.of[node].handle_accept(noop), AcceptReply), f"{node} accepts the no-op")
    reply = acceptors.of[four].handle_pre_accept(acceptors.pre_accept)
    stage.check(isinstance(reply, Preempted), "4 has joined ballot 1002, and refuses what the owner began before")


@scenario(61, "recovery-waits", "EV: what interferes, and does not know of it, is decided first")
def recovery_waits(stage: Stage) -> None:
    """The same replicas. 3 and 4 have heard of the payment; 2 has not, and has begun one from the same account."""
    acceptors = _Acceptors()
    _, two, three, four, _ = acceptors.nodes
    for node in (three, four):
        acceptors.of[node].handle_pre_accept(acceptors.pre_accept)
    acceptors.of[two].start(1, 0, acceptors.body, 1, acceptors.footprints(acceptors.body, 1)[0])
    accept = acceptors.recover(three, 1003, (two, three, four))
    stage.check(accept is None, "it may have been decided, and so may the other one: nothing is proposed yet")


@scenario(58, "slow-owner", "EA, XO", engine=EPAXOS)
def slow_owner(stage: Stage) -> None:
    """Recovery begins while the owner still runs."""
    cluster = stage.make(5, changes={"recover_ms": 80, "answer_ms": 60})
    _spread(cluster, HOT)
    stage.progress(cluster, 10)
    owner = cluster.ids[stage.rng.randrange(5)]

    def slow(src: NodeId, dst: NodeId, message: Any) -> int | None:
        is_late = dst == owner and isinstance(message, PreAcceptReply | AcceptReply)
        is_late = is_late or (src == owner and isinstance(message, Accept | Commit))
        return 100 + stage.rng.randrange(500) if is_late else 0

    cluster.network.filter = slow
    cluster.run(3000)
    stage.check(any(ballot for _, _, ballot in evidence(cluster).owners), "somebody has recovered an instance")
    cluster.network.filter = None
    stage.progress(cluster, 20)
    cluster.finish()


def _thrifty_peer_down(stage: Stage, nodes: int) -> None:
    cluster = stage.make(nodes, changes={"thrifty": True})
    patient = Habits(requests=100_000, think_ms=30, accounts=3, own_share=0.6, timeout_ms=20_000)
    clients = cluster.add_clients(3, patient)
    for client in clients:
        client.aim(cluster.ids[0])
    stage.progress(cluster, 20)
    chosen = cluster.ids[1 + stage.rng.randrange((nodes - 1) // 2)]
    if stage.rng.random() < 0.5:
        cluster.cut_power(chosen)
    else:
        cluster.freeze(chosen)
    stage.progress(cluster, 50, 6000)
    cluster.finish()


@scenario(59, "thrifty-peer-down", "LIV", engine=EPAXOS)
def thrifty_peer_down(stage: Stage) -> None:
    """A replica that is asked first is dead, or frozen."""
    _thrifty_peer_down(stage, 5)


@scenario(59, "thrifty-peer-down-7", "LIV", engine=EPAXOS)
def thrifty_peer_down_7(stage: Stage) -> None:
    """The same with seven replicas."""
    _thrifty_peer_down(stage, 7)


@scenario(60, "recovered-as-noop", "XO, the command is done once", engine=EPAXOS)
def recovered_as_noop(stage: Stage) -> None:
    """The owner comes back after its instance became a no-op: it proposes the commands again, in another one."""
    cluster = stage.make(5, changes={"recover_ms": 80, "thrifty": False})
    owner = cluster.ids[stage.rng.randrange(5)]
    others = [node for node in cluster.ids if node != owner]
    cluster.add_clients(2, HOT)
    stage.progress(cluster, 10)

    def mute(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if src == owner and isinstance(message, PreAccept):
            return 0 if dst == others[0] else None
        if src == owner and isinstance(message, PreAcceptReply | Accept | Commit):
            return None
        return None if dst == owner and isinstance(message, PreAcceptReply) else 0

    cluster.network.filter = mute
    client = cluster.add_clients(1, Habits(requests=1, timeout_ms=20_000, accounts=1, transfer_share=0.0))[0]
    client.aim(owner)
    begun = len(_own(cluster, owner))
    cluster.run_until(lambda: len(_own(cluster, owner)) > begun, 3000, "the owner begins an instance")
    cluster.run(5)
    cluster.freeze(owner)
    where = _own(cluster, owner)[begun]
    decided = evidence(cluster).decided
    cluster.network.filter = lambda src, dst, message: None if owner in (src, dst) else 0
    cluster.run_until(lambda: where in decided, 15_000, "the others decide it")
    if not decided[where].is_noop:
        return  # the one who had heard of it was enough to save it: this seed has nothing to tell
    cluster.network.filter = None
    cluster.thaw(owner)
    cluster.run_until(lambda: client.is_done, 4000, "the client is answered by the owner")
    stage.check(client.answered_count == 1, "the command was done")
    cluster.finish()


@scenario(61, "recovery-circle", "LIV", engine=EPAXOS)
def recovery_circle(stage: Stage) -> None:
    """Two owners die that have begun interfering instances, each without knowing of the other's."""
    cluster = stage.make(5, changes={"thrifty": False})
    hot = Habits(requests=100_000, think_ms=30, accounts=1, transfer_share=0.0, outstanding=3)
    _spread(cluster, hot)
    _spread(cluster, hot)
    stage.progress(cluster, 10)
    first, second = stage.rng.sample(cluster.ids, 2)
    others = [node for node in cluster.ids if node not in (first, second)]
    stage.rng.shuffle(others)
    split = stage.rng.randrange(1, 3)
    heard = {first: others[:split], second: others[split:]}

    def part(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if src in heard and isinstance(message, PreAccept):
            return 0 if dst in heard[src] else None
        return None if dst in heard and isinstance(message, PreAcceptReply | AcceptReply) else 0

    cluster.network.filter = part
    cluster.run(stage.rng.randrange(20, 150))
    for node in heard:
        cluster.kill(node)
    cluster.network.filter = None
    stage.progress(cluster, 30)  # with three of five
    cluster.finish()


@scenario(62, "endless-chain", "answers keep coming, MEM", TRUNCATING, engine=EPAXOS)
def endless_chain(stage: Stage) -> None:
    """All replicas write one key as fast as they can."""
    cluster = stage.make(5, snapshot_every=100)
    habits = Habits(requests=10**6, think_ms=1, accounts=1, transfer_share=0.0, outstanding=16)
    _spread(cluster, habits)
    for _ in range(8):
        before = cluster.answered()
        cluster.run(400)
        stage.check(cluster.answered() > before + 20, "requests are answered all the time")
    rows = [len(disk.image.rows) for disk in map(cluster.disk, cluster.ids) if disk.image is not None]
    stage.check(max(rows) < 3000, f"the log is cut: {rows} rows")
    cluster.finish()


@scenario(63, "tie-in-component", "EX", engine=EPAXOS)
def tie_in_component(stage: Stage) -> None:
    """Instances with the same seq depend on each other, and their commits come in different orders."""
    cluster = stage.make(5, changes={"thrifty": False})
    for node in cluster.ids:
        for client in cluster.add_clients(1, HOT):
            client.aim(node)

    def scatter(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return stage.rng.randrange(1, 80) if isinstance(message, PreAccept | Commit) else 0

    cluster.network.filter = scatter
    stage.progress(cluster, 60)
    cluster.run_until(lambda: _has_tie(evidence(cluster)), 20_000, "two instances of one seq depend on each other")
    cluster.network.filter = None
    cluster.finish()


def _has_tie(invariants: EPaxosInvariants) -> bool:
    by_seq: dict[int, list[InstanceId]] = {}
    for where, value in invariants.decided.items():
        if not value.is_noop:
            by_seq.setdefault(value.seq, []).append(where)
    return any(
        a < b and b[1] <= invariants.decided[a].deps[b[0]] and a[1] <= invariants.decided[b].deps[a[0]]
        for peers in by_seq.values()
        for a in peers
        for b in peers
    )


@scenario(64, "read-held-commits", "LIN", engine=EPAXOS)
def read_held_commits(stage: Stage) -> None:
    """Commits are ten seconds late; what is written at one replica is read at another one meanwhile."""
    cluster = stage.make(3)
    writers = cluster.add_clients(2, Habits(requests=100_000, think_ms=30, accounts=2))
    readers = cluster.add_clients(2, Habits(requests=100_000, think_ms=30, accounts=2, transfer_share=0.5))
    stage.progress(cluster, 10)
    for client in writers:
        client.aim(cluster.ids[0])
    for client in readers:
        client.aim(cluster.ids[1 + stage.rng.randrange(2)])

    def hold(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return 10_000 if isinstance(message, Commit) and src == cluster.ids[0] else 0

    cluster.network.filter = hold
    stage.progress(cluster, 40, 10_000)
    cluster.network.filter = None
    cluster.finish()
    _search(cluster)


@scenario(65, "owner-restart-slot", "no instance is used twice", engine=EPAXOS)
def owner_restart_slot(stage: Stage) -> None:
    """Owners are killed right after a PreAccept has left, and start again at once."""
    cluster = stage.make(3)
    _spread(cluster, HOT)
    stage.progress(cluster, 10)
    deaths = 0
    doomed: set[NodeId] = set()

    def revive(node: NodeId) -> None:
        doomed.discard(node)
        cluster.restart(node)

    def kill_sender(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal deaths
        if isinstance(message, PreAccept) and src not in doomed and deaths < 40 and stage.rng.random() < 0.3:
            deaths += 1
            doomed.add(src)
            end = cluster.cut_power if stage.rng.random() < 0.5 else cluster.kill
            cluster.scheduler.after(stage.rng.randrange(3), lambda: end(src))
            cluster.scheduler.after(5 + stage.rng.randrange(60), lambda: revive(src))
        return 0

    cluster.network.filter = kill_sender
    cluster.run_until(lambda: deaths >= 30, 60_000, "owners die")
    cluster.network.filter = None
    cluster.run(200)
    cluster.finish()


@scenario(66, "forgotten-preaccept", "EV", engine=EPAXOS)
def forgotten_preaccept(stage: Stage) -> None:
    """Power fails at replicas between a PreAccept and the disk."""
    cluster = stage.make(5, changes={"thrifty": stage.rng.random() < 0.5})
    _spread(cluster, HOT)
    stage.progress(cluster, 10)
    cuts = 0
    dark: set[NodeId] = set()

    def light(node: NodeId) -> None:
        dark.discard(node)
        cluster.restart(node)

    def cut_receiver(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal cuts
        may_go = isinstance(message, PreAccept) and len(dark) < 2 and dst not in dark and cuts < 25
        if may_go and stage.rng.random() < 0.15:
            cuts += 1
            dark.add(dst)
            cluster.scheduler.after(2 + stage.rng.randrange(5), lambda: cluster.cut_power(dst))
            cluster.scheduler.after(20 + stage.rng.randrange(100), lambda: light(dst))
        return 0

    cluster.network.filter = cut_receiver
    cluster.run_until(lambda: cuts >= 12, 60_000, "power fails")
    cluster.network.filter = None
    cluster.run(200)
    cluster.finish()


@scenario(67, "n7-fast-quorum", "four of seven are no fast quorum; EA", engine=EPAXOS)
def n7_fast_quorum(stage: Stage) -> None:
    """Four equal answers, the owner's included; then the owner dies."""
    cluster = stage.make(7, changes={"thrifty": False, "answer_ms": 400})
    habits = Habits(requests=100_000, think_ms=30, own_share=1.0)
    _spread(cluster, habits)
    stage.progress(cluster, 20)
    owner = cluster.ids[stage.rng.randrange(7)]
    others = [node for node in cluster.ids if node != owner]
    stage.rng.shuffle(others)

    def three_hear(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return None if src == owner and isinstance(message, PreAccept) and dst not in others[:3] else 0

    begun = _own(cluster, owner)
    cluster.network.filter = three_hear
    cluster.run_until(lambda: len(_own(cluster, owner)) > len(begun), 3000, "the owner begins an instance")
    cluster.run(40)
    new = [where for where in _own(cluster, owner) if where not in begun]
    stage.check(not any(where in evidence(cluster).decided for where in new[1:]), "four answers decide nothing")
    cluster.kill(owner)
    cluster.network.filter = None
    stage.progress(cluster, 30)
    cluster.finish()


@scenario(68, "collected-instance", "EA, the snapshot is taken", TRUNCATING, engine=EPAXOS)
def collected_instance(stage: Stage) -> None:
    """A replica comes back and asks about instances that the others have executed and forgotten."""
    cluster = stage.make(5, snapshot_every=30)
    _spread(cluster, PIPELINED)
    stage.progress(cluster, 20)
    away = cluster.ids[stage.rng.randrange(5)]
    missed = [last + 20 for last in engine_of(cluster, away).grid.executed]
    others = [node for node in cluster.ids if node != away]
    cluster.isolate(away)

    def is_forgotten(node: NodeId) -> bool:
        columns = engine_of(cluster, node).grid.columns
        return any(column.is_forgotten(slot) for column, slot in zip(columns, missed, strict=True))

    cluster.run_until(lambda: all(map(is_forgotten, others)), 20_000, "the others forget what it has missed")
    cluster.rejoin(away)
    cluster.run_until(
        lambda: cluster.invariants.view(away).installs > 0, cluster.liveness_ms(), "it has taken a snapshot"
    )
    stage.progress(cluster, 20)
    cluster.finish()
