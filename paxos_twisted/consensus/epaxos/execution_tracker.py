"""What is in the replicated state: instances that were given out here, or that a snapshot has brought."""

from hashlib import sha256
from typing import TYPE_CHECKING

import msgspec

from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.interference import NOTHING
from paxos_twisted.consensus.epaxos.messages import EXECUTED
from paxos_twisted.consensus.epaxos.snapshot_state import Executed, executed_of

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos

SAMPLES_MAX = 10_000
"""Samples kept for metrics between two scrapes."""


class Applied:
    """The part of one replica that gives commands out."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.component_sizes: list[int] = []
        """Sizes of the components executed since somebody emptied this list."""
        self.execution_lags_ms: list[int] = []
        """Times from commit to execution, since somebody emptied this list; own instances only."""
        self._coverage = ""

    def coverage(self) -> str:
        """Names the set of commands that are in the state."""
        if not self._coverage:
            self._coverage = sha256(msgspec.msgpack.encode(executed_of(self.replica.grid))).hexdigest()[:32]
        return self._coverage

    def run(self) -> None:
        """Execute what can be executed, and give it out."""
        replica = self.replica
        if replica.missing.gone:
            return  # a snapshot is needed, and must cover what is executed here: so nothing more until it has come
        executor, journal = replica.executor, replica.journal
        executed = executor.run(replica.now_ms)
        if not executed:
            return
        self._coverage = ""
        for instance in executed:
            body, count = instance.value
            replica.voice.out.decided.append(DecidedRun(journal.position + 1, count, body))
            journal.position += count
            replica.acceptor.open_bytes -= len(instance.body)
            if not instance.is_noop:
                replica.index.on_executed(instance.replica, instance.slot, instance.access)
            if instance.replica == replica.me:
                if len(self.execution_lags_ms) < SAMPLES_MAX:
                    self.execution_lags_ms.append(replica.now_ms - instance.commit_ms)
                replica.owner.free(instance.slot)
            instance.access = NOTHING
        replica.counters["executed"] += len(executed)
        if len(self.component_sizes) < SAMPLES_MAX:
            self.component_sizes += executor.sizes
        executor.sizes.clear()

    def take_over(self, executed: Executed) -> None:
        """A snapshot has brought these."""
        replica = self.replica
        self._coverage = ""
        for number, column in enumerate(replica.grid.columns):
            column.executed = max(column.executed, executed.prefix[number])
            column.above.update(executed.above[number])
            column.above = {slot for slot in column.above if slot > column.executed}
            while column.executed + 1 in column.above:
                column.executed += 1
                column.above.discard(column.executed)
            for slot in [slot for slot in column.cells if column.is_executed(slot)]:
                self._stop_driving(column.cells.pop(slot))
        replica.missing.gone.clear()  # what is still missed the sender of the snapshot can tell, or it will say so
        replica.journal.on_taken_over()
        replica.executor.forget_all()

    def _stop_driving(self, instance: Instance) -> None:
        """Whoever asked for it is answered when he asks again."""
        replica = self.replica
        if instance.status < EXECUTED:
            instance.status = EXECUTED
            replica.acceptor.open_bytes -= len(instance.body)
        replica.recoveries.forget(instance.id)
        replica.watch.forget(instance.id)
        if instance.replica == replica.me:
            replica.owner.proposals.pop(instance.slot, None)
            replica.owner.free(instance.slot)
