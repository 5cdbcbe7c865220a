"""The instance space: one log of instances for each replica [EP 4.1; rule 57]."""

from collections.abc import Iterator
from typing import Final

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.epaxos.interference import EMPTY_ACCESS, AccessSet
from paxos_twisted.consensus.epaxos.messages import COMMITTED, EXECUTED, NONE, PREACCEPTED, Deps
from paxos_twisted.protocol.command import NOOP

InstanceId = tuple[int, Slot]
"""An instance's `(replica index, slot)`."""

NO_BODY: Final = b""


class Instance:
    """The local state of one instance, which its command leader starts in ballot 0."""

    __slots__ = (
        "access",
        "bal",
        "blocked_on",
        "body",
        "commit_ms",
        "count",
        "deps",
        "first_seen_ms",
        "first_write_position",
        "init_deps",
        "init_seq",
        "is_body_written",
        "is_commit_pending",
        "is_noop",
        "replica",
        "seq",
        "slot",
        "status",
        "vbal",
    )  # fmt: skip

    def __init__(self, replica: int, slot: Slot) -> None:
        self.replica = replica
        self.slot = slot
        self.status = NONE
        """One of `NONE < PREACCEPTED < ACCEPTED < COMMITTED < EXECUTED`. It never decreases."""
        self.bal = 0
        """The highest ballot joined. It never decreases and must not be used to compare votes."""
        self.vbal = 0
        """The ballot in which `(body, deps, seq)` was accepted [Sutra 2020; rule 79]."""
        self.body = NO_BODY
        """The proposed commands, even if a no-op has replaced them. Empty if they are unknown."""
        self.count = 0
        self.is_noop = False
        """Whether the accepted or committed value is a no-op instead of the commands."""
        self.deps: Deps = ()
        self.seq = 0
        self.init_deps: Deps | None = None
        """The dependencies that the command leader proposed or a recovery validated, or None if unknown."""
        self.init_seq = 0
        self.access: AccessSet = EMPTY_ACCESS
        """The keys that the commands read and write."""
        self.blocked_on: InstanceId | None = None
        """The uncommitted transitive dependency that blocks execution, if any."""
        self.first_seen_ms = 0
        """The engine time at which this replica started to track the instance."""
        self.commit_ms = 0
        self.is_commit_pending = False
        """Whether a local fast-path commit is waiting to become durable.

        Until it is, the replica ignores requests about the instance, so that a restart cannot contradict a reply.
        """
        self.is_body_written = False
        """Whether the commands have been written to the log."""
        self.first_write_position: Slot | None = None
        """The execution position of the instance's first record, or None if it has no record."""

    @property
    def id(self) -> InstanceId:
        """The `(replica, slot)` pair that identifies the instance."""
        return self.replica, self.slot

    @property
    def value(self) -> tuple[bytes, int]:
        """The `(body, count)` that is accepted or committed."""
        return (NOOP, 1) if self.is_noop else (self.body, self.count)

    def __repr__(self) -> str:
        return (
            f"<{self.replica}.{self.slot} status {self.status} bal {self.bal} vbal {self.vbal} deps {self.deps} "
            f"seq {self.seq} {self.count} commands>"
        )


class InstanceLog:
    """The instances of one command leader."""

    __slots__ = ("entries", "executed", "executed_above", "highest")

    def __init__(self) -> None:
        self.entries: dict[Slot, Instance] = {}
        """Instances by slot. Executed ones are eventually compacted once a durable snapshot covers them."""
        self.highest: Slot = NO_SLOT
        """The highest slot seen, including slots seen only as dependencies."""
        self.executed: Slot = NO_SLOT
        """The end of the contiguous executed prefix. It never decreases."""
        self.executed_above: set[Slot] = set()
        """Executed slots after a gap. Non-interfering instances can execute out of order."""

    def is_executed(self, slot: Slot) -> bool:
        """Return whether `slot` has been executed."""
        return slot <= self.executed or slot in self.executed_above

    def mark_executed(self, slot: Slot) -> None:
        """Mark `slot` as executed and extend the executed prefix if possible."""
        if slot != self.executed + 1:
            self.executed_above.add(slot)
            return
        self.executed = slot
        while self.executed + 1 in self.executed_above:
            self.executed += 1
            self.executed_above.discard(self.executed)

    def is_compacted(self, slot: Slot) -> bool:
        """Return whether `slot` has been executed and its instance discarded."""
        return self.is_executed(slot) and slot not in self.entries

    def list_after(self, slot: Slot) -> list[Instance]:
        """Return the retained instances after `slot`. The cost is bounded even if the replica lags far behind."""
        slots = range(slot + 1, self.highest + 1) if self.highest - slot < len(self.entries) else self.entries
        return [self.entries[other] for other in slots if other > slot and other in self.entries]


INVARIANT_LOOKBACK = 16
"""Number of executed instances per log that `check_invariants` rechecks."""


class InstanceSpace:
    """The instance logs of all replicas.

    Args:
        n: The number of replicas.
    """

    def __init__(self, n: int) -> None:
        self.n = n
        self.logs = [InstanceLog() for _ in range(n)]

    def get(self, replica: int, slot: Slot) -> Instance | None:
        """Return the instance, or None if it is unknown or compacted."""
        return self.logs[replica].entries.get(slot)

    def get_or_create(self, replica: int, slot: Slot, now_ms: int) -> Instance:
        """Return the instance, creating it if necessary. The slot must not be compacted."""
        log = self.logs[replica]
        instance = log.entries.get(slot)
        if instance is None:
            assert not log.is_executed(slot), f"instance {replica}.{slot} is compacted"
            instance = Instance(replica, slot)
            log.entries[slot] = instance
            instance.first_seen_ms = now_ms
            log.highest = max(log.highest, slot)
        return instance

    def is_executed(self, replica: int, slot: Slot) -> bool:
        """Return whether the instance has been executed."""
        return self.logs[replica].is_executed(slot)

    def is_committed(self, replica: int, slot: Slot) -> bool:
        """Return whether the instance is known to be committed."""
        log = self.logs[replica]
        if log.is_executed(slot):
            return True
        instance = log.entries.get(slot)
        return instance is not None and instance.status >= COMMITTED

    @property
    def executed(self) -> Deps:
        """The end of each log's executed prefix."""
        return tuple(log.executed for log in self.logs)

    @property
    def highest(self) -> Deps:
        """The highest slot seen in each log."""
        return tuple(log.highest for log in self.logs)

    def __iter__(self) -> Iterator[Instance]:
        """Iterate over the retained instances in `(replica, slot)` order."""
        for log in self.logs:
            for slot in sorted(log.entries):
                yield log.entries[slot]

    def __len__(self) -> int:
        """Return the number of retained instances."""
        return sum(len(log.entries) for log in self.logs)

    @property
    def retained_executed_count(self) -> int:
        """The number of retained instances that are executed, computed without scanning the executed prefix."""
        return sum(
            len(log.entries) - sum(instance.status < EXECUTED for instance in log.list_after(log.executed))
            for log in self.logs
        )

    def check_invariants(self) -> None:
        """Assert that the state of each recent instance is consistent with its log."""
        for replica, log in enumerate(self.logs):
            executed = log.executed
            executed_above = log.executed_above
            entries = log.entries
            assert executed + 1 not in executed_above
            for slot in range(max(executed - INVARIANT_LOOKBACK, 0), log.highest + 1):  # Older instances do not change.
                instance = entries.get(slot)
                if instance is None:
                    continue
                status = instance.status
                deps = instance.deps
                assert instance.slot == slot and instance.replica == replica
                assert instance.vbal <= instance.bal or status >= COMMITTED
                assert (status == EXECUTED) == (slot <= executed or slot in executed_above)
                if deps and status >= PREACCEPTED:
                    assert deps[replica] < slot


def covers(deps: Deps, replica: int, slot: Slot) -> bool:
    """Return whether `deps` includes the instance. Each entry includes all lower slots [rule 61]."""
    return slot <= deps[replica]
