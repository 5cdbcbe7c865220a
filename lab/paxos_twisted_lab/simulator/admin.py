"""What the operator of a simulated cluster orders: other members, another version, other users."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.command import Seat, UserChange
from paxos_twisted_lab.simulator.applications import NEXT
from paxos_twisted_lab.simulator.trace_filter import listed

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster


class Operator:
    """Who types `paxosctl`."""

    def __init__(self, cluster: "Cluster") -> None:
        self._cluster = cluster

    def prepare(self) -> None:
        """Ask every node for a recent snapshot, as `paxosctl members` does before a change."""
        for machine in self._cluster.nodes.values():
            machine.ask(lambda driver: driver.prepare_transition())

    def set_members(self, members: Sequence[NodeId], format_no: int = 0) -> None:
        """As `paxosctl members set`: let the data directories be members that these nodes have now; with a format, as
        `upgrade`. Asked again until it is decided."""
        cluster, membership = self._cluster, self._cluster.membership
        what = "switch to the format of the next version" if format_no else f"make {listed(members)} the members"
        format_no = format_no or cluster.model.application.format
        epoch = membership.epoch
        seats = tuple(Seat(node, cluster.addresses[node], "", cluster.disk(node).identity) for node in members)

        def ask() -> None:
            if membership.epoch > epoch:
                return
            for machine in cluster.nodes.values():
                is_there = machine.driver is not None and machine.epoch == epoch and not machine.is_frozen
                is_able = machine.engine is not None and machine.engine.takes_commands and format_no <= machine.version
                if is_there and is_able:
                    cluster.tell(machine.node, f"is asked to {what}")
                    machine.ask(lambda driver: driver.seal(seats, format_no))
                    break
            cluster.scheduler.after(200, ask)

        cluster.note(lambda: f"the members shall be {seats!r}")
        membership.wishes.append(members)
        ask()

    def change_version(self, node: NodeId, version: int) -> None:
        """The program of a machine is replaced by one whose newest format this is."""
        cluster = self._cluster
        cluster.kill(node)
        cluster.tell(node, "gets the next version" if version == NEXT else "goes back to the version before")
        cluster.nodes[node].version = version
        cluster.restart(node)

    def change_users(self, kind: Any, name: str, rights: tuple[str, ...] = (), bytes_max: int = 0) -> None:
        """As `paxosctl users`: ordered again until somebody says that it is done."""
        cluster = self._cluster
        now_ms = cluster.scheduler.now_ms
        change = UserChange(f"{now_ms}-{name}", now_ms, kind, name, rights, bytes_max=bytes_max)
        cluster.invariants.on_request(msgspec.msgpack.encode(change))
        done: list[str] = []
        order = (
            f"give {name} these rights: {', '.join(rights) or 'none'}"
            if kind == "set"
            else f"{kind.replace('-', ' ')} {name}"
        )

        def ask() -> None:
            if done:
                return
            for machine in cluster.nodes.values():
                engine = machine.engine
                if machine.driver is not None and engine is not None and engine.takes_commands:
                    cluster.tell(machine.node, f"is asked to {order}")
                    machine.ask(lambda driver: driver.change_users(change, done.append))
                    break
            cluster.scheduler.after(200, ask)

        cluster.note(lambda: f"users shall change: {change!r}")
        ask()
