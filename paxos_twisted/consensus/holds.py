"""Waits that follow the speed of the disks.

An election takes several writes in a row, so a node that leaves it to another one must wait longer if the disks are
slow. That time cannot be fixed when the wait begins. During a stall, the allowance is a multiple of the stall so far,
and a node would stand aside for forty minutes after disks that had hung for ten have recovered. Nor would a fixed time
suffice if the disks turn out to be slow only once the election makes them write.

A `Hold` therefore stores only the part of its end that does not depend on the disks, and adds the current allowance
whenever it is checked. Times are in engine time. Nothing here affects safety.
"""

from typing import Final, NamedTuple

ALLOWANCES_MAX: Final = 4
"""The largest number of allowances in one `Wait`."""


class Wait(NamedTuple):
    """A duration that consists of a fixed time and a multiple of the `DiskAllowance`."""

    fixed_ms: int
    allowances: int = 0


class DiskAllowance:
    """The time that slow disks can add to an election or recovery. It is 0 on fast disks.

    Every timer of an election or recovery must include it. A leader could otherwise be replaced on behalf of a slow
    quorum, whose candidates then time out or preempt each other forever.
    """

    def __init__(self) -> None:
        self.ms = 0
        """The current allowance. It may be compared with an elapsed time, but never added to a stored deadline."""
        self._passed_ms = [-1] * (ALLOWANCES_MAX + 1)  # By number of allowances, the latest end that has passed.

    def update(self, now_ms: int, allowance_ms: int) -> None:
        """Change the allowance. A wait that is over stays over, or each stall would bring back the waits before it."""
        if allowance_ms > self.ms:
            self._passed_ms = [max(end_ms, now_ms - count * self.ms) for count, end_ms in enumerate(self._passed_ms)]
        self.ms = allowance_ms

    def has_passed(self, end_ms: int, allowances: int, now_ms: int) -> bool:
        """Return whether the time has come that is `allowances` allowances after `end_ms`."""
        return end_ms <= self._passed_ms[allowances] or end_ms + allowances * self.ms <= now_ms


class Hold:
    """A period in which a node refrains from something, such as campaigning. It is initially over."""

    __slots__ = ("_allowance", "_ends_ms")

    def __init__(self, allowance: DiskAllowance) -> None:
        self._allowance = allowance
        self._ends_ms: dict[int, int] = {}  # By number of allowances, because their size decides which end is the last.

    def restart(self, now_ms: int, wait: Wait) -> None:
        """Hold for `wait` from now, instead of for any earlier waits."""
        self.release()
        self.extend(now_ms, wait)

    def extend(self, since_ms: int, wait: Wait) -> None:
        """Hold at least until `wait` has passed from `since_ms`."""
        assert 0 <= wait.allowances <= ALLOWANCES_MAX
        self._ends_ms[wait.allowances] = max(self._ends_ms.get(wait.allowances, 0), since_ms + wait.fixed_ms)

    def include(self, other: Hold) -> None:
        """Hold at least for as long as `other` does now."""
        for allowances, end_ms in other._ends_ms.items():
            self.extend(0, Wait(end_ms, allowances))

    def release(self) -> None:
        """End the hold."""
        self._ends_ms.clear()

    def is_active(self, now_ms: int) -> bool:
        """Return whether any wait has yet to pass."""
        for allowances, end_ms in self._ends_ms.items():
            if not self._allowance.has_passed(end_ms, allowances, now_ms):
                return True
        self._ends_ms.clear()  # EPaxos checks a hold for every request.
        return False
