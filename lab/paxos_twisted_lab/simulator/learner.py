"""The shipped learner on a simulated machine. In place of the pages of other nodes it asks their drivers."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from io import BytesIO
from typing import TYPE_CHECKING, Any

from paxos_twisted.admin.admin_client import MemberStatus, NodeError, NodeStatus
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Shared
from paxos_twisted.protocol.command import Seat
from paxos_twisted.server.learner import Learner
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import Passage, seal_passage
from paxos_twisted.storage.backup import Head

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster
    from paxos_twisted_lab.simulator.node import SimNode


class Pages:
    """What `asker` gets from the admin port of a node. As `paxos_twisted.server.web.admin_api`."""

    def __init__(self, cluster: "Cluster", asker: "SimNode", node: NodeId) -> None:
        self.node = node
        self._cluster = cluster
        self._asker = asker

    def with_timeout(self, timeout_s: float) -> "Pages":
        """Answers come at once, or never."""
        del timeout_s
        return self

    @contextmanager
    def long_order(self, name: str, order: dict[str, Any]) -> Iterator[BytesIO]:
        """A backup, or a passage of the log."""
        machine = self._cluster.nodes[self.node]
        driver = machine.driver
        if driver is None or not self._asker.can_ask(machine):
            raise NodeError("no answer")
        if name == "backup":
            yield BytesIO(b"".join(machine.backup()))
            return
        behind = driver.tail.behind(order["log"], order["slot"], order["learner"])
        if behind is None or (driver.lack and behind.is_all):
            raise NodeError("it cannot tell")
        yield BytesIO(seal_passage(Passage(order["log"], order["slot"], 0, *behind)))


class SimLearner(Learner):
    """Of one process."""

    def __init__(self, cluster: "Cluster", machine: "SimNode") -> None:
        engine, application = cluster.subject.name, cluster.workload.name
        rest: Any = dict.fromkeys(("settings", "snapshot_every", "session_expiry", "state_mib", "members"))
        shared = Shared(cluster=cluster.name, engine=engine, application=application, **rest)
        super().__init__(machine.node, shared, self._pages_at, cluster.limits)
        self._cluster = cluster
        self._machine = machine

    def _pages_at(self, seats: Sequence[Seat]) -> dict[NodeId, Any]:
        cluster, machine = self._cluster, self._machine
        return {node: Pages(cluster, machine, node) for node in cluster.ids if node != machine.node}

    def _empty_state(self, head: Head) -> ReplicatedState:
        return self._cluster.empty_state(head.format)

    def look(self) -> None:
        """Fetch the state, if somebody serves. It follows no format of the pretended next version."""
        cluster = self._cluster
        statuses = [
            NodeStatus(
                cluster.name,
                other.node,
                role="leader" if other.driver.leader == other.node else "follower",
                ready=not other.driver.lack,
                epoch=other.epoch,
                members=[MemberStatus(seat.node, seat.address, seat.http, seat.identity) for seat in other.seats],
            )
            for other in cluster.nodes.values()
            if other.driver is not None and self._machine.can_ask(other) and other.disk.format_no == NEWEST
        ]
        self._fetched_s = float("-inf")  # its pause is one of the real clock
        self.begin(statuses, self._machine.disk.identity)
        if self.has_state:
            cluster.tell(self._machine.node, "has fetched the state, and follows as a learner")
