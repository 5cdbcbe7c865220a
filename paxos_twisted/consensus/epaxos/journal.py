"""The log of a replica: what it has answered, what is decided, and what may be forgotten.
[rules 66, 76]"""

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.messages import COMMITTED, Deps
from paxos_twisted.consensus.epaxos.outbox import Voice
from paxos_twisted.consensus.epaxos.snapshot_state import Executed, executed_of
from paxos_twisted.consensus.records import Cell, Decisions, Truncated, Vowed


class Journal:
    """Writes the records of one replica.

    Args:
        position: where the snapshot stands that the replica starts from.
        covered: what was executed there.
    """

    def __init__(
        self,
        acceptor: Acceptor,
        gossip: Gossip,
        voice: Voice,
        position: Slot,
        covered: Executed,
        limits: Limits,
    ) -> None:
        self.position = position
        """Commands given out so far, less one. It says how much, not what: the order differs between replicas."""
        self._acceptor = acceptor
        self._gossip = gossip
        self._voice = voice
        self._covered = covered
        self._limits = limits
        self._parts: dict[Slot, Executed] = {}  # position -> executed set of a snapshot in the making
        self._decided: list[Instance] = []  # committed, and not yet in a record

    def write_changed(self) -> None:
        """Write down the votes that are new."""
        for instance in self._acceptor.changed:
            self.write(instance)
        self._acceptor.changed.clear()

    def write(self, instance: Instance, status: int | None = None) -> None:
        """Write down what is known of an instance; its commands only the first time. `status`: instead of its own."""
        is_first = instance.written_at is None
        if is_first:
            instance.written_at = self.position
        body = instance.body if is_first or not instance.is_body_written else None
        instance.is_body_written = bool(instance.body)
        self._voice.persist(
            Cell(
                self.position,
                instance.replica,
                instance.slot,
                min(instance.status, COMMITTED) if status is None else status,
                instance.bal,
                instance.vbal,
                instance.deps,
                instance.seq,
                instance.is_noop,
                instance.init_deps,
                instance.init_seq,
                instance.count,
                body or None,
            )
        )

    def on_decided(self, instance: Instance) -> None:
        """It is committed, which is to be written some time."""
        self._decided.append(instance)

    def write_decisions(self) -> None:
        """Decisions since the last write: the commands of those that were never written, and a line for each other."""
        if not self._decided:
            return
        lines = []
        for instance in self._decided:
            if instance.is_body_written or (instance.is_noop and instance.written_at is not None):
                lines.append((instance.replica, instance.slot, instance.seq, instance.is_noop, instance.deps))
            else:
                self.write(instance, COMMITTED)
        self._decided.clear()
        if lines:
            self._voice.persist(Decisions(self.position, tuple(lines)))

    # Snapshots

    def begin_snapshot(self) -> None:
        """A snapshot of the state at `position` is in the making."""
        self._parts[self.position] = executed_of(self._acceptor.grid)

    def on_snapshot(self, slot: Slot) -> None:
        """It is durable: forget what it covers and nobody is likely to need."""
        covered = self._parts.pop(slot, None)
        for position in [position for position in self._parts if position < slot]:
            del self._parts[position]
        if covered is not None:
            self._covered = covered
            self._forget_executed()
            self._truncate(slot)

    def on_installed(self, slot: Slot, covered: Executed) -> None:
        """The snapshot of a peer is durable here."""
        self._covered = covered
        self._parts.clear()
        self._truncate(slot)

    def on_taken_over(self) -> None:
        """The state is that of a peer's snapshot now: decisions that are in it need not be written."""
        grid = self._acceptor.grid
        self._decided = [instance for instance in self._decided if not grid.is_executed(*instance.id)]

    def has_snapshot_for(self, executed: Deps) -> bool:
        """Whether the durable snapshot has everything that a peer has executed."""
        return all(have >= wanted for have, wanted in zip(self._covered.prefix, executed, strict=True))

    def _forget_executed(self) -> None:
        """Forget executed instances that the durable snapshot covers: those that all have executed, at once; those that
        a majority has executed, the oldest ones beyond a bound. Who needs them takes the snapshot. [rule 76]

        Why a majority: 1. All nodes lose power. 2. Each has executed a last instance that no other has, and has a
        snapshot with it. 3. Had they forgotten those, each would need a snapshot of another one, and none would do: it
        lacks what was executed here. Nobody could go on.
        """
        bytes_kept = 0
        settled = self._acceptor.index.settled
        for replica, (column, shared) in enumerate(zip(self._acceptor.grid.columns, self._gossip.shared, strict=True)):
            kept = 0
            for slot in sorted(column.cells, reverse=True):
                if not column.is_executed(slot) or not self._covered.holds(replica, slot):
                    continue
                kept += 1
                bytes_kept += len(column.cells[slot].body)
                is_too_much = kept > self._limits.slots_kept or bytes_kept > self._limits.log_kept_bytes // 8
                if slot <= settled[replica] or (slot <= shared and is_too_much):
                    del column.cells[slot]

    def _truncate(self, slot: Slot) -> None:
        """Let the records go that were written before position `slot`, after repeating what they say of instances that
        the snapshot does not cover, or that few have executed (see `_forget_executed`). Not while the replica keeps
        silent: another start must find out that something is lost."""
        if self._voice.is_silent:
            return
        shared = self._gossip.shared
        for instance in self._acceptor.grid:
            if instance.written_at is None or instance.written_at >= slot:
                continue
            if self._covered.holds(*instance.id) and instance.slot <= shared[instance.replica]:
                continue
            instance.written_at = None
            self.write(instance)
        self._voice.persist(Vowed(self.position, tuple(self._acceptor.index.promised)))
        self._voice.persist(Truncated(slot - 1))
