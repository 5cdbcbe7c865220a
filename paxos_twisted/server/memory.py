"""The comparison of the memory that a full state quota needs with the memory that the node may use.

A cluster with too little memory works until its state has grown, and then all nodes are killed at about the same time,
again at every restart. The node therefore warns while the state is still small. It does not refuse to start, because
the estimate assumes a quota full of small rows, and many clusters never fill theirs. Nor is the estimate an upper
bound: docs/guarantees.md lists rows that take more.

The playbooks show the same warning, which they read from `/status`. Only the node knows both the replicated quota and
the cgroup that it really runs in.
"""

from typing import Final

from twisted.logger import Logger

from paxos_twisted.common.limits import estimate_memory_mib
from paxos_twisted.common.memory_limit import MemoryLimit

MIB: Final = 2**20

log = Logger()


class MemoryCheck:
    """Source of the warning that a quota does not fit in `limit`, which is None if it is unknown."""

    def __init__(self, limit: MemoryLimit | None) -> None:
        self.warning = ""
        """The warning for the latest quota, or "" if that quota fits."""
        self._limit = limit
        self._quota_bytes = 0

    def note_initial_quota(self, quota_mib: int) -> None:
        """Leave a clue in the log before the state is loaded, which a node with too little memory does not survive.

        This is not a warning, because the operator may have lowered the quota, and only the state says so.
        """
        if shortage := self._describe_shortage(quota_mib):
            log.info(
                "the initial state quota of {quota} MiB {shortage}; the current quota is checked after loading",
                quota=quota_mib,
                shortage=shortage,
            )

    def update(self, quota_bytes: int) -> None:
        """Compare the current quota with the limit, and log the outcome if it has changed."""
        if quota_bytes == self._quota_bytes:
            return
        self._quota_bytes = quota_bytes
        quota_mib = quota_bytes // MIB
        if shortage := self._describe_shortage(quota_mib):
            self.warning = (
                f"not enough memory for the state quota: a full quota of {quota_mib} MiB {shortage}; "
                "add memory, or lower the quota with `paxosctl settings set --state-quota-mib`"
            )
            log.warn("{warning}", warning=self.warning)
        elif self.warning:
            self.warning = ""
            log.info("the current state quota of {quota} MiB fits in memory", quota=quota_mib)

    def _describe_shortage(self, quota_mib: int) -> str:
        """Return how a quota exceeds the limit, or "" if it fits."""
        needed_mib = estimate_memory_mib(quota_mib)
        if self._limit is None or needed_mib * MIB <= self._limit.size_bytes:
            return ""
        return f"can need {needed_mib} MiB, but the limit is {self._limit.size_bytes // MIB} MiB ({self._limit.source})"
