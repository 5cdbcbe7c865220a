"""Tracking of the instances in the replicated state, whether executed locally or installed from a snapshot."""

from hashlib import sha256
from typing import TYPE_CHECKING

import msgspec

from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.interference import EMPTY_ACCESS
from paxos_twisted.consensus.epaxos.messages import EXECUTED
from paxos_twisted.consensus.epaxos.snapshot_state import ExecutedSet, get_executed_set

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos

SAMPLES_MAX = 10_000
"""Maximum number of metric samples buffered between scrapes."""


class ExecutionTracker:
    """The component that delivers executable commands to the driver."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.component_sizes: list[int] = []
        """Sizes of the components executed since the last scrape."""
        self.execution_lags_ms: list[int] = []
        """Commit-to-execution latencies of local instances since the last scrape."""
        self._cached_hash = ""

    def executed_set_hash(self) -> str:
        """Return a hash of the set of executed instances."""
        if not self._cached_hash:
            self._cached_hash = sha256(msgspec.msgpack.encode(get_executed_set(self.replica.instances))).hexdigest()[
                :32
            ]
        return self._cached_hash

    def run(self) -> None:
        """Append the commands of all executable instances to the output."""
        replica = self.replica
        if replica.gap_repair.awaiting_snapshot:
            return  # Pause until the snapshot arrives, because it must cover everything executed locally.
        executor, journal = replica.executor, replica.journal
        executed = executor.run(replica.now_ms)
        if not executed:
            return
        self._cached_hash = ""
        for instance in executed:
            body, count = instance.value
            replica.epaxos_outbox.output.decided.append(DecidedRun(journal.position + 1, count, body))
            journal.position += count
            replica.acceptor.unexecuted_bytes -= len(instance.body)
            if not instance.is_noop:
                replica.index.on_executed(instance.replica, instance.slot, instance.access)
            if instance.replica == replica.replica_index:
                if len(self.execution_lags_ms) < SAMPLES_MAX:
                    self.execution_lags_ms.append(replica.now_ms - instance.commit_ms)
                replica.command_leader.release(instance.slot)
            instance.access = EMPTY_ACCESS
        replica.counters["executed"] += len(executed)
        if len(self.component_sizes) < SAMPLES_MAX:
            self.component_sizes += executor.component_sizes
        executor.component_sizes.clear()

    def install_executed(self, executed: ExecutedSet) -> None:
        """Mark the instances covered by an installed snapshot as executed."""
        replica = self.replica
        self._cached_hash = ""
        for replica_index, log in enumerate(replica.instances.logs):
            log.executed = max(log.executed, executed.prefix[replica_index])
            log.executed_above.update(executed.above[replica_index])
            log.executed_above = {slot for slot in log.executed_above if slot > log.executed}
            while log.executed + 1 in log.executed_above:
                log.executed += 1
                log.executed_above.discard(log.executed)
            for slot in [slot for slot in log.entries if log.is_executed(slot)]:
                self._discard_instance(log.entries.pop(slot))
        # The snapshot's sender can supply any remaining gaps, or will report them as compacted.
        replica.gap_repair.awaiting_snapshot.clear()
        replica.journal.drop_executed_commits()
        replica.executor.reset()

    def _discard_instance(self, instance: Instance) -> None:
        """Stop tracking an instance that a snapshot covers. Its clients get their replies when they retry."""
        replica = self.replica
        if instance.status < EXECUTED:
            instance.status = EXECUTED
            replica.acceptor.unexecuted_bytes -= len(instance.body)
        replica.recoveries.discard(instance.id)
        replica.overdue.discard(instance.id)
        if instance.replica == replica.replica_index:
            replica.command_leader.proposals.pop(instance.slot, None)
            replica.command_leader.release(instance.slot)
