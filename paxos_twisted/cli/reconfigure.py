"""The steps of one reconfiguration: waiting for the nodes, submitting it, and seeing it take effect."""

import time
from typing import Any, NamedTuple

from paxos_twisted.admin.admin_client import (
    AdminClient,
    NodeError,
    NodeNotListeningError,
    NodeRejectedError,
    describe_errors,
    fetch_statuses,
    query_all,
)
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.admin.membership_plan import (
    is_intact,
)
from paxos_twisted.admin.schemas import MemberStatus, NodeStatus
from paxos_twisted.cli.command_line import (
    EXIT_UNKNOWN,
    GlobalOptions,
    fail,
)
from paxos_twisted.cli.member_statuses import POLL_INTERVAL_S, latest_status, runs_version
from paxos_twisted.common.types import NodeId, Role
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.node_metadata import LearnerStatus, has_quorum_joined, select_initial_quorum
from paxos_twisted.protocol.command import ApplicationVersion

RESUBMIT_INTERVAL_S = 2.0
SETTLE_DELAY_S = 0.6
"""Pause after submitting a change. Polling while the members reconnect would prolong the outage."""


class EpochVersions(NamedTuple):
    """The versions that a reconfiguration requests. An application version of None keeps the current one."""

    format: int
    application_version: ApplicationVersion | None = None


def wait_for_majority(options: GlobalOptions, config: Config, latest: NodeStatus, deadline: float) -> None:
    """Wait until a majority of the members has entered the latest epoch.

    If the command is a retry, the change may so far be known only to removed nodes.
    """
    apis = {NodeId(member.node): options.api(config, member) for member in latest.members}
    while latest.epoch:
        statuses = fetch_statuses(apis)
        reachable = [status for status in statuses.values() if isinstance(status, NodeStatus)]
        transitioned = [status.storage_id for status in reachable if status.epoch >= latest.epoch]
        if has_quorum_joined([member.storage_id for member in latest.members], transitioned):
            return
        if time.monotonic() >= deadline:
            fail(
                "the membership matches, but no majority has confirmed that it has the state. Do not "
                f"stop or erase removed nodes. Start the members and retry\n{describe_errors(statuses)}".rstrip(),
                EXIT_UNKNOWN,
            )
        time.sleep(POLL_INTERVAL_S)


def wait_for_learners(apis: dict[NodeId, AdminClient], latest: NodeStatus, deadline: float) -> None:
    """Wait for learners to catch up, sending the membership to those with a stale configuration."""
    request = {"epoch": latest.epoch, "members": latest.members}
    while True:
        statuses = fetch_statuses(apis)
        blockers = {node: blocker for node, status in statuses.items() if (blocker := _join_blocker(status))}
        if not blockers:
            return
        query_all(
            [apis[node] for node in blockers if _needs_source(statuses[node])],
            lambda api: api.post("prepare", request),
        )
        reasons = [f"node {node}: {blocker}" for node, blocker in blockers.items()]
        if time.monotonic() >= deadline:
            fail(f"{'; '.join(reasons)}. Nothing was changed; retry, possibly with a longer --wait", EXIT_UNKNOWN)
        time.sleep(POLL_INTERVAL_S)


def _needs_source(status: NodeStatus | NodeError) -> bool:
    """Return whether a learner is waiting only for the address of a node to replicate from."""
    if isinstance(status, NodeError) or status.is_starting or status.learner is None:
        return False
    return status.learner.needs_source and len(status.members) != 1 and status.disk.state != DiskState.FULL


def _join_blocker(status: NodeStatus | NodeError) -> str:
    """Return the reason a new node cannot join yet, or "" if it can."""
    if isinstance(status, NodeError):
        return str(status)
    if status.is_starting:
        return "replaying its log"
    if status.learner is not None and len(status.members) == 1:
        return "its configuration lists no other nodes; restart it with this file"
    if status.disk.state == DiskState.FULL:
        return "its disk is full"
    return "" if status.learner is None or status.learner.is_caught_up else describe_progress(status.learner)


def describe_progress(learner: LearnerStatus | None) -> str:
    if learner is not None and learner.is_caught_up:
        return "caught up"
    return (learner and learner.error) or "catching up"


def prepare_snapshots(
    apis: dict[NodeId, AdminClient], latest: NodeStatus, target: list[MemberStatus], deadline: float
) -> None:
    """Have the nodes take snapshots before the change, to shorten the pause that clients see.

    Nodes needed to resume service may use 90% of the remaining time, and other target members half. Nodes that are
    being removed are not awaited.
    """
    request = {"epoch": latest.epoch, "members": target}
    started_s = time.monotonic()
    old_members = [(member.node, member.storage_id) for member in latest.member_infos]
    first_quorum = [
        node for node in select_initial_quorum(old_members, [member.member_info for member in target]) if node in apis
    ]
    # With primary-backup, all of these nodes form the first view.
    quorum_size = len(first_quorum) if latest.engine == "primary-backup" else len(target) // 2 + 1
    while True:
        responses = query_all(apis.values(), lambda api: api.post("prepare", request))
        busy = [
            NodeId(member.node)
            for member in target
            if member.node in responses and _is_busy(responses[NodeId(member.node)])
        ]
        busy.sort(key=lambda node: node not in first_quorum)
        quorum_is_ready = len({*first_quorum} - {*busy}) >= quorum_size and latest.leader not in busy
        elapsed_s = time.monotonic() - started_s
        remaining_s = deadline - time.monotonic()
        if not busy or (quorum_is_ready and elapsed_s >= remaining_s):
            return
        if elapsed_s >= 9 * remaining_s:
            reason = (
                responses[busy[0]] if isinstance(responses[busy[0]], NodeError) else "it has no recent snapshot yet"
            )
            fail(
                f"node {busy[0]}: {reason}. Nothing was changed; retry with a longer --wait",
                EXIT_UNKNOWN,
            )
        time.sleep(POLL_INTERVAL_S)


def _is_busy(response: Any) -> bool:
    """Return whether a node is still preparing. A timeout counts as busy."""
    if isinstance(response, NodeError):
        return not isinstance(response, NodeNotListeningError | NodeRejectedError)
    return not response.get("is_ready")


def reconfigure(
    config: Config,
    options: GlobalOptions,
    statuses: Statuses,
    target: list[MemberStatus],
    final_target: list[MemberStatus],
    live_count: int,
    deadline: float,
    versions: EpochVersions,
) -> None:
    """Submit a reconfiguration and wait until `live_count` members are ready in the new epoch.

    The request is resubmitted in case the leader fails. A concurrent change is tolerated if it moves further toward
    `final_target`.
    """
    latest = latest_status(statuses)
    ranked_members = sorted(latest.members, key=lambda member: -_proposer_rank(statuses.get(NodeId(member.node))))
    # The leader may be a node that is being removed.
    old_apis = list(options.member_apis(config, ranked_members, statuses).values())
    new_apis = options.member_apis(config, target, statuses)
    request = {"epoch": latest.epoch, "members": target, **versions._asdict()}
    submitted_s = float("-inf")
    errors = list[str]()
    while True:
        polled_s = time.monotonic()
        statuses = fetch_statuses(new_apis)
        in_new_epoch = [
            status for status in statuses.values() if isinstance(status, NodeStatus) and status.epoch > latest.epoch
        ]
        if not all(
            {*target} <= {*status.members} <= {*final_target}
            and status.format == versions.format
            and runs_version(status, versions.application_version)
            for status in in_new_epoch
        ):
            fail("the membership was changed concurrently; check `paxosctl member list` and retry")
        is_decided = bool(in_new_epoch)
        if is_decided and sum(status.ready for status in in_new_epoch) >= live_count:
            return
        now = time.monotonic()
        reachable_ids = [str(member.node) for member in target if is_intact(member, statuses)]
        if len(reachable_ids) <= len(target) // 2:  # Nodes have failed since the initial check.
            names = ", ".join(reachable_ids) or "none"
            errors = [f"too few of the new members are reachable from here (reachable: {names})"]
            errors += filter(None, [describe_errors(statuses)])
        elif not is_decided and now - submitted_s >= RESUBMIT_INTERVAL_S:
            submitted_s = now
            errors = _submit_reconfiguration(old_apis, request)
            old_apis.reverse()  # Otherwise a partitioned node could accept every attempt.
        if now >= deadline and is_decided:
            not_ready_reasons = [
                f"node {node}: "
                f"{status if isinstance(status, NodeError) else status.not_ready or 'not in the new epoch yet'}"
                for node, status in statuses.items()
                if not (status in in_new_epoch and isinstance(status, NodeStatus) and status.ready)
            ]
            fail(
                f"the membership has changed, but some members are not ready: {'; '.join(not_ready_reasons)}",
                EXIT_UNKNOWN,
            )
        if now >= deadline:
            fail("; ".join(errors), EXIT_UNKNOWN)
        time.sleep(SETTLE_DELAY_S if submitted_s == now else max(POLL_INTERVAL_S, time.monotonic() - polled_s))


def _proposer_rank(status: NodeStatus | NodeError | None) -> int:
    """Rank a node by leadership and commits, so that the change takes the same path as client commands."""
    return (status.role == Role.LEADER) + sum(status.commits.values()) if isinstance(status, NodeStatus) else 0


def _submit_reconfiguration(apis: list[AdminClient], request: Any) -> list[str]:
    """Try each node until one accepts the request. Return the errors to report if it is never decided."""
    errors = []
    for api in apis:
        try:
            api.post("members", request)
        except NodeError as error:
            errors.append(f"node {api.node}: {error}")
        else:
            return [f"node {api.node} accepted the request, but it has not been decided"]
    return errors
