"""The members' own reports, from which a membership change or an upgrade starts."""

import time
from collections.abc import Collection
from itertools import combinations
from typing import NoReturn

from paxos_twisted.admin.admin_client import AdminClient, NodeError, fetch_statuses
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.admin.membership_plan import (
    ChangeRefusedError,
    find_latest_status,
    is_intact,
)
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.cli.command_line import (
    EXIT_FAILED,
    EXIT_UNKNOWN,
    GlobalOptions,
    fail,
)
from paxos_twisted.common.types import NodeId, Role
from paxos_twisted.config.config import Config
from paxos_twisted.protocol.command import ApplicationVersion

STARTING_ERROR = NodeError("replaying its log")
"""Placeholder for the status of a node that has not finished starting."""
POLL_INTERVAL_S = 0.2


def discover_statuses(
    options: GlobalOptions, config: Config, configured_ids: Collection[int] = (), deadline: float = 0.0
) -> Statuses:
    """Fetch the status of the configured nodes and of the members that they report.

    The configuration may be stale, so the cluster's addresses take precedence, except for nodes in `configured_ids`
    and members that have been found. Waits until `deadline` for nodes that are replaying their logs.
    """

    def poll(apis: dict[NodeId, AdminClient]) -> Statuses:
        while True:
            statuses = fetch_statuses(apis)
            any_starting = any(isinstance(status, NodeStatus) and status.is_starting for status in statuses.values())
            if not any_starting or time.monotonic() >= deadline:
                return {node: _validate_status(status, config) for node, status in statuses.items()}
            time.sleep(POLL_INTERVAL_S)

    statuses = poll(options.apis(config))
    queried = {(node.id, str(node.http)) for node in config.nodes}
    while unqueried := [  # These members may know an even later membership.
        member
        for member in latest_status(statuses).last_known_members or latest_status(statuses).members
        if member.http
        and (member.node, member.http) not in queried
        and not is_intact(member, statuses)
        and not (member.node in configured_ids and member.node in config.members)
    ]:
        queried |= {(NodeId(member.node), member.http) for member in unqueried}
        statuses = {**statuses, **poll({NodeId(member.node): options.api(config, member) for member in unqueried})}
    return statuses


def _validate_status(status: NodeStatus | NodeError, config: Config) -> NodeStatus | NodeError:
    if isinstance(status, NodeStatus) and status.cluster != config.shared.cluster:
        return NodeError(f"it belongs to cluster {status.cluster}")
    return STARTING_ERROR if isinstance(status, NodeStatus) and status.is_starting else status


def latest_status(statuses: Statuses) -> NodeStatus:
    """Return the status with the most recent membership, or exit if no node reports one."""
    try:
        return find_latest_status(statuses)
    except ChangeRefusedError as refusal:
        refuse(refusal)


def refuse(refusal: ChangeRefusedError) -> NoReturn:
    fail(str(refusal), EXIT_UNKNOWN if refusal.is_unreachable else EXIT_FAILED)


def detect_split_cluster(statuses: Statuses) -> str:
    """Return an error message if disjoint groups of nodes bootstrapped separate clusters, or ""."""
    reachable = [status for status in statuses.values() if isinstance(status, NodeStatus)]
    reachable = [status for status in reachable if status.learner is None and status.role != Role.FENCED]
    for first, other in combinations(reachable, 2):
        storage_ids, other_storage_ids = (
            {member.storage_id for member in status.members} - {""} for status in (first, other)
        )
        are_concurrent = first.recovery_id == other.recovery_id and (
            first.epoch == other.epoch or (first.ready and other.ready)
        )
        if are_concurrent and storage_ids and other_storage_ids and not storage_ids & other_storage_ids:
            return (
                f"node {first.node} and node {other.node} belong to two clusters with the same name. Stop "
                "the nodes of the cluster to discard, empty their data directories, and restart them "
                "with this configuration"
            )
    return ""


def highest_common_format(latest: NodeStatus, statuses: Statuses) -> int:
    """Return the highest format version that all members support, or 0 if one is unreachable."""
    member_statuses = [statuses.get(NodeId(member.node)) for member in latest.members]
    return min(status.newest_format if isinstance(status, NodeStatus) else 0 for status in member_statuses)


def list_newer_versions(latest: NodeStatus, statuses: Statuses) -> dict[int, set[ApplicationVersion]]:
    """Return each member's application versions that are newer than the active one."""
    active = latest.application_version
    return {
        member.node: {version for version in status.supported_application_versions if version.number > active.number}
        if active is not None and isinstance(status := statuses.get(NodeId(member.node)), NodeStatus)
        else set()
        for member in latest.members
    }


def find_application_upgrade(latest: NodeStatus, statuses: Statuses) -> ApplicationVersion | None:
    """Return the newest application version that all members support, unless it is already active."""
    common = set.intersection(*list_newer_versions(latest, statuses).values())
    # A node lists a version's present fingerprint before those that it only accepts, and `max` returns the first.
    preferred = [version for version in latest.supported_application_versions if version in common]
    return max((*preferred, *sorted(common)), key=lambda version: version.number, default=None)


def runs_version(status: NodeStatus, version: ApplicationVersion | None) -> bool:
    """Return whether a node runs a version, if one is given. The node that has proposed it has added the schema."""
    active = status.application_version
    return version is None or (active is not None and ApplicationVersion(active.number, active.fingerprint) == version)
