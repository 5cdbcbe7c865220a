"""The parts that all enumerations of lasting faults share: the selection of cases by name, and their clients."""

import random
from abc import ABC, abstractmethod
from fnmatch import fnmatchcase

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.cluster import SimCluster


class NamedCase(ABC):
    """A cluster and its faults, which can be selected by the parts of its name."""

    @property
    @abstractmethod
    def name(self) -> str:
        """The unique name, whose parts are separated by slashes."""

    @abstractmethod
    def run(self, seed: int = 1, trace: Trace | None = None) -> int:
        """Run the case, and return the virtual milliseconds for which its clients had to wait.

        Raises:
            InvariantError: A client was not served in time, or a safety invariant is violated.
        """

    def matches(self, pattern: str) -> bool:
        """Return whether each slash-separated part of `pattern`, which may have wildcards, is a part of the name."""
        parts = self.name.split("/")
        return all(any(fnmatchcase(part, term) for part in parts) for term in pattern.split("/"))

    def is_in_sample(self, interval: int, salt: str = "") -> bool:
        """Return True for about one in `interval` cases. The choice depends only on the name and `salt`."""
        return random.Random(salt + self.name).randrange(interval) == 0


def add_client(cluster: SimCluster, first_node: NodeId, *, reads: bool, think_ms: int = 20) -> SimClient:
    """Add a client with the production timeouts. All clients use one account, so their commands conflict in EPaxos."""
    profile = WorkloadProfile(
        requests=10**6, think_ms=think_ms, timeout_ms=1000, accounts=1, transfer_share=0, restart_share=0, reads=reads
    )
    (client,) = cluster.add_clients(1, profile)
    client.prefer_node(first_node)
    return client


def wait_for_replies(
    cluster: SimCluster, clients: dict[str, SimClient], count: int, deadline_ms: int
) -> dict[str, int]:
    """Run until every client has had `count` more replies, or until the deadline.

    Returns:
        The number of replies that each client still lacks, omitting the clients that were served.
    """
    targets = {name: client.reply_count + count for name, client in clients.items()}
    while targets and cluster.scheduler.now_ms < deadline_ms:
        cluster.run(min(20, deadline_ms - cluster.scheduler.now_ms))
        for name in [name for name, target in targets.items() if clients[name].reply_count >= target]:
            clients[name].stop()
            del targets[name]
    return {name: target - clients[name].reply_count for name, target in targets.items()}
