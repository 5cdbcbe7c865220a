"""What the replicas of all engines do alike.

`Member` knows the time, the disk, the connections and who is alive, and tells the others that it is there. `LogMember`
adds what the engines share whose commands all stand in one log: catching up, and forgetting what a snapshot covers.
Both are base classes: an engine *is* a member, and calls these steps in the order that its protocol needs.
"""

from collections.abc import Collection, Sequence
from typing import Any

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.catch_up import CatchUp, CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.engine import Batch, DiskState, LinkState, Output, Returned
from paxos_twisted.consensus.events import Restored, Suspected
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted.consensus.readiness import Readiness
from paxos_twisted.consensus.records import Reached, Truncated
from paxos_twisted.consensus.runs import RunMap
from paxos_twisted.consensus.settings import Settings

STALL_MS = 100
"""Time between two ticks counts for at most this much: a node that was frozen (or its machine) was away itself, and
must not count that time against others."""

MARK_MS = 200
"""A node that has been idle for this long notes durably how far it is, so that a restart has less to ask for."""


class Member:
    """One node among others.

    Args:
        node: this node.
        members: all nodes, this one included.
        settings: the cluster's settings.
        outbox: takes what the engine wants done.
    """

    def __init__(self, node: NodeId, members: Sequence[NodeId], settings: Settings, outbox: Outbox) -> None:
        self.node = node
        self.members = tuple(sorted(members))
        place = self.members.index(node)
        self.others = self.members[place + 1 :] + self.members[:place]
        self.quorum_size = len(self.members) // 2 + 1
        self.settings = settings
        self.limits = settings.limits
        self.outbox = outbox
        self.failure_detector = FailureDetector(node, self.members, settings.delay_ms, settings.delta_ms)
        self.readiness = Readiness()
        self.told_bytes = 0
        self.now_ms = 0
        """Engine time: the tick's clock without the time during which this node was frozen."""
        self.disk = DiskState.GOOD
        self.links_up: set[NodeId] = set()
        self.peer_lag_ms: dict[NodeId, int] = {}
        """Age of each peer's oldest unfinished write, as it said last."""
        self._clock_ms: int | None = None
        self._heartbeat_ms = 0

    # What engines add

    @property
    def takes_commands(self) -> bool:
        """As in the contract."""
        raise NotImplementedError

    @property
    def lack(self) -> str:
        """As in the contract."""
        return self.readiness.lack

    def heartbeat(self) -> Any:
        """What this node says to the others again and again."""
        raise NotImplementedError

    # Time

    @property
    def has_started(self) -> bool:
        """The time is known."""
        return self._clock_ms is not None

    def pass_time(self, now_ms: int) -> None:
        """Time goes on: suspect who is silent."""
        if self._clock_ms is None:
            self._clock_ms = now_ms
            self.failure_detector.start(0)
        self.now_ms += min(max(now_ms - self._clock_ms, 0), STALL_MS)
        self._clock_ms = now_ms
        for suspicion in self.failure_detector.check(self.now_ms):
            self.on_suspected(suspicion)

    def is_beat(self) -> bool:
        """Whether it is time for a heartbeat. True once for each."""
        if self.now_ms < self._heartbeat_ms:
            return False
        self._heartbeat_ms = self.now_ms + self.settings.heartbeat_ms
        return True

    def beat_soon(self) -> None:
        """There is news: the next tick brings a heartbeat."""
        self._heartbeat_ms = 0

    # The others

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Greet who is connected now; suspect at once whose process has ended."""
        if state is LinkState.UP:
            self.links_up.add(node)
            self.outbox.send((node,), self.heartbeat())
            return
        self.links_up.discard(node)
        if state is LinkState.REFUSED:
            suspicion = self.failure_detector.on_refused(node)
            if suspicion is not None:
                self.on_suspected(suspicion)

    def on_suspected(self, suspicion: Suspected) -> None:
        """A node is not heard any more."""
        self.outbox.out.events.append(suspicion)

    def on_sign_of_life(self, node: NodeId) -> None:
        """`node` has answered."""
        restored = self.failure_detector.on_reply(node, self.now_ms)
        if restored is not None:
            self.on_restored(restored)

    def on_restored(self, restored: Restored) -> None:
        """A suspected node is heard again."""
        self.outbox.out.events.append(restored)

    def hears_majority(self) -> bool:
        """Whether a majority, this node included, has answered within the detector's delay."""
        delay = self.failure_detector.delay_ms
        heard = sum(self.failure_detector.silence_ms(node, self.now_ms) <= delay for node in self.members)
        return heard >= self.quorum_size

    # Commands

    def refuse(self, batch: Batch) -> None:
        """Hand back commands that this node cannot take now."""
        reason = "disk-full" if self.disk is DiskState.FULL else "overloaded" if self.takes_commands else "not-leader"
        self.outbox.out.returned.append(Returned(batch, False, reason))

    # The disk

    @property
    def disk_lag_ms(self) -> int:
        """Age of the oldest unfinished write, in engine time."""
        return self.outbox.lag_ms(self.now_ms)

    def on_persisted(self, write_no: int) -> None:
        """Writes up to `write_no` are durable: the node's own votes among them count now."""
        self.outbox.on_persisted(write_no)
        self.outbox.hear_self()

    def with_quick_disk(self, nodes: Collection[NodeId]) -> int:
        """How many of `nodes` are there, and have a disk that is much faster than one that is called slow."""
        limit, connected = self.settings.disk_slow_ms, self.failure_detector.connected()
        return sum(node in connected and self.peer_lag_ms.get(node, limit) <= limit // 4 for node in nodes)

    def take_output(self, *, at_once: bool = False) -> Output:
        """Drain."""
        del at_once
        self.outbox.hear_self()
        return self.outbox.take(self.now_ms)

    # For people

    def status(self) -> dict[str, Any]:
        """What all engines say, for /status."""
        return {
            "caught_up": not self.lack,
            "detector": {"policy": self.settings.policy, "delay_ms": self.failure_detector.delay_ms},
            "peers": {str(node): self.status_of(node) for node in sorted(self.others)},
        }

    def status_of(self, node: NodeId) -> dict[str, Any]:
        """What this node knows of another."""
        return {
            "up": node in self.links_up,
            "suspected": node in self.failure_detector.suspected,
            "disk_lag_ms": self.peer_lag_ms.get(node, 0),
        }


class LogMember(Member):
    """A member of a cluster whose commands all stand in one log."""

    runs: RunMap[Any]
    """The log; what stands there has a `slot`, a `count` and a `body`."""

    def __init__(self, node: NodeId, members: Sequence[NodeId], settings: Settings, outbox: Outbox) -> None:
        super().__init__(node, members, settings, outbox)
        self.catch_up = CatchUp(settings.catch_up_ms)
        self.marked = NO_SLOT
        """A restart knows that it had everything up to here."""

    # What engines add

    @property
    def adu(self) -> Slot:
        """As in the contract."""
        raise NotImplementedError

    @property
    def log_first(self) -> Slot:
        """The first slot that this node can still tell."""
        raise NotImplementedError

    def sources(self) -> Collection[NodeId]:
        """Who may be asked what is decided."""
        return self.failure_detector.connected() - {self.node}

    # Catching up

    def look_where_others_are(self, connected: Collection[NodeId], needed: int) -> None:
        """See whether this node has what the connected ones have, if `needed` of them have said it."""
        known = self.catch_up.known
        told = [(known[node],) for node in self.others if node in known and node in connected]
        self.readiness.look((self.adu,), told, needed, self.now_ms)

    def ask_if_behind(self) -> None:
        """Ask somebody for what this node lacks, if nothing has come for a while."""
        self._ask(self.catch_up.whom_to_ask(self.adu, self.now_ms, self.sources()))

    def ask_for_more(self) -> None:
        """An answer has come: ask for the next part."""
        self._ask(self.catch_up.ask_again(self.adu, self.now_ms, self.sources()))

    def _ask(self, node: NodeId | None) -> None:
        if node is not None and self.disk is DiskState.GOOD:
            self.outbox.send((node,), CatchUpRequest(self.node, self.adu + 1))

    def on_catch_up_request(self, request: CatchUpRequest) -> None:
        """Tell what is decided; who needs what is truncated here gets the snapshot."""
        slot = request.slot
        if slot < self.log_first:
            self.outbox.out.snapshot_wanted_by.append(request.sender)
            return
        bodies: list[bytes] = []
        size = count = 0
        while slot + count <= self.adu and size < self.limits.catch_up_bytes:
            run = self.runs.at(slot + count)
            assert run is not None
            if run.slot < slot:
                run = run.cut(slot)[1]
            bodies.append(run.body)
            size += len(run.body)
            count += run.count
        if size >= self.limits.catch_up_bytes:
            self.told_bytes += size
        self.outbox.send((request.sender,), CatchUpReply(self.node, slot, count, b"".join(bodies), self.adu))

    # What the disk must keep

    def mark_if_idle(self) -> None:
        """Note durably how far this node is, when nothing else has said it for a while."""
        is_idle = self.now_ms - self.outbox.wrote_ms >= MARK_MS
        if self.adu > self.marked and is_idle and self.disk is DiskState.GOOD:
            self.marked = self.adu
            self.outbox.persist(Reached(self.adu))

    def truncate_below(self, first: Slot) -> None:
        """Let the log on the disk go below slot `first`. What must survive that was written again before."""
        self.marked = self.adu
        self.outbox.persist(Reached(self.adu))
        self.outbox.persist(Truncated(first - 1))

    def status_of(self, node: NodeId) -> dict[str, Any]:
        """And how far it is."""
        return super().status_of(node) | {"adu": self.catch_up.known.get(node, NO_SLOT)}

    def first_to_keep(self, slot: Slot) -> Slot:
        """From where on the log stays, when a snapshot covers every slot up to `slot`: for those who lag a little."""
        first, size = slot + 1, 0
        while (
            first > self.log_first and slot - first < self.limits.slots_kept and size < self.limits.log_kept_bytes // 8
        ):
            run = self.runs.at(first - 1)
            assert run is not None
            first = run.slot
            size += len(run.body)
        return max(first, self.log_first)
