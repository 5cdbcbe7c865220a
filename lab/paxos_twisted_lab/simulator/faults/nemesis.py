"""Randomized fault injection. The seed determines the type, time and duration of each fault."""

import random
from collections.abc import Callable, Sequence
from functools import partial
from io import BytesIO
from itertools import combinations, islice, product
from math import inf

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import ADMIN_RESERVE_BYTES, DISK_RESERVE_BYTES
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.events import StepDownCause
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.replica.catch_up.exported_state import make_initial_state
from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted.statemachine.snapshot_format import SnapshotAbandonedError
from paxos_twisted.storage.backup import BackupReader
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.devices.disk import DEFAULT_FREE_BYTES, READ_LATENCY_MS, DiskImage
from paxos_twisted_lab.simulator.setup.applications import NEXT_FORMAT, WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SimCluster


class FaultMix(msgspec.Struct, frozen=True, kw_only=True):
    """The relative frequency of each fault in a run. A weight of 0 disables the fault."""

    kill: float = 2.0
    power: float = 1.0
    power_all: float = 0.3
    stop: float = 0.8
    """A graceful shutdown, as in a rolling restart."""
    admin_request: float = 0.4
    """An operator requests a leadership transfer or a snapshot."""
    pause: float = 1.5
    stall: float = 1.0
    partition: float = 1.5
    one_way: float = 1.0
    star: float = 0.3
    partial_broadcast: float = 2.0
    """The leader's proposals briefly reach only some peers before it fails, leaving gaps and minority votes."""
    leader_churn: float = 0.7
    """Each new leader fails after a partial broadcast, so that several rounds leave votes in the same slots."""
    messages: float = 1.5
    clock: float = 0.5
    slow_disk: float = 0.6
    full_disk: float = 0.4
    fsync_error: float = 0.3
    corruption: float = 0.0
    """A bit flips on disk. Multi-Paxos repairs it, on one node per run. With other engines, the disk is replaced."""
    lost_disk: float = 0.5
    """A node restarts with an empty disk. Faults that lose durable state affect at most a minority at a time."""
    old_disk: float = 0.8
    """A node restarts with an older copy of its data directory."""
    foreign_disk: float = 0.3
    """A node restarts with a data directory from another cluster of the same name."""
    swapped_disks: float = 0.3
    """Two nodes are started with each other's disks, which are then swapped back."""
    members: float = 0.5
    """A membership change readmits nodes that lost their disks, and may remove or add others."""
    versions: float = 0.0
    """A node is upgraded or downgraded. The upgrade is finalized once all members run the new release."""
    backups: float = 0.0
    """A backup is streamed slowly under load, then restored and verified."""
    snapshot_load: float = 1.5
    """A node is down while the others compact. It then loads their snapshot slowly, and another fault strikes."""

    def randomize(self, rng: random.Random, extra_rng: random.Random) -> FaultMix:
        """Return a mix with each fault randomly disabled or rescaled, so that runs differ in kind (swarm testing).

        Some weights come from `extra_rng`, so that they do not affect the other values derived from the seed.
        """
        extra_faults = "old_disk", "foreign_disk", "swapped_disks", "members", "versions", "backups", "snapshot_load"
        sources = {name: extra_rng if name in extra_faults else rng for name in self.__struct_fields__}
        return msgspec.structs.replace(
            self,
            **{
                name: getattr(self, name) * (0.0 if source.random() < 0.45 else 0.5 + source.random())
                for name, source in sources.items()
            },
        )


_TRAILING_FAULTS = "corruption", "versions", "backups", "snapshot_load"
FAULTS = (*(name for name in FaultMix.__struct_fields__ if name not in _TRAILING_FAULTS), *_TRAILING_FAULTS)
"""The fault names, each implemented by `Nemesis._inject_<name>`. Reordering them changes every seed's run."""

MAINTENANCE_MIX = FaultMix(
    **dict.fromkeys(FaultMix.__struct_fields__, 0.0) | {"members": 1.0, "versions": 4.0, "backups": 1.0}
)
"""Routine operations: membership changes, upgrades and backups."""

CRASH_MIX = FaultMix(
    **dict.fromkeys(FaultMix.__struct_fields__, 0.0)
    | {"kill": 2.0, "power": 1.5, "power_all": 0.3, "stop": 1.0, "admin_request": 0.7, "members": 1.5}
)
"""The faults that neither lose durable state nor make a running node unresponsive."""

SLOW_READ_MS = 40, 300
"""The range of the time for reading a chunk during the fault `snapshot_load`."""

LOAD_AWAITED_MS = 1000
"""The time from a restart for which that fault waits for a load. The node may catch up from a log instead."""


class Nemesis:
    """Injector of a random sequence of faults into a running cluster.

    Crashes may affect any number of nodes, including all of them. Safety must hold throughout; liveness is required
    only after all faults are healed.
    """

    def __init__(
        self, cluster: SimCluster, mix: FaultMix, rng: random.Random, fault_interval_ms: int, until_ms: int
    ) -> None:
        self.cluster = cluster
        self.until_ms = until_ms
        self.fault_interval_ms = fault_interval_ms
        self.faults = 0
        self.backups_verified = 0
        """The number of backups that were restored and verified."""
        self._rng = rng
        self._scheduler = cluster.scheduler
        self._actions = [
            (getattr(mix, name), getattr(self, f"_inject_{name}")) for name in FAULTS if getattr(mix, name)
        ]
        self._total_weight = sum(weight for weight, _ in self._actions)
        self._damaged: list[NodeId] = []
        """Nodes that have lost durable state. The remaining nodes must still form a quorum."""
        self._corrupted_node: NodeId | None = None
        self._copies: dict[NodeId, list[DiskImage]] = {}
        if self._actions:
            self._scheduler.after(self._choose_interval(), self._inject_next)

    def _choose_interval(self) -> int:
        return 10 + int(self._rng.random() * 2 * self.fault_interval_ms)

    def _choose_duration(self) -> int:
        """Choose a fault duration that is usually short but sometimes exceeds the protocol's timeouts."""
        rand = self._rng.random
        return int((20 + 1500 * rand()) * (rand() if rand() < 0.6 else 1))

    def _inject_next(self) -> None:
        if self._scheduler.now_ms >= self.until_ms:
            return
        self._inject_any()
        self._scheduler.after(self._choose_interval(), self._inject_next)

    def _inject_any(self) -> None:
        choice = self._rng.random() * self._total_weight
        for weight, action in self._actions:
            choice -= weight
            if choice < 0:
                self.faults += 1
                action()
                break

    def rank_nodes(self) -> list[NodeId]:
        """Return all nodes in random order, with a bias toward starting with the leader."""
        first = self._choose_node()
        ids = self.cluster.ids
        return [first, *self._rng.sample([node for node in ids if node != first], len(ids) - 1)]

    def _choose_node(self) -> NodeId:
        """Choose a random node, with a bias toward one that is loading a snapshot, and then toward the leader."""
        cluster = self.cluster
        loading = list(filter(self._is_loading, cluster.ids))
        if loading and self._rng.random() < 0.7:
            return self._rng.choice(loading)
        leader = cluster.leader()
        if leader is not None and self._rng.random() < 0.4:
            return leader
        return cluster.ids[int(self._rng.random() * len(cluster.ids))]

    def _is_loading(self, node: NodeId) -> bool:
        engine = self.cluster.nodes[node].engine
        return engine is not None and engine.voters.is_loading(node)

    def _schedule_heal(self, action: Callable[[], object]) -> None:
        self._scheduler.after(self._choose_duration(), action)

    # The last fault. The cluster soon repairs what random faults leave behind, so few of them affect the final checks.

    def run_last_fault(self, minority: Sequence[NodeId], profile: WorkloadProfile) -> None:
        """Heal the earlier faults, and run briefly under load with one more, after which `minority` fails for good."""
        cluster = self.cluster
        rng = self._rng
        cluster.heal_all()
        leaves_gaps = bool(cluster.adapter.repair_kinds) and rng.random() < 0.4
        if leaves_gaps:  # Conflicting commands would wait for the gaps.
            profile = msgspec.structs.replace(profile, private_key_share=1.0)
        for node in cluster.ids:
            (client,) = cluster.add_clients(
                1, msgspec.structs.replace(profile, requests=10, outstanding=1, proxy_to=())
            )
            client.prefer_node(node)
        cluster.run(rng.randrange(200))
        if leaves_gaps:
            self._leave_gaps(minority)
        elif rng.random() < 0.75:
            self._depend_on(minority)
        else:
            self._abandon_request()

    def _leave_gaps(self, minority: Sequence[NodeId]) -> None:
        """Let the nodes outside `minority` miss different commands, and compact before they can repair that."""
        cluster = self.cluster
        rng = self._rng
        others = [node for node in cluster.ids if node not in minority]
        cluster.add_rule(FaultRule(kinds=cluster.adapter.repair_kinds, partition=True))
        proposal_kinds = cluster.adapter.proposal_kinds
        for src, dst in product(rng.choice((minority, others)), others):
            if src != dst:  # The receiver misses a command entirely, or only its last phase.
                kinds = rng.choice((proposal_kinds, proposal_kinds[-1:]))
                cluster.add_rule(FaultRule(src=src, dst=dst, kinds=kinds, partition=True))
        cluster.run(rng.randrange(200, 600))
        for node in others:
            cluster.nodes[node].run_admin_request(lambda driver: driver.request_snapshot())
        cluster.run(rng.randrange(200))

    def _depend_on(self, minority: Sequence[NodeId]) -> None:
        """Let `minority` withhold a type of message, while it may be in every quorum and the others compact."""
        cluster = self.cluster
        rng = self._rng
        others = [node for node in cluster.ids if node not in minority]
        for a, b in combinations(others, 2) if rng.random() < 0.5 else ():
            cluster.cut_both(a, b)
        kinds = rng.choice([cluster.adapter.proposal_kinds, *cluster.adapter.message_kinds])
        for node in minority:
            cluster.add_rule(FaultRule(src=node, kinds=kinds, partition=True))
        cluster.run(rng.randrange(20, 300))
        for node in minority if rng.random() < 0.5 else ():
            cluster.kill(node)
            cluster.restart(node)
        for node in others if rng.random() < 0.5 else ():
            cluster.nodes[node].run_admin_request(lambda driver: driver.request_snapshot())
        cluster.run(rng.randrange(600))

    def _abandon_request(self) -> None:
        """Request a reconfiguration only once, during a fault that may make it fail."""
        cluster = self.cluster
        rng = self._rng
        rng.choice((self._inject_full_disk, self._inject_full_disk, self._inject_messages, self._inject_partition))()
        cluster.run(rng.randrange(100))
        cluster.operator.set_members(cluster.members, patience_ms=0)
        cluster.run(rng.randrange(100))

    # Crashes and pauses

    def _inject_kill(self) -> None:
        node = self._choose_node()
        self.cluster.kill(node)
        self._schedule_heal(lambda: self.cluster.restart(node))

    def _inject_power(self) -> None:
        node = self._choose_node()
        self.cluster.cut_power(node)
        self._schedule_heal(lambda: self.cluster.restart(node))

    def _inject_power_all(self) -> None:
        for node in self.cluster.ids:
            self.cluster.cut_power(node)
            self._schedule_heal(partial(self.cluster.restart, node))

    def _inject_stop(self) -> None:
        node = self._choose_node()
        self.cluster.stop(node)
        self._schedule_heal(lambda: self.cluster.restart(node))

    def _inject_admin_request(self) -> None:
        host = self.cluster.nodes[self._choose_node()]
        if self._rng.random() < 0.7:
            host.run_admin_request(lambda driver: driver.engine.resign(StepDownCause.REQUESTED))
        else:
            host.run_admin_request(lambda driver: driver.request_snapshot())

    def _inject_pause(self) -> None:
        node = self._choose_node()
        # Use a separate generator, so that this choice does not affect the rest of the run.
        if self.cluster.make_rng(f"suspend {self._scheduler.now_ms}").random() < 1 / 3:
            self.cluster.suspend(node)
        else:
            self.cluster.pause(node)
        self._schedule_heal(lambda: self.cluster.resume(node))

    def _inject_stall(self) -> None:
        """Stall the event loop briefly, as garbage collection or an overloaded host would."""
        node = self._choose_node()
        self.cluster.pause(node)
        self._scheduler.after(10 + int(self._rng.random() * 150), lambda: self.cluster.resume(node))

    # Network faults

    def _split_nodes(self) -> tuple[list[NodeId], list[NodeId]]:
        ids = list(self.cluster.ids)
        self._rng.shuffle(ids)
        size = 1 + int(self._rng.random() * (len(ids) - 1))
        return ids[:size], ids[size:]

    def _choose_cut_mode(self) -> str:
        return "hold" if self._rng.random() < 0.4 else "drop"

    def _cut(self, pairs: list[tuple[NodeId, NodeId]], mode: str, *, is_one_way: bool = False) -> None:
        """Cut the given links for a random duration."""
        cluster = self.cluster
        cut, heal_link = (cluster.cut, cluster.heal) if is_one_way else (cluster.cut_both, cluster.heal_both)
        for a, b in pairs:
            cut(a, b, mode)

        def heal() -> None:
            for a, b in pairs:
                heal_link(a, b)

        self._schedule_heal(heal)

    def _inject_partition(self) -> None:
        self._cut(list(product(*self._split_nodes())), self._choose_cut_mode())

    def _inject_one_way(self) -> None:
        self._cut(list(product(*self._split_nodes())), self._choose_cut_mode(), is_one_way=True)

    def _inject_star(self) -> None:
        hub = self._choose_node()
        self._cut(list(combinations([node for node in self.cluster.ids if node != hub], 2)), "drop")

    def _inject_partial_broadcast(self) -> None:
        leader = self.cluster.leader()
        rand = self._rng.random
        if not self.cluster.adapter.has_leader:
            leader = self._choose_node()
        if leader is not None:
            self._degrade_then_fail(leader, 5 + int(rand() * 60), self._choose_duration())

    def _degrade_then_fail(self, leader: NodeId, degraded_ms: int, outage_ms: int) -> None:
        cluster = self.cluster
        rand = self._rng.random
        kinds = cluster.adapter.proposal_kinds
        others = [node for node in cluster.ids if node != leader]
        self._rng.shuffle(others)
        if rand() < 0.6:  # Some peers miss all proposals.
            unreachable = others[int(rand() * len(others)) :]
            rules = [FaultRule(src=leader, dst=node, kinds=kinds, partition=True) for node in unreachable]
        else:  # Each peer misses a different subset.
            rules = [FaultRule(src=leader, dst=node, kinds=kinds, loss=0.6) for node in others]
        for rule in rules:
            cluster.add_rule(rule)
        roll = rand()

        def fail_leader() -> None:
            for rule in rules:
                cluster.remove_rule(rule)
            if roll < 0.5:
                cluster.kill(leader)
                self._scheduler.after(outage_ms, lambda: cluster.restart(leader))
            elif roll < 0.7:
                cluster.pause(leader)
                self._scheduler.after(outage_ms, lambda: cluster.resume(leader))
            else:
                cluster.isolate(leader, self._choose_cut_mode())
                self._scheduler.after(outage_ms, lambda: cluster.rejoin(leader))

        self._scheduler.after(degraded_ms, fail_leader)

    def _inject_leader_churn(self) -> None:
        rand = self._rng.random
        stop_ms = min(self._scheduler.now_ms + 300 + int(rand() * 1200), self.until_ms)
        seen_terms: set[int] = set()

        def poll_leader() -> None:
            if self._scheduler.now_ms >= stop_ms:
                return
            leader = self.cluster.leader()
            engine = None if leader is None else self.cluster.nodes[leader].engine
            if leader is not None and engine is not None and self.cluster.adapter.term(engine) not in seen_terms:
                seen_terms.add(self.cluster.adapter.term(engine))
                self._degrade_then_fail(leader, 3 + int(rand() * 25), 30 + int(rand() * 400))
            self._scheduler.after(2, poll_leader)

        poll_leader()

    def _inject_messages(self) -> None:
        """Drop, duplicate, delay and reorder messages, on all links or in one direction of one link."""
        rand = self._rng.random
        all_kinds = self.cluster.adapter.message_kinds
        all_links = rand() < 0.5
        sources, destinations = self._split_nodes()
        kinds = all_kinds[int(rand() * len(all_kinds))] if rand() < 0.4 else ()
        rule = FaultRule(
            kinds=kinds,
            src="*" if all_links else sources[0],
            dst="*" if all_links else destinations[0],
            loss=round(rand() * 0.3, 2) if rand() < 0.6 else 0.0,
            delay_ms=int(rand() * (400 if kinds else 60)) if rand() < 0.4 else 0,
            jitter_ms=int(rand() * 60) if rand() < 0.4 else 0,
            duplicate=round(rand() * 0.5, 2) if rand() < 0.5 else 0.0,
            duplicate_ms=int(rand() * 800),
            reorder=round(rand() * 0.5, 2) if rand() < 0.5 else 0.0,
            reorder_ms=int(rand() * 300),
        )
        self.cluster.add_rule(rule)
        self._schedule_heal(lambda: self.cluster.remove_rule(rule))

    def _inject_clock(self) -> None:
        node = self._choose_node()
        self.cluster.set_clock_rate(node, 0.5 + 1.5 * self._rng.random())
        self._schedule_heal(lambda: self.cluster.set_clock_rate(node, 1.0))

    # Disk faults

    def _inject_slow_disk(self) -> None:
        disk = self.cluster.disk(self._choose_node())
        disk.latency_factor = 10 + int(self._rng.random() * 90)

        def heal() -> None:
            disk.latency_factor = 1

        self._schedule_heal(heal)

    def _inject_snapshot_load(self) -> None:
        """Provoke a load. Others are over in milliseconds, and most of them come only after the last fault."""
        cluster = self.cluster
        node = self._choose_node()
        cluster.kill(node)

        def compact() -> None:
            for host in cluster.nodes.values():
                host.run_admin_request(lambda driver: driver.request_snapshot())
            self._scheduler.after(60, restart)

        def restart() -> None:
            cluster.disk(node).read_latency_ms = self._rng.randint(*SLOW_READ_MS)
            cluster.restart(node)
            await_load(min(self._scheduler.now_ms + LOAD_AWAITED_MS, self.until_ms))

        def await_load(end_ms: int) -> None:
            if self._scheduler.now_ms < end_ms:
                if not self._is_loading(node):
                    self._scheduler.after(20, partial(await_load, end_ms))
                    return
                self._inject_any()
            cluster.disk(node).read_latency_ms = READ_LATENCY_MS  # The reads that have begun remain slow.

        self._scheduler.after(self._rng.randrange(200, 600), compact)

    def _inject_full_disk(self) -> None:
        disk = self.cluster.disk(self._choose_node())
        # Use a separate generator, so that this choice does not affect the rest of the run.
        roll = self.cluster.make_rng(f"room {self.cluster.scheduler.now_ms}").random()
        if roll < 0.5:  # Nearly fill all disks, leaving space for reads, deletes and possibly snapshots.
            for node in self.cluster.ids:
                self.cluster.disk(node).free_bytes = DISK_RESERVE_BYTES - 1 if roll < 0.25 else ADMIN_RESERVE_BYTES
        elif roll < 0.7:
            for node in self.cluster.ids:
                self.cluster.disk(node).is_full = True
        else:
            disk.is_full = True

        def heal() -> None:
            for node in self.cluster.ids:
                self.cluster.disk(node).is_full = False
                self.cluster.disk(node).free_bytes = DEFAULT_FREE_BYTES

        self._schedule_heal(heal)

    def _inject_fsync_error(self) -> None:
        node = self._choose_node()
        self.cluster.disk(node).fails_next = True
        self._schedule_heal(lambda: self.cluster.restart(node))

    def _choose_damage_target(self) -> NodeId:
        """Choose a node that may lose durable state, keeping the damaged nodes a minority."""
        node = self._choose_node()
        members = self.cluster.members
        damaged = self._damaged = [
            other for other in self._damaged if other in self.cluster.banned or other == self._corrupted_node
        ]
        is_healthy_member = node in members and node not in damaged
        if is_healthy_member and sum(other in members for other in damaged) >= (len(members) - 1) // 2:
            return damaged[int(self._rng.random() * len(damaged))]
        return node

    def _mark_damaged(self, node: NodeId) -> None:
        if node not in self._damaged:
            self._damaged.append(node)

    def _inject_corruption(self) -> None:
        if not ENGINES[self.cluster.adapter.name].repairs_damage:
            self._lose_state(self._corrupt_and_readmit)
            return
        node = self._choose_damage_target() if self._corrupted_node is None else self._corrupted_node
        if node in self.cluster.banned:
            return
        self._mark_damaged(node)
        self._corrupted_node = node
        self.cluster.stops.allowed.add(node)  # If the record cannot be identified, the node must refuse to start.
        self.cluster.disk(node).corrupt(self._rng)
        self.cluster.tracer.on_change(node, "has a corrupt record on its disk")
        self.cluster.kill(node)
        self._schedule_heal(lambda: self.cluster.restart(node))

    def _corrupt_and_readmit(self, node: NodeId) -> None:
        """Flip a bit and restart the node. If it refuses to start, the operator follows its advice."""
        cluster = self.cluster
        disk = self.cluster.disk(node)
        if node in cluster.banned:
            return
        cluster.kill(node)
        disk.corrupt(self._rng)
        if cluster.nodes[node].start():  # Obsolete rows and chunks are never read.
            return
        cluster.ban(node, "a damaged disk")
        damaged = disk.image

        def readmit() -> None:
            if disk.image is damaged and self._scheduler.now_ms < self.until_ms:
                cluster.lose_disk(node)
                cluster.restart(node)
                self._inject_members()

        self._schedule_heal(readmit)

    def _lose_state(self, damage: Callable[[NodeId], None]) -> None:
        """Apply `damage` to a node's disk as soon as the cluster can survive the loss."""
        cluster = self.cluster
        node = self._choose_damage_target()
        if self._scheduler.now_ms >= self.until_ms:
            return
        if not self._can_lose(node):
            self._scheduler.after(20, lambda: self._lose_state(damage))
            return
        if node not in cluster.banned:
            self._mark_damaged(node)
        damage(node)

    def _can_lose(self, node: NodeId) -> bool:
        """Return whether the current membership and every requested one can survive the loss of this disk."""
        cluster = self.cluster
        if cluster.membership.is_changing():  # A removed member may have the only copy of the state. [rule 38]
            return False
        for requested in cluster.membership.requested:
            members = {member.node for member in requested}
            intact = members - cluster.banned - {self._corrupted_node, node}
            if node in members and len(intact) <= len(members) // 2:
                return False
        if node in cluster.banned:
            return True
        healthy = [other for other in cluster.members if other not in self._damaged]
        stored_metadata = [cluster.disk(other).read_metadata() for other in healthy]
        have_joined = all(
            metadata.is_member and metadata.epoch == cluster.membership.epoch for metadata in stored_metadata
        )
        are_up = all(cluster.nodes[other].engine is not None for other in healthy)
        return node != self._corrupted_node and have_joined and are_up

    def _inject_lost_disk(self) -> None:
        def lose(node: NodeId) -> None:
            self.cluster.lose_disk(node)
            self._copies.setdefault(node, []).append(self.cluster.disk(node).backup())
            self._schedule_heal(lambda: self.cluster.restart(node))

        self._lose_state(lose)

    def _inject_foreign_disk(self) -> None:
        def replace(node: NodeId) -> None:
            self.cluster.cut_power(node)
            self.cluster.ban(node, "a disk of another cluster")
            self.cluster.disk(node).replace_with_foreign()
            self._schedule_heal(lambda: self.cluster.restart(node))

        self._lose_state(replace)

    def _inject_old_disk(self) -> None:
        self._lose_state(self._roll_back_disk)

    def _roll_back_disk(self, node: NodeId) -> None:
        """Restore an old copy if a peer knows of a later boot. Otherwise take a copy and restart the node."""
        cluster = self.cluster
        disk = self.cluster.disk(node)
        copies = self._copies.setdefault(node, [])
        healthy = [cluster.disk(other) for other in cluster.ids if other not in cluster.banned]
        peers = [peer for other in healthy for peer in other.read_metadata().peers if peer.node == node]
        latest_boot = max((peer.boot_number for peer in peers), default=0)
        outdated = [copy for copy in copies if disk.decode_metadata(copy).boot_number < latest_boot]
        if outdated:
            cluster.cut_power(node)
            cluster.ban(node)
            disk.restore(outdated[int(self._rng.random() * len(outdated))])
        elif node not in cluster.banned and self._scheduler.now_ms < self.until_ms:
            copies.append(disk.backup())
            cluster.kill(node)
            # Choose again then: the quorum may depend on this node.
            self._scheduler.after(100 + self._choose_duration(), self._inject_old_disk)
        self._scheduler.after(20 + int(self._rng.random() * 80), lambda: cluster.restart(node))

    def _inject_members(self) -> bool:
        """Request a membership that readmits nodes with lost disks and may drop two nodes of a larger cluster.

        Returns:
            False if too few of the chosen members are running to request it.
        """
        cluster = self.cluster
        members = list(cluster.ids)
        if len(members) > 3 and self._rng.random() < 0.5:
            members = sorted(self._rng.sample(members, len(members) - 2))
        healthy = [node for node in members if node in cluster.get_live_nodes()]
        if len(healthy) <= len(members) // 2:
            return False
        cluster.operator.prepare_reconfiguration()
        self._scheduler.after(int(self._rng.random() * 500), partial(self._request_members, members))
        return True

    def _request_members(self, members: Sequence[NodeId], format_version: int = 0) -> None:
        if self._scheduler.now_ms < self.until_ms:
            self.cluster.operator.set_members(members, format_version, self._rng.choice((0, 500, inf)))

    def schedule_membership_change(self, delay_ms: int, *, may_lose_disk: bool = True) -> None:
        """Request a membership change in `delay_ms`, or as soon afterward as enough nodes are running."""

        def request() -> None:
            if self._scheduler.now_ms < self.until_ms and not self._inject_members():
                self._scheduler.after(50, request)

        # Lose a disk first, so that the change replaces a member. A three-node cluster cannot change in any other way.
        if may_lose_disk and (len(self.cluster.ids) == 3 or self._rng.random() < 0.5):
            self._scheduler.after(delay_ms, self._inject_lost_disk)
        self._scheduler.after(delay_ms, request)

    def _inject_versions(self) -> None:
        cluster = self.cluster
        outdated = [node for node in cluster.members if cluster.nodes[node].version < NEXT_FORMAT]
        if (
            not outdated
            and len(cluster.get_live_nodes()) == len(cluster.members)
            and cluster.model.application.format < NEXT_FORMAT
        ):
            self._request_members(cluster.members, NEXT_FORMAT)
        if self._rng.random() < 0.2:  # Downgrade, possibly while the upgrade is being finalized.
            cluster.nodes[self._choose_node()].change_version(LATEST_FORMAT)
        elif outdated:
            cluster.nodes[self._rng.choice(outdated)].change_version(NEXT_FORMAT)

    def _inject_backups(self) -> None:
        cluster = self.cluster
        host = self.cluster.nodes[self._choose_node()]
        if host.driver is None or host.is_paused or host.driver.state.is_discarded:
            return
        state = host.driver.access.unchecked_state
        expected_digest = make_initial_state(state).snapshot.digest
        restored_state = cluster.spec.make_empty_state(state.application.format)
        records = host.backup()
        file = bytearray()

        def read() -> None:
            try:
                data = b"".join(islice(records, 4))
            except SnapshotAbandonedError:  # The node has installed a snapshot, so the backup fails.
                return
            if data:
                file.extend(data)
                self._scheduler.after(10, read)
                return
            backup = BackupReader(BytesIO(file))
            restored_state.install(backup.header.slot, list(backup), backup.digest)
            if make_initial_state(restored_state).snapshot.digest != expected_digest:
                raise InvariantError(
                    "state-equality",
                    f"a backup of node {host.node} differs from the state at slot {backup.header.slot}",
                    slots=[backup.header.slot],
                )
            self.backups_verified += 1

        read()

    def _inject_swapped_disks(self) -> None:
        cluster = self.cluster
        first, second = cluster.ids[0], cluster.ids[-1]
        for node in (first, second):
            cluster.cut_power(node)
        cluster.disk(first).swap(cluster.disk(second))
        for node in (first, second):
            if cluster.nodes[node].start():
                raise InvariantError("unexpected-stop", f"node {node} starts with another node's disk")
            cluster.nodes[node].is_powered = False
        cluster.disk(first).swap(cluster.disk(second))
        for node in (first, second):
            self._schedule_heal(partial(cluster.restart, node))
