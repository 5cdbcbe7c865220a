"""The wall-clock time on which a majority of the members agree [rule 85].

A timestamp in the log cannot be taken back. If it is a day ahead, it fires every timer of that day, and `now_ms`, which
never decreases, stays ahead even after the clock is corrected. No single clock may therefore decide the time.

The members report their clocks to each other every second. Whenever the current readings of a majority lie within
`CLOCK_SKEW_TOLERANCE_MS` of each other, their median becomes the agreed time. Otherwise, the last agreed time advances
with the monotonic clock. A process keeps that time across epochs. A node that does not see the majority itself, as
after a restart or in a partial partition, learns it from its peers' reports. If no peer knows one either, the node
waits for the readings of a quorum, gives the other members `SYNC_TIMEOUT_MS` to report, and then uses the earliest.

All times are stored as offsets from the local monotonic clock, so that they advance by themselves. That clock must
count a suspend of the host. Otherwise, a laptop that has slept for two hours would take them for a step of its wall
clock, and set timers by a time that is two hours old. After a suspend, a node learns the agreed time anew, as it does
after a restart.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from statistics import median_low
from typing import Final

from paxos_twisted.common.limits import CLOCK_SKEW_TOLERANCE_MS
from paxos_twisted.common.types import NodeId

STEP_TOLERANCE_MS: Final = 1000
"""Largest change between two readings of a clock that is accepted immediately as a routine correction."""

SETTLE_TIME_MS: Final = 60_000
"""Time for which the local clock must be steady after a larger step to count again, unless peers confirm it."""

READING_TTL_MS: Final = 3000
"""Time for which a peer's reading counts toward a majority. It spans several reports."""

LATE_REPORTS_MS: Final = 5000
"""Time for which a peer's reports must keep looking late before they are taken for a clock that was set back."""

SYNC_TIMEOUT_MS: Final = 5000
"""Time for which a node that knows no agreed time waits for the other members, once a quorum has reported."""


@dataclass(slots=True)
class _PeerReading:
    """The state of a peer's clock, as seen on the current connection."""

    offset_ms: int
    """The offset in the last report that did not look late."""
    expires_ms: int
    """The monotonic time at which the last report becomes too old."""
    late_since_ms: int | None = None
    """The monotonic time since which all reports have looked late, or None if the last one did not."""


class ClusterClock:
    """One process's estimate of the cluster's wall-clock time. Calling it returns that time.

    Args:
        wall_ms: Returns the local wall-clock time in Unix milliseconds.
        monotonic_ms: Returns monotonic time in milliseconds, including suspends.
        suspended_ms: Returns the part of that time for which the host was suspended.
    """

    def __init__(
        self, wall_ms: Callable[[], int], monotonic_ms: Callable[[], int], suspended_ms: Callable[[], int] = lambda: 0
    ) -> None:
        self._wall_ms = wall_ms
        self._monotonic_ms = monotonic_ms
        self._suspended_ms = suspended_ms
        self._noticed_suspended_ms = suspended_ms()
        self._has_forgotten = False  # Whether a suspend has ever made this process forget an agreed time.
        self._agreed_offset_ms: int | None = None
        self._agreed_at_ms = 0  # The monotonic time at which a majority last confirmed that offset.
        self._local_offset_ms = wall_ms() - monotonic_ms()  # It excludes a step that has not been accepted.
        self._step_offset_ms: int | None = None  # The offset after such a step.
        self._step_time_ms = 0
        self._member_count = 1
        self._quorum_size = 1
        self._readings: dict[NodeId, _PeerReading] = {}
        self._known_offsets_ms: dict[NodeId, int] = {}  # Each peer's last accepted offset in this epoch, however old.
        self._sync_deadline_ms: int | None = None
        self._query_deadline_ms: int | None = None

    # Inputs

    def start_epoch(self, member_count: int, quorum_size: int) -> None:
        """Keep the agreed time, but forget the readings, because a removed node must not count toward a majority.

        Args:
            member_count: The number of members, including this node.
            quorum_size: The number of members that the engine needs to decide a command.
        """
        self._member_count = member_count
        self._quorum_size = quorum_size
        self._readings.clear()
        self._known_offsets_ms.clear()
        self._sync_deadline_ms = None

    def on_tick(self) -> None:
        """Read the local wall clock. Call this only while the node is a participating member."""
        self._notice_suspend()
        self._update(self._monotonic_ms())

    def on_peer_time(self, node: NodeId, wall_time_ms: int, agreed_time_ms: int = 0, agreed_age_ms: int = 0) -> None:
        """Record a report that was just received from a peer.

        Args:
            node: The peer.
            wall_time_ms: The peer's `local_time_ms`.
            agreed_time_ms: The peer's agreed time, or 0 if it has none.
            agreed_age_ms: The peer's `agreed_age_ms`.
        """
        self._notice_suspend()
        now_ms = self._monotonic_ms()
        if wall_time_ms:
            self._record_reading(node, wall_time_ms - now_ms, now_ms)
        else:
            self.forget_reading(node)
        if agreed_time_ms and self._should_adopt(node, agreed_age_ms):
            self._agreed_offset_ms = agreed_time_ms - now_ms
            self._agreed_at_ms = now_ms - agreed_age_ms
        if self._query_deadline_ms is None:
            self._query_deadline_ms = now_ms + SYNC_TIMEOUT_MS
        self._update(now_ms)

    def forget_reading(self, node: NodeId) -> None:
        """Stop counting a peer's last reading toward a majority, because its connection or its clock has changed."""
        self._readings.pop(node, None)

    # Queries

    def __call__(self) -> int:
        """Return the cluster time in Unix milliseconds. Until `is_ready`, one wrong clock can determine it."""
        offset_ms = self._agreed_offset_ms
        if offset_ms is None:
            # A time that is too early delays timers until a majority agrees. One that is too late would fire them, and
            # stay in the log. Old readings count here: otherwise, a node whose clock is ahead would return to that
            # clock whenever it lost its connections.
            offset_ms = min([self._local_offset_ms, *self._known_offsets_ms.values()])
        return self._monotonic_ms() + offset_ms

    @property
    def is_ready(self) -> bool:
        """Whether the node has an agreed time, or has finished waiting for one."""
        self._notice_suspend()
        if self._agreed_offset_ms is not None or len(self._known_offsets_ms) + 1 == self._member_count:
            return True
        return self._sync_deadline_ms is not None and self._monotonic_ms() >= self._sync_deadline_ms

    @property
    def is_ready_for_queries(self) -> bool:
        """Whether the node `is_ready`, or has waited long enough since its first report from a peer.

        A follower can serve queries although it hears only the leader, and so never the readings of a quorum. Unlike a
        timestamp, the answer to a query leaves nothing behind, so the earliest reading will do.
        """
        if self.is_ready:
            return True
        return self._query_deadline_ms is not None and self._monotonic_ms() >= self._query_deadline_ms

    @property
    def agreed_age_ms(self) -> int:
        """The time since a majority last confirmed the agreed time, or 0 if the node knows of none."""
        return 0 if self._agreed_offset_ms is None else self._monotonic_ms() - self._agreed_at_ms

    def get_agreed_time_ms(self) -> int | None:
        """Return the last agreed time plus the monotonic time since then, or None if the node knows of none."""
        self._notice_suspend()
        return None if self._agreed_offset_ms is None else self._monotonic_ms() + self._agreed_offset_ms

    @property
    def local_time_ms(self) -> int:
        """The local reading to report to peers, or 0 while the wall clock does not count because it has jumped."""
        return self._monotonic_ms() + self._local_offset_ms if self._local_reading_counts else 0

    # Internals

    def _notice_suspend(self) -> None:
        """Forget the agreed time if the host has slept.

        The kernel measures a suspend with the hardware clock. If that is set while the host hibernates, as another
        operating system does, the monotonic clock jumps by hours. One host would then decide the time, and pass it on
        to peers that restart. A node that is a quorum by itself may have nobody to ask, and keeps its time.
        """
        suspended_ms = self._suspended_ms()
        if suspended_ms - self._noticed_suspended_ms <= READING_TTL_MS:
            return
        self._noticed_suspended_ms = suspended_ms
        if self._quorum_size > 1:
            self._has_forgotten |= self._agreed_offset_ms is not None
            self._agreed_offset_ms = None
            self._known_offsets_ms.clear()  # `_readings` stays, to reveal reports from before the suspend.
            self._sync_deadline_ms = None
            self._query_deadline_ms = None

    @property
    def _local_reading_counts(self) -> bool:
        """Whether the local reading is reported, and counts toward a majority.

        After a step, it does only while the node has no agreed time. The reading excludes the step, and if all clocks
        jump just as their hosts wake up, there is no other time to serve by.
        """
        return self._step_offset_ms is None or self._agreed_offset_ms is None

    def _should_adopt(self, node: NodeId, agreed_age_ms: int) -> bool:
        """Return whether the agreement that a peer has just reported should replace this node's."""
        # A report that has waited in a socket looks recent, but its time is old. Only the reading in it can show that.
        reading = self._readings.get(node)
        if reading is not None and reading.late_since_ms is not None:
            return False
        # Suppose that one of three members is down, the second has a clock that is a day behind, and the third
        # restarts. It will not see a majority agree, and the earliest reading would set the time back by a day.
        if self._agreed_offset_ms is None:
            return True
        if reading is None:
            return False
        # Only a current agreement replaces an old one. Of two old ones, the more recent may just come from a virtual
        # machine whose monotonic clock was frozen in the meantime.
        return agreed_age_ms < READING_TTL_MS < self.agreed_age_ms

    def _record_reading(self, node: NodeId, offset_ms: int, now_ms: int) -> None:
        """Store a peer's reading, unless the report seems to have been delayed."""
        reading = self._readings.get(node)
        # A process that resumes after a pause of an hour finds old reports from all peers in its sockets. They agree
        # with each other, and would set the time back by an hour. Such a backlog ends quickly, whereas a clock that was
        # really set back keeps reporting earlier times.
        if reading is not None and offset_ms < reading.offset_ms - STEP_TOLERANCE_MS:
            if reading.late_since_ms is None or now_ms >= reading.expires_ms:  # A second pause is a new backlog.
                reading.late_since_ms = now_ms
            reading.expires_ms = now_ms + READING_TTL_MS
            if now_ms - reading.late_since_ms < LATE_REPORTS_MS:
                return
        self._readings[node] = _PeerReading(offset_ms, now_ms + READING_TTL_MS)
        self._known_offsets_ms[node] = offset_ms

    def _update(self, now_ms: int) -> None:
        """Read the wall clock, and adopt the time of a majority if the current readings contain one."""
        # If readings did not expire, that of a host that vanished with a wrong clock could form a majority months
        # later, with the next host that makes the same mistake.
        offsets_ms = [
            reading.offset_ms
            for reading in self._readings.values()
            if now_ms < reading.expires_ms and reading.late_since_ms is None
        ]
        self._read_wall_clock(now_ms, offsets_ms)
        if self._local_reading_counts:
            offsets_ms.append(self._local_offset_ms)
        if agreeing_ms := self._select_agreeing(offsets_ms):
            self._agreed_offset_ms = median_low(agreeing_ms)
            self._agreed_at_ms = now_ms
        # The wait begins only with a quorum, which includes a correct clock if a majority has one. If it began with the
        # process, the first node to return from a power failure would wait it out alone. It could then win an election
        # and fire timers by its own clock before the first report arrived.
        if self._sync_deadline_ms is None and len(self._known_offsets_ms) + 1 >= self._quorum_size:
            self._sync_deadline_ms = now_ms + SYNC_TIMEOUT_MS

    def _read_wall_clock(self, now_ms: int, peer_offsets_ms: list[int]) -> None:
        """Update the local reading, unless the wall clock has recently jumped.

        A faulty time server can step all clocks at once. They would still agree, so a step of a few seconds' duration
        would move the time for good. A clock that has jumped therefore does not count until it has been steady for
        `SETTLE_TIME_MS`. It need not wait if it has joined a majority of clocks that did not jump, as a corrected clock
        does, or if there is no agreed time to protect.
        """
        offset_ms = self._wall_ms() - now_ms
        has_time_to_protect = self._agreed_offset_ms is not None or self._has_forgotten
        if has_time_to_protect and abs(offset_ms - self._local_offset_ms) > STEP_TOLERANCE_MS:
            if self._step_offset_ms is None or abs(offset_ms - self._step_offset_ms) > STEP_TOLERANCE_MS:
                self._step_offset_ms = offset_ms
                self._step_time_ms = now_ms
            is_confirmed = bool(peer_offsets_ms) and offset_ms in self._select_agreeing([offset_ms, *peer_offsets_ms])
            if not is_confirmed and now_ms - self._step_time_ms < SETTLE_TIME_MS:
                return
        self._local_offset_ms = offset_ms
        self._step_offset_ms = None

    def _select_agreeing(self, offsets_ms: Iterable[int]) -> list[int]:
        """Return the offsets that belong to a majority of the members whose clocks agree, or [] if there is none.

        The majority is that of all members, not of those that have reported. Otherwise, two wrong clocks out of five
        would outvote a node that had heard only from them.
        """
        ordered = sorted(offsets_ms)
        others = self._member_count // 2  # The size of a majority, less one.
        starts = [
            start
            for start in range(len(ordered) - others)
            if ordered[start + others] - ordered[start] <= CLOCK_SKEW_TOLERANCE_MS
        ]
        # Any two majorities overlap, so together they cover one range.
        return ordered[starts[0] : starts[-1] + others + 1] if starts else []
