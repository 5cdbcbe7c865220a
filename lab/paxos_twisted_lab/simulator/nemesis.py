"""Faults drawn from a seed: what breaks, when, for how long; and the healing of all of it at the end."""

import random
from collections.abc import Callable
from functools import partial
from io import BytesIO
from itertools import combinations, islice, product

import msgspec

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.limits import DISK_RESERVE_BYTES, ORDERS_ROOM_BYTES
from paxos_twisted.common.types import NodeId
from paxos_twisted.server.peers.faults import Rule
from paxos_twisted.storage.backup import Backup
from paxos_twisted.storage.directory import first_state
from paxos_twisted_lab.simulator.applications import NEXT
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.disk import AMPLE, Image
from paxos_twisted_lab.simulator.invariants import Violation


class Mix(msgspec.Struct, frozen=True, kw_only=True):
    """Relative frequencies of the faults of one run; 0: never."""

    kill: float = 2.0
    power: float = 1.0
    power_all: float = 0.3
    stop: float = 0.8
    """A clean stop, as on a rolling restart."""
    handover: float = 0.4
    """The operator asks a leader to hand over, or a node for a snapshot."""
    freeze: float = 1.5
    stall: float = 1.0
    partition: float = 1.5
    one_way: float = 1.0
    star: float = 0.3
    limp: float = 2.0
    """The leader reaches only some of the others for a moment, and is then lost: votes that are no quorum, holes."""
    coups: float = 0.7
    """For a while every new leader limps with its first proposals: several rounds leave votes for the same slots."""
    messages: float = 1.5
    clock: float = 0.5
    slow_disk: float = 0.6
    full_disk: float = 0.4
    fsync_error: float = 0.3
    rot: float = 0.0
    """Rot is drawn for at most one node of a run, so that the cluster can still heal it."""
    lost_disk: float = 0.5
    """A node comes back with an empty disk, as if it had never run. This and the next two befall a minority at most,
    but those again and again."""
    old_disk: float = 0.8
    """It comes back with an older copy of its data directory."""
    foreign_disk: float = 0.3
    """It comes back with the data directory that it had in another cluster of the same name."""
    swapped_disks: float = 0.3
    """Two nodes get each other's disk, until somebody notices."""
    members: float = 0.5
    """A node whose disk was lost is let in again; another one is sent away, or comes back."""
    versions: float = 0.0
    """A machine gets the next version, or goes back. When all members run it, what is new is switched on."""
    backups: float = 0.0
    """A backup is read slowly while the cluster goes on, restored elsewhere, and compared."""

    def drawn(self, rng: random.Random, own: random.Random) -> "Mix":
        """A mix in which each fault is switched on or off, so that runs differ in kind and not only in order.

        The last ones are drawn from a source of their `own`: whatever else a seed means does not depend on them.
        """
        last = "old_disk", "foreign_disk", "swapped_disks", "members", "versions", "backups"
        sources = {name: own if name in last else rng for name in self.__struct_fields__}
        return msgspec.structs.replace(
            self,
            **{
                name: getattr(self, name) * (0.0 if source.random() < 0.45 else 0.5 + source.random())
                for name, source in sources.items()
            },
        )


_LAST = "rot", "versions", "backups"
FAULTS = (*(name for name in Mix.__struct_fields__ if name not in _LAST), *_LAST)
"""Each is a method of the nemesis. What a seed means depends on their order."""

LIFE = Mix(**dict.fromkeys(Mix.__struct_fields__, 0.0) | {"members": 1.0, "versions": 4.0, "backups": 1.0})
"""What operators do in the course of years."""


class Nemesis:
    """Breaks things one after the other while the cluster works.

    Crashes hit any number of nodes, at worst all of them: safety must hold then too, and everything is healed before
    the cluster must answer.
    """

    def __init__(self, cluster: Cluster, mix: Mix, rng: random.Random, pause_ms: int, until_ms: int) -> None:
        self.cluster = cluster
        self.until_ms = until_ms
        self.pause_ms = pause_ms
        self.faults = 0
        self.restored = 0
        """Backups that were compared."""
        self._rng = rng
        self._scheduler = cluster.scheduler
        self._actions = [(getattr(mix, name), getattr(self, f"_{name}")) for name in FAULTS if getattr(mix, name)]
        self._total = sum(weight for weight, _ in self._actions)
        self._damaged: list[NodeId] = []
        """Nodes whose disk has forgotten something. The others must be able to go on without them."""
        self._rotten: NodeId | None = None
        self._copies: dict[NodeId, list[Image]] = {}
        if self._actions:
            self._scheduler.after(self._pause(), self._strike)

    def _pause(self) -> int:
        return 10 + int(self._rng.random() * 2 * self.pause_ms)

    def _duration(self) -> int:
        """Mostly short, sometimes much longer than any time-out."""
        rand = self._rng.random
        return int((20 + 1500 * rand()) * (rand() if rand() < 0.6 else 1))

    def _strike(self) -> None:
        if self._scheduler.now_ms >= self.until_ms:
            return
        choice = self._rng.random() * self._total
        for weight, action in self._actions:
            choice -= weight
            if choice < 0:
                self.faults += 1
                action()
                break
        self._scheduler.after(self._pause(), self._strike)

    def _node(self) -> NodeId:
        """Any node; the one that leads more often than others."""
        cluster = self.cluster
        leader = cluster.leader()
        if leader is not None and self._rng.random() < 0.4:
            return leader
        return cluster.ids[int(self._rng.random() * len(cluster.ids))]

    def _later(self, action: Callable[[], object]) -> None:
        self._scheduler.after(self._duration(), action)

    # ---- crashes and pauses

    def _kill(self) -> None:
        node = self._node()
        self.cluster.kill(node)
        self._later(lambda: self.cluster.restart(node))

    def _power(self) -> None:
        node = self._node()
        self.cluster.cut_power(node)
        self._later(lambda: self.cluster.restart(node))

    def _power_all(self) -> None:
        for node in self.cluster.ids:
            self.cluster.cut_power(node)
            self._later(partial(self.cluster.restart, node))

    def _stop(self) -> None:
        node = self._node()
        self.cluster.stop(node)
        self._later(lambda: self.cluster.restart(node))

    def _handover(self) -> None:
        machine = self.cluster.nodes[self._node()]
        if self._rng.random() < 0.7:
            machine.ask(lambda driver: driver.engine.resign("asked"))
        else:
            machine.ask(lambda driver: driver.snapshots.take_soon())

    def _freeze(self) -> None:
        node = self._node()
        self.cluster.freeze(node)
        self._later(lambda: self.cluster.thaw(node))

    def _stall(self) -> None:
        """The event loop stands still for a moment: garbage collection, a busy machine."""
        node = self._node()
        self.cluster.freeze(node)
        self._scheduler.after(10 + int(self._rng.random() * 150), lambda: self.cluster.thaw(node))

    # ---- the network

    def _sides(self) -> tuple[list[NodeId], list[NodeId]]:
        ids = list(self.cluster.ids)
        self._rng.shuffle(ids)
        size = 1 + int(self._rng.random() * (len(ids) - 1))
        return ids[:size], ids[size:]

    def _cut_mode(self) -> str:
        return "hold" if self._rng.random() < 0.4 else "drop"

    def _cut(self, pairs: list[tuple[NodeId, NodeId]], mode: str, *, is_one_way: bool = False) -> None:
        """Cut these links for a while."""
        cluster = self.cluster
        cut, mend = (cluster.cut, cluster.mend) if is_one_way else (cluster.cut_both, cluster.mend_both)
        for a, b in pairs:
            cut(a, b, mode)

        def heal() -> None:
            for a, b in pairs:
                mend(a, b)

        self._later(heal)

    def _partition(self) -> None:
        self._cut(list(product(*self._sides())), self._cut_mode())

    def _one_way(self) -> None:
        self._cut(list(product(*self._sides())), self._cut_mode(), is_one_way=True)

    def _star(self) -> None:
        hub = self._node()
        self._cut(list(combinations([node for node in self.cluster.ids if node != hub], 2)), "drop")

    def _limp(self) -> None:
        leader, rand = self.cluster.leader(), self._rng.random
        if not self.cluster.subject.has_leader:
            leader = self._node()
        if leader is not None:
            self._limp_for(leader, 5 + int(rand() * 60), self._duration())

    def _limp_for(self, leader: NodeId, limp_ms: int, lost_ms: int) -> None:
        cluster, rand = self.cluster, self._rng.random
        kinds = cluster.subject.proposals
        others = [node for node in cluster.ids if node != leader]
        self._rng.shuffle(others)
        if rand() < 0.6:  # a few never hear of what is proposed now
            unheard = others[int(rand() * len(others)) :]
            rules = [Rule(src=leader, dst=node, kinds=kinds, partition=True) for node in unheard]
        else:  # everybody misses something else
            rules = [Rule(src=leader, dst=node, kinds=kinds, loss=0.6) for node in others]
        for rule in rules:
            cluster.add_rule(rule)
        fate = rand()

        def lose() -> None:
            for rule in rules:
                cluster.remove_rule(rule)
            if fate < 0.5:
                cluster.kill(leader)
                self._scheduler.after(lost_ms, lambda: cluster.restart(leader))
            elif fate < 0.7:
                cluster.freeze(leader)
                self._scheduler.after(lost_ms, lambda: cluster.thaw(leader))
            else:
                cluster.isolate(leader, self._cut_mode())
                self._scheduler.after(lost_ms, lambda: cluster.rejoin(leader))

        self._scheduler.after(limp_ms, lose)

    def _coups(self) -> None:
        rand = self._rng.random
        stop_ms = min(self._scheduler.now_ms + 300 + int(rand() * 1200), self.until_ms)
        seen: set[int] = set()

        def watch() -> None:
            if self._scheduler.now_ms >= stop_ms:
                return
            leader = self.cluster.leader()
            engine = None if leader is None else self.cluster.nodes[leader].engine
            if leader is not None and engine is not None and self.cluster.subject.term(engine) not in seen:
                seen.add(self.cluster.subject.term(engine))
                self._limp_for(leader, 3 + int(rand() * 25), 30 + int(rand() * 400))
            self._scheduler.after(2, watch)

        watch()

    def _messages(self) -> None:
        """Loss, copies, delays and new orders, for all messages or for those of one direction."""
        rand = self._rng.random
        all_kinds = self.cluster.subject.message_kinds
        everywhere = rand() < 0.5
        here, there = self._sides()
        kinds = all_kinds[int(rand() * len(all_kinds))] if rand() < 0.4 else ()
        rule = Rule(
            kinds=kinds,
            src="*" if everywhere else here[0],
            dst="*" if everywhere else there[0],
            loss=round(rand() * 0.3, 2) if rand() < 0.6 else 0.0,
            delay_ms=int(rand() * (400 if kinds else 60)) if rand() < 0.4 else 0,
            jitter_ms=int(rand() * 60) if rand() < 0.4 else 0,
            duplicate=round(rand() * 0.5, 2) if rand() < 0.5 else 0.0,
            duplicate_ms=int(rand() * 800),
            reorder=round(rand() * 0.5, 2) if rand() < 0.5 else 0.0,
            reorder_ms=int(rand() * 300),
        )
        self.cluster.add_rule(rule)
        self._later(lambda: self.cluster.remove_rule(rule))

    def _clock(self) -> None:
        node = self._node()
        self.cluster.set_clock_rate(node, 0.5 + 1.5 * self._rng.random())
        self._later(lambda: self.cluster.set_clock_rate(node, 1.0))

    # ---- the disk

    def _slow_disk(self) -> None:
        disk = self.cluster.disk(self._node())
        disk.factor = 10 + int(self._rng.random() * 90)

        def heal() -> None:
            disk.factor = 1

        self._later(heal)

    def _full_disk(self) -> None:
        disk = self.cluster.disk(self._node())
        # From a source of its own: whatever else a seed means does not depend on it.
        fate = self.cluster.stream(f"room {self.cluster.scheduler.now_ms}").random()
        if fate < 0.5:  # all of them, nearly: there is room for reads and deletes, and maybe for snapshots
            for node in self.cluster.ids:
                self.cluster.disk(node).room_bytes = DISK_RESERVE_BYTES - 1 if fate < 0.25 else ORDERS_ROOM_BYTES
        else:
            disk.is_full = True

        def heal() -> None:
            disk.is_full = False
            for node in self.cluster.ids:
                self.cluster.disk(node).room_bytes = AMPLE

        self._later(heal)

    def _fsync_error(self) -> None:
        node = self._node()
        self.cluster.disk(node).fails_next = True
        self._later(lambda: self.cluster.restart(node))

    def _damageable(self) -> NodeId:
        """A node whose disk may forget something: that befalls a minority at most, but those again and again."""
        node, members = self._node(), self.cluster.members
        damaged = self._damaged = [one for one in self._damaged if one in self.cluster.banned or one == self._rotten]
        is_one_more = node in members and node not in damaged
        if is_one_more and sum(one in members for one in damaged) >= (len(members) - 1) // 2:
            return damaged[int(self._rng.random() * len(damaged))]
        return node

    def _damage(self, node: NodeId) -> None:
        if node not in self._damaged:
            self._damaged.append(node)

    def _rot(self) -> None:
        node = self._damageable() if self._rotten is None else self._rotten
        if node in self.cluster.banned:
            return
        self._damage(node)
        self._rotten = node
        self.cluster.allowed_stops.add(node)  # where a proof has rotted, too, it must refuse to start
        self.cluster.disk(node).rot(self._rng)
        self.cluster.tell(node, "has a record on its disk damaged")
        self.cluster.kill(node)
        self._later(lambda: self.cluster.restart(node))

    def _forget(self, damage: Callable[[NodeId], None]) -> None:
        """Choose a node that may forget all or much of what it promised, as soon as the others can go on without it."""
        cluster, node = self.cluster, self._damageable()
        if self._scheduler.now_ms >= self.until_ms:
            return
        if not self._can_lose(node):
            self._scheduler.after(20, lambda: self._forget(damage))
            return
        if node not in cluster.banned:
            self._damage(node)
        damage(node)

    def _can_lose(self, node: NodeId) -> bool:
        """Whether the members can go on without this disk, and so can those that may be the next ones."""
        cluster = self.cluster
        if cluster.membership.is_changing():  # whoever has left may have the only state [rule 38]
            return False
        if node in cluster.banned:
            return True
        for members in cluster.membership.wishes:
            kept = set(members) - cluster.banned - {self._rotten}
            if node in kept and len(kept) - 1 <= len(members) // 2:
                return False
        healthy = [other for other in cluster.members if other not in self._damaged]
        standings = [cluster.disk(other).standing() for other in healthy]
        have_begun = all(one.is_member and one.epoch == cluster.membership.epoch for one in standings)
        are_up = all(cluster.nodes[other].engine is not None for other in healthy)
        return node != self._rotten and have_begun and are_up

    def _lost_disk(self) -> None:
        def lose(node: NodeId) -> None:
            self.cluster.lose_disk(node)
            self._later(lambda: self.cluster.restart(node))

        self._forget(lose)

    def _foreign_disk(self) -> None:
        def replace(node: NodeId) -> None:
            self.cluster.cut_power(node)
            self.cluster.ban(node, "a disk of another cluster")
            self.cluster.disk(node).replace_by_foreign()
            self._later(lambda: self.cluster.restart(node))

        self._forget(replace)

    def _old_disk(self) -> None:
        self._forget(self._set_back)

    def _set_back(self, node: NodeId) -> None:
        """Put an older copy back, if somebody knows of a later start. Or else make a copy, and let the node start."""
        cluster, disk = self.cluster, self.cluster.disk(node)
        copies = self._copies.setdefault(node, [])
        healthy = [cluster.disk(other) for other in cluster.ids if other not in cluster.banned]
        peers = [seen for other in healthy for seen in other.standing().peers if seen.node == node]
        known = max((seen.life_no for seen in peers), default=0)
        old = [copy for copy in copies if disk.standing_of(copy).life_no < known]
        if old:
            cluster.cut_power(node)
            cluster.ban(node)
            disk.restore(old[int(self._rng.random() * len(old))])
        elif node not in cluster.banned and self._scheduler.now_ms < self.until_ms:
            copies.append(disk.backup())
            cluster.kill(node)
            self._scheduler.after(100 + self._duration(), self._old_disk)  # by then the others may need it
        self._scheduler.after(20 + int(self._rng.random() * 80), lambda: cluster.restart(node))

    def _members(self) -> None:
        """The operator changes the members: who has lost its disk is let in, and two of five may have to go."""
        cluster = self.cluster
        members = list(cluster.ids)
        if len(members) > 3 and self._rng.random() < 0.5:
            members = sorted(self._rng.sample(members, len(members) - 2))
        healthy = [node for node in members if node in cluster.live()]
        if len(healthy) > len(members) // 2:
            cluster.operator.prepare()
            self._scheduler.after(int(self._rng.random() * 500), lambda: cluster.operator.set_members(members))

    def _versions(self) -> None:
        cluster = self.cluster
        old = [node for node in cluster.members if cluster.nodes[node].version < NEXT]
        if not old and len(cluster.live()) == len(cluster.members) and cluster.model.application.format < NEXT:
            cluster.operator.set_members(cluster.members, NEXT)
        if self._rng.random() < 0.2:  # also while that is under way
            cluster.operator.change_version(self._node(), NEWEST)
        elif old:
            cluster.operator.change_version(self._rng.choice(old), NEXT)

    def _backups(self) -> None:
        cluster, machine = self.cluster, self.cluster.nodes[self._node()]
        if machine.driver is None or machine.is_frozen:
            return
        state = machine.driver.state
        wanted, restored = first_state(state).taken.digest, cluster.empty_state(state.application.format)
        records, file = machine.backup(), bytearray()

        def read() -> None:
            if more := b"".join(islice(records, 4)):
                file.extend(more)
                self._scheduler.after(10, read)
                return
            backup = Backup(BytesIO(file))
            restored.install(backup.head.slot, list(backup), backup.digest)
            if first_state(restored).taken.digest != wanted:
                raise Violation(f"EQ: a backup of node {machine.node} is not the state after slot {backup.head.slot}")
            self.restored += 1

        read()

    def _swapped_disks(self) -> None:
        cluster = self.cluster
        here, there = cluster.ids[0], cluster.ids[-1]
        for node in (here, there):
            cluster.cut_power(node)
        cluster.disk(here).swap(cluster.disk(there))
        for node in (here, there):
            if cluster.nodes[node].start():
                raise Violation(f"STOP: node {node} runs with the disk of another one")
            cluster.nodes[node].is_powered = False
        cluster.disk(here).swap(cluster.disk(there))
        for node in (here, there):
            self._later(partial(cluster.restart, node))
