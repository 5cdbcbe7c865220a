"""The policy for inbound connections that have not authenticated yet, without I/O.

After a crash, thousands of clients reconnect at once, and each TLS handshake costs as much as a hundred commands. Until
it has authenticated, such a client looks exactly like an attacker. A node that starts every handshake, and closes some
when it is full, throws away its own work. The clients retry, and the overload never ends.

The policy is to decide before doing any work. A new connection *waits*, which costs only its socket. The node works on
handshakes whenever it has nothing else to do, and otherwise for a quarter of its time. It first continues the *active*
ones, which it has started and never evicts. Then it starts the newest connection of a randomly chosen address. A
handshake that takes too long is *stalled*, and competes with the waiting connections again. When there is no room, the
address with the most waiting or stalled connections loses its oldest. Each port has its own `Lane`, and a further one
for the cluster's members, so a storm of clients cannot take their places.

    accepted → waiting → active → authenticated
                  ↓       ↓  ↑
               evicted ← stalled

The order matters during overload. If the oldest connection were served first, every client would wait until just
before its timeout, and then abandon the handshake that the node had started (Maurer, "Fail at Scale", ACM Queue 2015).

The time that handshakes take is measured, because limits on their number or size would miss the next kind of expensive
input. The cost of this policy is that an anonymous flood can keep an idle node's processor busy, and that each message
may then wait for one step of a handshake.
"""

import random
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

_log = Logger()

BUSY_SHARE: Final = 0.25
"""The fraction of the reactor's CPU time that handshakes receive while the node has other work."""

SLICE_S: Final = 0.02
"""The most CPU time that handshakes can save up, and thus use in one reactor turn."""

DEBT_MAX_S: Final = 0.02
"""The most CPU time that handshakes can owe. Otherwise, a flood at an idle node would delay later clients."""

VISIT_S: Final = 0.001
"""CPU time after which no further step of a connection starts before the others have been visited."""

VISITS_PER_DRAW: Final = 8
"""Visits of active handshakes after which a lane considers another connection, even if they have more input."""

HANDSHAKE_CPU_S: Final = 0.02
"""CPU time after which a handshake is stalled. An ordinary one needs about 2 ms, or 5 ms with a password."""

REPLY_TIMEOUT_S: Final = 3.0
"""Time that a client has to react to the node's latest output. It exceeds the longest supported round trip."""

HANDSHAKE_DURATION_S: Final = 10.0
"""Time after which a handshake is stalled, however promptly its client reacts."""

RESERVED_SHARE: Final = 0.25
"""The part of a lane that is open only to addresses without an active handshake.

Without it, one address could take every place with handshakes that it never continues, and renew them as they stall.
"""

FULL_LANE_RETRY_S: Final = 0.05
"""Interval at which a lane without room checks whether a handshake has stalled."""

WAITING_WARNING_COUNT: Final = 200
"""Number of waiting connections at which the node logs a warning, at most once per `WARNING_INTERVAL_S`."""

WARNING_INTERVAL_S: Final = 60.0

Step = Callable[[], bool | None]
"""A function that does a bounded amount of work, and returns True if it must be called again."""


@dataclass(slots=True, eq=False)
class Handshake:
    """The scheduler's record of a connection, until it has authenticated or closed."""

    address: str
    """The source address, as grouped by `group_source`."""
    lane: Lane
    evict: Callable[[], None]
    """Closes the connection, after the scheduler has forgotten it."""
    steps: deque[Step] = field(default_factory=deque)
    """The work that is ready to run."""
    used_s: float = 0.0
    started_at: float | None = None
    replied_at: float | None = None
    """The time of the node's latest output on this connection."""
    has_ended: bool = False

    @property
    def source(self) -> Source:
        return self.lane, self.address

    @property
    def is_expensive(self) -> bool:
        return self.used_s >= HANDSHAKE_CPU_S

    def is_stalled(self, now: float) -> bool:
        """Return whether a started handshake has stopped making progress."""
        assert self.started_at is not None
        if self.is_expensive:
            return True
        if self.steps:  # The client is waiting for the node.
            return False
        if self.replied_at is None:  # The node has not answered anything, so no TLS work would be lost.
            return True
        return now >= min(self.replied_at + REPLY_TIMEOUT_S, self.started_at + HANDSHAKE_DURATION_S)


type Source = tuple[Lane, str]
"""The unit of fairness: an address in one lane. A member thus never pays for the clients on its host."""


class _BySource:
    """A set of handshakes, grouped by source. Each group is ordered from the oldest addition to the newest."""

    def __init__(self) -> None:
        self.groups: dict[Source, OrderedDict[Handshake, None]] = {}
        # During a flood, every new connection needs a victim. Searching thousands of groups would double its cost.
        self._sources_by_size: dict[int, OrderedDict[Source, None]] = {}
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, handshake: Handshake, *, as_oldest: bool = False) -> None:
        """Add a handshake, unless it is in the set already."""
        group = self.groups.setdefault(handshake.source, OrderedDict())
        if handshake not in group:
            group[handshake] = None
            group.move_to_end(handshake, last=not as_oldest)
            self._on_resized(handshake.source, len(group) - 1, len(group))

    def discard(self, handshake: Handshake) -> None:
        group = self.groups.get(handshake.source)
        if group is not None and handshake in group:
            del group[handshake]
            self._on_resized(handshake.source, len(group) + 1, len(group))

    def pop_round_robin(self) -> Handshake:
        """Remove and return the oldest handshake of the source whose turn it is."""
        source = next(iter(self.groups))
        group = self.groups.pop(source)
        self.groups[source] = group  # Now it is the last.
        handshake = next(iter(group))
        self.discard(handshake)
        return handshake

    def select_victim(self) -> Handshake:
        """Return the oldest handshake of the source that has the most."""
        largest_sources = self._sources_by_size[max(self._sources_by_size)]
        return next(iter(self.groups[next(iter(largest_sources))]))

    def _on_resized(self, source: Source, old_size: int, new_size: int) -> None:
        self._count += new_size - old_size
        if old_size:
            del self._sources_by_size[old_size][source]
            if not self._sources_by_size[old_size]:
                del self._sources_by_size[old_size]
        if new_size:
            self._sources_by_size.setdefault(new_size, OrderedDict())[source] = None
        else:
            del self.groups[source]


class Lane:
    """The started handshakes of one kind of caller at one port, and the order in which their work runs.

    Args:
        capacity: The maximum number of active and stalled handshakes, each of which holds the state of TLS.
        rng: The source of the draws among addresses.
    """

    def __init__(self, capacity: int, rng: random.Random) -> None:
        self.capacity = capacity
        self.active: dict[Handshake, None] = {}
        self.stalled = _BySource()
        self._continuations = _BySource()  # The active handshakes that have work.
        self._candidates = _BySource()  # The waiting and stalled ones that have work.
        self._visits_since_draw = 0
        self._rng = rng

    @property
    def has_work(self) -> bool:
        return bool(self._continuations or self._candidates)

    def enqueue(self, handshake: Handshake) -> None:
        """Queue a handshake that has steps to run."""
        if handshake in self.active and handshake.is_expensive:
            self._mark_stalled(handshake)
        if handshake in self.active:
            self._continuations.add(handshake)
        else:
            # An expensive connection is queued again after every visit. As the newest, it would be drawn every time,
            # and no other client at its address could start.
            self._candidates.add(handshake, as_oldest=handshake.is_expensive)

    def remove(self, handshake: Handshake) -> None:
        """Forget a handshake, whatever its state."""
        self.active.pop(handshake, None)
        self.stalled.discard(handshake)
        self._continuations.discard(handshake)
        self._candidates.discard(handshake)

    def take_next(self, now: float) -> Handshake | None:
        """Dequeue the handshake to visit next, which is then active, or return None if none may run."""
        # If continuations always came first, a few hundred handshakes that each use their full CPU time would keep
        # all other clients from starting for many seconds.
        if not self._continuations or self._visits_since_draw >= VISITS_PER_DRAW:
            self._visits_since_draw = 0
            if (handshake := self._draw(now)) is not None:
                self.remove(handshake)
                self.active[handshake] = None
                return handshake
        if not self._continuations:
            return None
        self._visits_since_draw += 1
        return self._continuations.pop_round_robin()

    def _draw(self, now: float) -> Handshake | None:
        """Return the newest candidate of a random address for which the lane has room."""
        if not self._candidates:
            return None
        for handshake in [handshake for handshake in self.active if handshake.is_stalled(now)]:
            self._mark_stalled(handshake)
        free_count = self.capacity - len(self.active)
        if not free_count:
            return None
        sources = list(self._candidates.groups)
        if free_count <= RESERVED_SHARE * self.capacity:
            active_sources = {handshake.source for handshake in self.active}
            sources = [source for source in sources if source not in active_sources]
        if not sources:
            return None
        return next(reversed(self._candidates.groups[self._rng.choice(sources)]))

    def _mark_stalled(self, handshake: Handshake) -> None:
        self.remove(handshake)
        self.stalled.add(handshake)


class HandshakeScheduler:
    """Scheduler of the work that all ports of a node do before authentication.

    Args:
        clock: The reactor's clock.
        has_other_work: Returns whether the current reactor turn has anything else to do.
        get_waiting_capacity: Returns the number of connections that may wait at present.
        timer: Returns the CPU time of the reactor's thread in seconds, which does not depend on the host's load.
        rng: The source of the draws among addresses.
    """

    def __init__(
        self,
        clock: IReactorTime,
        has_other_work: Callable[[], bool],
        get_waiting_capacity: Callable[[], int],
        timer: Callable[[], float] = time.thread_time,
        rng: random.Random | None = None,
    ) -> None:
        self.clock = clock
        self._has_other_work = has_other_work
        self._get_waiting_capacity = get_waiting_capacity
        self._timer = timer
        self._rng = rng or random.Random()
        self._lanes: deque[Lane] = deque()
        self._waiting = _BySource()
        self._next_warning_at = clock.seconds()
        self._credit_s = SLICE_S
        self._credited_until_s: float | None = None  # A reading of `timer`, which must come from the reactor's thread.
        self._next_run: IDelayedCall | None = None

    def add_lane(self, capacity: int) -> Lane:
        """Create a lane with room for `capacity` started handshakes."""
        lane = Lane(capacity, self._rng)
        self._lanes.append(lane)
        return lane

    # Called by the connections

    def admit(self, handshake: Handshake) -> None:
        """Let a new connection wait. This may evict others."""
        self._waiting.add(handshake)
        while len(self._waiting) > self._get_waiting_capacity():
            self._evict(self._waiting.select_victim())
        if len(self._waiting) >= WAITING_WARNING_COUNT and self.clock.seconds() >= self._next_warning_at:
            self._next_warning_at = self.clock.seconds() + WARNING_INTERVAL_S
            _log.warn(
                "{count} new connections are waiting for their handshake; {address} has the most",
                count=len(self._waiting),
                address=self._waiting.select_victim().address,
            )

    def change_lane(self, handshake: Handshake, lane: Lane) -> None:
        """Move a waiting connection to another lane."""
        assert handshake.started_at is None
        handshake.lane.remove(handshake)
        self._waiting.discard(handshake)
        handshake.lane = lane
        self._waiting.add(handshake)
        if handshake.steps:
            lane.enqueue(handshake)

    def run_later(self, handshake: Handshake, step: Step) -> None:
        """Queue a step to run after the caller has returned. A step that is already queued is not queued again."""
        if handshake.has_ended:
            self.clock.callLater(0, step)
        elif step not in handshake.steps:
            handshake.steps.append(step)
            handshake.lane.enqueue(handshake)
            self._schedule(0)

    def end(self, handshake: Handshake) -> None:
        """Forget a connection that has authenticated or closed. Each of its queued steps is called once, later."""
        handshake.has_ended = True
        handshake.lane.remove(handshake)
        self._waiting.discard(handshake)
        while handshake.steps:
            self.clock.callLater(0, handshake.steps.popleft())

    def _evict(self, handshake: Handshake) -> None:
        self.end(handshake)
        handshake.evict()

    # Running steps

    def _schedule(self, delay_s: float) -> None:
        if self._next_run is None:
            self._next_run = self.clock.callLater(delay_s, self._run)
        elif self._next_run.getTime() > self.clock.seconds() + delay_s:
            self._next_run.reset(delay_s)

    def _run(self) -> None:
        """Visit connections while there is credit, and at least one if the node has nothing else to do."""
        self._next_run = None
        self._add_credit()
        is_idle = not self._has_other_work()
        delay_s = 0.0
        try:
            while is_idle or self._credit_s > 0:
                is_idle = False  # Input may have arrived during the visit, so the reactor must look again.
                if (handshake := self._take_next()) is None:
                    delay_s = FULL_LANE_RETRY_S
                    break
                self._visit(handshake)
        finally:
            if any(lane.has_work for lane in self._lanes):
                self._schedule(delay_s)

    def _add_credit(self) -> None:
        now_s = self._timer()
        if self._credited_until_s is not None:
            self._credit_s = min(self._credit_s + BUSY_SHARE * (now_s - self._credited_until_s), SLICE_S)
        self._credited_until_s = now_s

    def _take_next(self) -> Handshake | None:
        """Return a handshake from the next lane that has one to visit, after making room for it."""
        now = self.clock.seconds()
        for _ in range(len(self._lanes)):
            self._lanes.rotate(-1)
            lane = self._lanes[0]
            if (handshake := lane.take_next(now)) is None:
                continue
            if handshake.started_at is None:
                handshake.started_at = now
                self._waiting.discard(handshake)
            if len(lane.active) + len(lane.stalled) > lane.capacity:
                self._evict(lane.stalled.select_victim())
            return handshake
        return None

    def _visit(self, handshake: Handshake) -> None:
        started_s = self._timer()
        try:
            while handshake.steps and self._timer() - started_s < VISIT_S:
                step = handshake.steps.popleft()
                if step():
                    self.run_later(handshake, step)
        finally:
            cost_s = self._timer() - started_s
            handshake.used_s += cost_s
            self._credit_s = max(self._credit_s - cost_s, -DEBT_MAX_S)
            if handshake.steps:
                handshake.lane.enqueue(handshake)
