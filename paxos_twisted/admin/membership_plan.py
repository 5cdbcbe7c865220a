"""Planning of membership changes: whether one is safe, and which step comes next. This module performs no I/O."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from paxos_twisted.admin.admin_client import NodeError, describe_errors
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.admin.schemas import MemberStatus, NodeStatus
from paxos_twisted.common.types import NO_NODE, NodeId, Role
from paxos_twisted.config.config import Config


class ChangeRefusedError(Exception):
    """A membership change is unsafe or impossible. The message is suitable for end users."""

    def __init__(self, message: str, *, is_unreachable: bool = False) -> None:
        super().__init__(message)
        self.is_unreachable = is_unreachable
        """Whether the change could not be judged, because a node did not respond."""


class MembershipStep(NamedTuple):
    """One reconfiguration on the way to a target membership."""

    members: list[MemberStatus]
    """The membership after this step."""
    target: list[MemberStatus]
    """The membership after the last step."""
    running: list[MemberStatus]
    """The members of `target` that are reachable and have the expected data directory."""
    joining: list[NodeId]
    """The running nodes that must first receive the state."""
    leaving: list[MemberStatus]
    """The reachable members that this step removes."""


def plan_membership_change(
    config: Config, statuses: Statuses, nodes: Sequence[NodeId], configured_ids: Collection[int]
) -> MembershipStep | None:
    """Return the next step toward a membership of `nodes`, or None if the membership already matches.

    Nodes in `configured_ids` join with their configured addresses and current storage IDs. Other members are unchanged.

    Raises:
        ChangeRefusedError: The change is unsafe or impossible.
    """
    latest = find_latest_status(statuses)
    serving = [status for status in statuses.values() if isinstance(status, NodeStatus) and status.leader != NO_NODE]
    if len({status.recovery_id for status in serving}) > 1:
        recovered_ids = ", ".join(str(status.node) for status in serving if status.recovery_id == latest.recovery_id)
        raise ChangeRefusedError(
            f"two clusters are running: one created by forced recovery (node {recovered_ids}), and another that "
            "may have newer data. Stop the nodes of the cluster to discard. Nothing was changed"
        )
    members = {member.node: member for member in latest.members}
    storage_ids = {node: member.storage_id for node, member in members.items()}
    target = [
        _make_configured_member(config, node, statuses[node], members.get(node), latest)
        if node in configured_ids and node in config.members
        else members[node]
        for node in nodes
    ]
    live_nodes = [NodeId(member.node) for member in target if is_intact(member, statuses)]
    # A fenced node receives a fresh copy of the state in the next epoch, even if it keeps its data directory.
    fenced = {node for node in live_nodes if _is_fenced(statuses.get(node), latest)}
    if (
        {*target} == {*latest.members}
        and not fenced
        and not any(_has_mismatched_addresses(statuses[node], latest) for node in live_nodes)
    ):
        for node, status in statuses.items():
            if isinstance(status, NodeStatus) and status.files_lost and node in members:
                raise ChangeRefusedError(
                    f"node {node} has lost its files. Take a backup, stop the node, move its directory away and start "
                    "it with --init. Nothing was changed"
                )
        return None
    eligible = set(live_nodes) - fenced
    staying = [
        member.node
        for member in target
        if member.node in eligible and storage_ids.get(member.node) == member.storage_id
    ]
    intact_nodes = [member.node for member in latest.members if is_intact(member, statuses)]
    reinitialized = [node for node in live_nodes if storage_ids.get(node) and node not in intact_nodes]
    if len(reinitialized) > len(storage_ids) // 2 and not serving:
        raise ChangeRefusedError(
            f"nodes {', '.join(map(str, reinitialized))} have new data directories, so there is no quorum to "
            "admit them. If their data is permanently lost, stop the node that has data and run on its "
            f"host: paxosctl force-new-cluster {intact_nodes[0] if intact_nodes else 'NODE'}. Nothing was "
            "changed"
        )
    if not target:
        raise ChangeRefusedError("the last member cannot be removed. Nothing was changed")
    if len(staying) < min(len(target) // 2 + 1, len(latest.members)):
        raise ChangeRefusedError(
            "too few of the new members are reachable from here and have the data (only "
            f"{', '.join(map(str, staying))}); one failure would stop the cluster. Change fewer members "
            "at once. Nothing was changed"
            if staying
            else "none of the new members is reachable from here and has the data. "
            "Change fewer members at once. Nothing was changed"
        )
    step = _next_step(target, staying, live_nodes)
    return MembershipStep(
        members=step,
        target=target,
        running=[member for member in target if member.node in live_nodes],
        joining=[node for node in live_nodes if node not in staying],
        leaving=[members[node] for node in intact_nodes if all(member.node != node for member in step)],
    )


def find_latest_status(statuses: Statuses) -> NodeStatus:
    """Return the status with the most recent membership, or raise `ChangeRefusedError` if no node reports one."""
    reachable = [status for status in statuses.values() if isinstance(status, NodeStatus) and status.members]
    if not reachable:
        raise ChangeRefusedError(
            f"no node reports the membership: {describe_errors(statuses) or 'they are starting'}", is_unreachable=True
        )
    # The nodes that a forced recovery has excluded can be in a later epoch than the recovered cluster.
    recovery_id = max((status.recovery_id for status in reachable if status.ready), default="")
    return max(
        reachable,
        key=lambda status: (
            status.recovery_id >= recovery_id,
            status.epoch,
            status.ready,
            status.applied,
            any(member.storage_id for member in status.members),
        ),
    )


def _make_configured_member(
    config: Config, node_id: NodeId, status: NodeStatus | NodeError, current: MemberStatus | None, latest: NodeStatus
) -> MemberStatus:
    """Return a configured node's entry in the new membership, given its `current` entry if it has one."""
    node = config.node(node_id)
    if isinstance(status, NodeStatus):
        storage_id = status.storage_id
        if status.epoch > latest.epoch:  # It would not recognize the next epoch as newer.
            raise ChangeRefusedError(
                f"node {node_id} has data from epoch {status.epoch} of the old cluster, which is newer than the "
                "recovered state. To discard it, empty the node's data directory and start it with --init. "
                "Nothing was changed"
            )
        if status.epoch and "" < latest.incarnation < status.incarnation:  # It would ignore the older cluster.
            raise ChangeRefusedError(
                f"node {node_id} has data of a newer cluster with the same name. To discard it, empty the node's "
                "data directory and start it with --init. Nothing was changed"
            )
        for reported_address, address in ((status.address, node.address), (status.http, node.http)):
            if reported_address not in ("", str(address)):  # A starting node reports no address.
                raise ChangeRefusedError(
                    f"node {node_id} has the address {reported_address} in its own configuration, but {address} in "
                    f"{config.path}; make them match. Nothing was changed"
                )
    elif current is not None:
        storage_id = current.storage_id  # An unreachable member keeps its storage ID.
        if node.to_member_info(storage_id) != current.member_info:
            raise ChangeRefusedError(
                f"{config.path} would move node {node_id}, which is unreachable at the new address "
                f"({status}). Its current address is {current.address}. Update the file if it is "
                "stale, or start the node with it. Nothing was changed"
            )
    else:
        raise ChangeRefusedError(
            f"cannot add node {node.id} because it is unreachable ({status}); start it first", is_unreachable=True
        )
    return MemberStatus.from_member_info(node.to_member_info(storage_id))


def _next_step(target: list[MemberStatus], staying: Collection[int], live_nodes: Collection[int]) -> list[MemberStatus]:
    """Return the largest step toward `target` in which the staying members remain a majority.

    Clients then never wait for a new node to form a quorum. The exception is a single member, which cannot be a
    majority of a larger cluster and grows to 3.
    """
    nodes = [*staying, *(node for node in live_nodes if node not in staying)]
    size = max(2 * len(staying) - 1, 3)
    return [member for member in target if member.node in nodes[:size]] if size < len(target) else target


def is_intact(member: MemberStatus, statuses: Statuses) -> bool:
    """Return whether the member is reachable, has the expected storage ID and has not lost its files."""
    status = statuses.get(NodeId(member.node))
    return isinstance(status, NodeStatus) and status.storage_id == member.storage_id and not status.files_lost


def _is_fenced(status: NodeStatus | NodeError | None, latest: NodeStatus) -> bool:
    return isinstance(status, NodeStatus) and (status.role, status.epoch) == (Role.FENCED, latest.epoch)


def _has_mismatched_addresses(status: NodeStatus | NodeError, latest: NodeStatus) -> bool:
    """Return whether a member disagrees with `latest` about addresses.

    This can happen before the first reconfiguration, and causes the majority to reject the member.
    """
    if not isinstance(status, NodeStatus) or status.epoch != latest.epoch or status.learner is not None:
        return False
    return {(member.node, member.address) for member in status.members} != {
        (member.node, member.address) for member in latest.members
    }
