"""`paxosctl member` and `paxosctl upgrade`: membership changes and upgrades."""

import sqlite3
import time
from collections.abc import Collection
from itertools import combinations
from typing import Any, NamedTuple, NoReturn

import click
from rich.table import Table

from paxos_twisted.admin.admin_client import (
    AdminClient,
    MemberStatus,
    NodeError,
    NodeNotListeningError,
    NodeRejectedError,
    NodeStatus,
    describe_errors,
    fetch_statuses,
    query_all,
)
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.admin.membership_plan import (
    ChangeRefusedError,
    MembershipStep,
    find_latest_status,
    is_intact,
    plan_membership_change,
)
from paxos_twisted.apps.registry import BUILTIN_APPS, find_application
from paxos_twisted.cli.command_line import (
    EXIT_CODES_HELP,
    EXIT_FAILED,
    EXIT_OK,
    EXIT_UNKNOWN,
    DurationType,
    GlobalOptions,
    exit_with_problems,
    fail,
    pass_options,
    print_json,
)
from paxos_twisted.cli.tables import format_elapsed, print_uncropped
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.console import make_console
from paxos_twisted.common.format_version import describe_incompatibility
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.resolver import connect
from paxos_twisted.common.socket_errors import describe_socket_error
from paxos_twisted.common.time_format import format_time
from paxos_twisted.common.types import NodeId, Role
from paxos_twisted.config.config import Config, ConfigError
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.node_metadata import LearnerStatus, has_quorum_joined, select_initial_quorum
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.storage import directory
from paxos_twisted.storage.errors import StoreError, describe_error

STARTING_ERROR = NodeError("replaying its log")
"""Placeholder for the status of a node that has not finished starting."""

RESUBMIT_INTERVAL_S = 2.0
POLL_INTERVAL_S = 0.2
SETTLE_DELAY_S = 0.6
"""Pause after submitting a change. Polling while the members reconnect would prolong the outage."""


class _EpochVersions(NamedTuple):
    """The versions that a reconfiguration requests. An application version of None keeps the current one."""

    format: int
    application_version: ApplicationVersion | None = None


wait_option = click.option(
    "--wait", type=DurationType(), default="1m", show_default=True, help="Maximum time to wait for members to catch up."
)


@click.group("member", epilog=EXIT_CODES_HELP)
def member_group() -> None:
    """List or change the cluster's members.

    A new node first catches up as a non-voting learner. Clients see only a brief pause.
    """


@member_group.command("list")
@pass_options
def list_members(options: GlobalOptions) -> None:
    """List members and learners with their progress."""
    config = options.config()
    _print_members(options, config, _discover_statuses(options, config))


@member_group.command("apply")
@wait_option
@pass_options
def apply_members(options: GlobalOptions, wait: float) -> None:
    """Make the membership match the configuration file.

    To add, remove or move nodes, first edit the file and start the new nodes with it. To replace a lost disk, first
    start the node with an empty data directory (paxosnode --init).
    """
    _run_change(options, "apply", (), wait)


@member_group.command("add")
@click.argument("nodes", type=int, nargs=-1, metavar="NODE...")
@wait_option
@pass_options
def add_members(options: GlobalOptions, nodes: tuple[int, ...], wait: float) -> None:
    """Add running nodes that are listed in the configuration."""
    _run_change(options, "add", nodes, wait)


@member_group.command("remove")
@click.argument("nodes", type=int, nargs=-1, metavar="NODE...")
@wait_option
@pass_options
def remove_members(options: GlobalOptions, nodes: tuple[int, ...], wait: float) -> None:
    """Remove members from the cluster."""
    _run_change(options, "remove", nodes, wait)


@member_group.command("replace")
@click.argument("nodes", type=int, nargs=-1, metavar="OLD NEW")
@wait_option
@pass_options
def replace_member(options: GlobalOptions, nodes: tuple[int, ...], wait: float) -> None:
    """Replace member OLD with node NEW from the configuration."""
    _run_change(options, "replace", nodes, wait)


@member_group.command()
@click.argument("node", type=int)
@pass_options
def init(options: GlobalOptions, node: NodeId) -> None:
    """Create the data directory of a new node on this host.

    This does what `paxosnode --init` does, but leaves starting the node to a service manager. It can be repeated
    until the node has joined a cluster.
    """
    config = options.config()
    try:
        directory.create(config.node(node).data_dir, config.shared.cluster, node)
    except ConfigError as error:
        exit_with_problems(error)
    except (StoreError, OSError, sqlite3.Error) as error:
        fail(describe_error(error))


@click.group("upgrade", epilog=EXIT_CODES_HELP)
def upgrade_group() -> None:
    """Prepare or complete a rolling upgrade."""


@upgrade_group.command()
@click.argument("application")
@click.option("--format", "format_version", type=int, help="The cluster's format version.")
@click.option(
    "--application-version", type=(int, str), metavar="NUMBER FINGERPRINT", help="The cluster's application version."
)
@click.option("--schema", default="", help="The digest of that version's schema, if the cluster has recorded one.")
def check(
    application: str, format_version: int | None, application_version: tuple[int, str] | None, schema: str
) -> None:
    """Check that this installation can run a cluster.

    APPLICATION is the name of an installed application. `paxosctl --json status` shows the cluster's versions.
    """
    try:
        if (app := find_application(application)) is not None:
            app.resolve_imports()
    except (ImportError, ValueError) as error:
        fail(f"{error}. Adapt {application} to this release (`paxosctl guide changelog`), or install its dependencies")
    if app is None:
        fail(f"this installation has no module or entry point named {application}")
    if app.name != application and "." not in application:
        fail(f"the application class is named {app.name}, not {application}")
    if format_version is not None and (problem := describe_incompatibility(format_version)):
        fail(f"the cluster {problem}")
    if application_version is not None:
        installed = get_installed_versions(app.state_machine())
        if problem := installed.describe_incompatibility(ApplicationVersion(*application_version, schema)):
            fail(f"the cluster {problem}")


@upgrade_group.command()
@wait_option
@pass_options
def finalize(options: GlobalOptions, wait: float) -> None:
    """Enable the latest format and application version that all members support.

    Nodes can be rolled back to the previous release until the upgrade is finalized.
    """
    _run_change(options, "finalize", (), wait)


def _run_change(options: GlobalOptions, action: str, nodes: tuple[int, ...], wait: float) -> NoReturn:
    """Run a membership change or an upgrade, then print the members."""
    config = options.config()
    deadline = time.monotonic() + wait
    configured_ids = {"apply": config.members, "add": nodes, "replace": nodes[1:]}.get(action, ())
    statuses = _discover_statuses(options, config, configured_ids, deadline - wait / 2)
    if conflict := _detect_split_cluster(statuses):
        fail(f"{conflict}. Nothing was changed")
    if action == "finalize":
        _finalize_upgrade(options, config, statuses, deadline)
    else:
        _apply_membership(
            options,
            config,
            statuses,
            deadline,
            configured_ids,
            _target_member_ids(action, nodes, config, _latest_status(statuses)),
        )
    _print_members(options, config, _discover_statuses(options, config), _latest_status(statuses).epoch)


def _discover_statuses(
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
        for member in _latest_status(statuses).last_known_members or _latest_status(statuses).members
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


def _latest_status(statuses: Statuses) -> NodeStatus:
    """Return the status with the most recent membership, or exit if no node reports one."""
    try:
        return find_latest_status(statuses)
    except ChangeRefusedError as refusal:
        _refuse(refusal)


def _refuse(refusal: ChangeRefusedError) -> NoReturn:
    fail(str(refusal), EXIT_UNKNOWN if refusal.is_unreachable else EXIT_FAILED)


def _detect_split_cluster(statuses: Statuses) -> str:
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


def _print_members(
    options: GlobalOptions, config: Config, statuses: Statuses, previous_epoch: int | None = None
) -> NoReturn:
    """Print the members and exit. With `previous_epoch`, JSON output also reports whether the epoch changed."""
    latest = _latest_status(statuses)
    learners = {
        node: status.learner for node, status in statuses.items() if isinstance(status, NodeStatus) and status.learner
    }
    join_times_ms = {member.node: _join_time_ms(member, statuses) for member in latest.members}
    if options.is_json:
        sorted_members = sorted(latest.members, key=lambda member: member.node)
        change = {} if previous_epoch is None else {"changed": latest.epoch != previous_epoch}
        print_json(
            {
                "epoch": latest.epoch,
                "members": sorted_members,
                "since_ms": join_times_ms,
                "learners": learners,
                **change,
            }
        )
        raise SystemExit(EXIT_OK)
    table = Table(box=None, pad_edge=False, header_style="dim")
    for name in ("node", "address", "type", "since", "slots", "up", ""):
        table.add_column(name, justify="right" if name in ("node", "slots", "up") else "left", no_wrap=bool(name))
    members = {NodeId(member.node): member for member in latest.members}
    notes = []
    for node in sorted({*members, *learners}):
        member = members.get(node)
        status = statuses.get(node, NodeError("not in this configuration"))
        address = str(config.node(node).address) if member is None else member.address
        joined_ms = join_times_ms.get(node)
        since = "" if joined_ms is None else format_time(joined_ms, "minutes")
        if isinstance(status, NodeError):
            table.add_row(str(node), address, "voter", since, "", "", "")
            notes.append(f"node {node}: {status}")
            continue
        member_type = "voter"
        applied = status.applied
        note = status.not_ready
        # Members have no storage IDs until the cluster has bootstrapped.
        if not any(member.storage_id for member in latest.members):
            member_type = "new"
        elif status.learner is not None:
            member_type = "learner"
            applied = status.learner.applied
            note = _describe_progress(status.learner)
        elif member is None or status.storage_id != member.storage_id:
            member_type = "none"
            note = "not a member with its current data directory"
        elif status.epoch != latest.epoch:
            note = f"still in epoch {status.epoch}; if this persists, restart it with the latest configuration"
        if note:
            notes.append(f"node {node}: {note}")
        table.add_row(
            str(node),
            address,
            member_type,
            since if member_type == "voter" else "",
            f"{applied + 1:,}",
            format_elapsed(status.uptime_s),
            "" if note else status.role,
        )
    console = make_console()
    size = len(latest.members)
    failure_tolerance = config.shared.count_tolerated_failures(size)
    console.print(f"epoch {latest.epoch}: {size} member{'s' * (size > 1)}, failure tolerance {failure_tolerance}\n")
    print_uncropped(console, table)
    if notes:
        console.print("", *notes, sep="\n", soft_wrap=True)
    if conflict := _detect_split_cluster(statuses):
        console.print(f"\nWarning: {conflict}.")
    member_statuses = [statuses.get(node) for node in members]
    if latest.epoch and not any(
        isinstance(status, NodeStatus) or status is STARTING_ERROR for status in member_statuses
    ):
        console.print(
            "\nNone of these members is reachable. The membership may have changed; try a newer configuration."
        )
    common_format = _highest_common_format(latest, statuses)
    if common_format > latest.format:
        console.print(f"\nAll members support format {common_format}. To enable it, run: paxosctl upgrade finalize")
    if (version := _find_application_upgrade(latest, statuses)) is not None:
        console.print(
            f"\nAll members support application version {version.number}. To enable it, run: paxosctl upgrade finalize",
            soft_wrap=True,
        )
    raise SystemExit(EXIT_OK)


def _join_time_ms(member: MemberStatus, statuses: Statuses) -> int | None:
    """Return the join time that the member reports, or else the earliest that another node reports."""
    join_times_ms = {
        node: status.since_ms[str(member.node)]
        for node, status in statuses.items()
        if isinstance(status, NodeStatus) and member in status.members and str(member.node) in status.since_ms
    }
    return join_times_ms.get(NodeId(member.node), min(join_times_ms.values(), default=None))


def _highest_common_format(latest: NodeStatus, statuses: Statuses) -> int:
    """Return the highest format version that all members support, or 0 if one is unreachable."""
    member_statuses = [statuses.get(NodeId(member.node)) for member in latest.members]
    return min(status.newest_format if isinstance(status, NodeStatus) else 0 for status in member_statuses)


def _list_newer_versions(latest: NodeStatus, statuses: Statuses) -> dict[int, set[ApplicationVersion]]:
    """Return each member's application versions that are newer than the active one."""
    active = latest.application_version
    return {
        member.node: {version for version in status.supported_application_versions if version.number > active.number}
        if active is not None and isinstance(status := statuses.get(NodeId(member.node)), NodeStatus)
        else set()
        for member in latest.members
    }


def _find_application_upgrade(latest: NodeStatus, statuses: Statuses) -> ApplicationVersion | None:
    """Return the newest application version that all members support, unless it is already active."""
    common = set.intersection(*_list_newer_versions(latest, statuses).values())
    # A node lists a version's present fingerprint before those that it only accepts, and `max` returns the first.
    preferred = [version for version in latest.supported_application_versions if version in common]
    return max((*preferred, *sorted(common)), key=lambda version: version.number, default=None)


def _runs_version(status: NodeStatus, version: ApplicationVersion | None) -> bool:
    """Return whether a node runs a version, if one is given. The node that has proposed it has added the schema."""
    active = status.application_version
    return version is None or (active is not None and ApplicationVersion(active.number, active.fingerprint) == version)


def _finalize_upgrade(options: GlobalOptions, config: Config, statuses: Statuses, deadline: float) -> None:
    latest = _latest_status(statuses)
    common_format = _highest_common_format(latest, statuses)
    reachable = [status for status in statuses.values() if isinstance(status, NodeStatus)]
    version = _find_application_upgrade(latest, statuses)
    newer_versions = _list_newer_versions(latest, statuses)
    if common_format and version is None and any(newer_versions.values()):
        installed = ", ".join(
            f"node {node} has {max(versions, default=latest.application_version)}"
            for node, versions in sorted(newer_versions.items())
        )
        fail(f"the members have different application code: {installed}. Upgrade them first. Nothing was changed")
    if common_format > latest.format or version is not None:
        apis = options.member_apis(config, latest.members, statuses)
        _prepare_snapshots(apis, latest, latest.members, deadline)
        _reconfigure(
            config,
            options,
            statuses,
            latest.members,
            latest.members,
            len(latest.members),
            deadline,
            _EpochVersions(common_format, version),
        )
        if version is not None:
            click.echo(f"application {version} is now active", err=True)
    elif not common_format:
        fail(
            f"cannot determine the versions of unreachable members ({describe_errors(statuses)}). Nothing was changed",
            EXIT_UNKNOWN,
        )
    elif max(status.newest_format for status in reachable) > common_format:
        outdated = ", ".join(
            f"node {status.node} runs {status.version}" for status in reachable if status.newest_format == common_format
        )
        fail(f"{outdated}, which does not support the new format; upgrade it first. Nothing was changed")
    else:
        click.echo(
            f"nothing to do: the cluster uses format {common_format}, the latest that its nodes support", err=True
        )
        if config.shared.application not in BUILTIN_APPS:
            click.echo(f"application {latest.application_version} is active; nodes load new code at startup", err=True)


def _target_member_ids(action: str, nodes: tuple[int, ...], config: Config, latest: NodeStatus) -> list[NodeId]:
    """Validate a membership change and return the resulting node IDs."""
    current = {member.node for member in latest.members}
    if action == "apply":
        return list(config.members)
    if not nodes or (action == "replace" and len(nodes) != 2):
        raise click.UsageError(f"Expected node IDs, for example: paxosctl member {action} 4 5")
    removed, added = {"add": ((), nodes), "remove": (nodes, ()), "replace": (nodes[:1], nodes[1:])}[action]
    if non_members := set(removed) - current:
        if set(removed) & current or set(added) - current:
            fail(f"node {min(non_members)} is not a member. Nothing was changed")
        # Not an error, so that the command is idempotent.
        click.echo(f"node {min(non_members)} is not a member", err=True)
    elif removed and (already_members := set(added) & current - set(removed)):
        fail(f"node {min(already_members)} is already a member and cannot replace another. Nothing was changed")
    target = (current - set(removed)) | set(added)
    if unknown := target - current - set(config.members):
        fail(f"node {min(unknown)} is not in {config.path}; add it to the file first. Nothing was changed")
    if len(target) % 2 == 0 and config.shared.engine != "primary-backup":
        fail(f"the cluster requires an odd number of members, got {len(target)}. Nothing was changed")
    return [NodeId(node) for node in sorted(target)]


def _apply_membership(
    options: GlobalOptions,
    config: Config,
    statuses: Statuses,
    deadline: float,
    configured_ids: Collection[int],
    nodes: list[NodeId],
) -> None:
    """Change the membership to `nodes`, in several steps if necessary."""
    step_ids = ""
    try:
        while step := _plan_step(config, statuses, nodes, configured_ids):
            latest = _latest_status(statuses)
            apis = options.member_apis(config, step.running, statuses)
            _wait_for_learners({node: apis[node] for node in step.joining}, latest, deadline)
            _check_addresses(step.running, latest.members)
            step_apis = {node: apis[node] for member in step.members if (node := NodeId(member.node)) in apis}
            if step.members != step.target:
                step_ids = ", ".join(map(str, step_apis))
                click.echo(f"changing the membership to {step_ids} first, so that a majority keeps the data", err=True)
            leaving = options.member_apis(config, step.leaving, statuses)
            _prepare_snapshots(leaving | step_apis, latest, step.members, deadline)
            versions = _EpochVersions(latest.format)
            _reconfigure(config, options, statuses, step.members, step.target, len(step_apis), deadline, versions)
            _print_removals(latest.members, step.members)
            if step.members == step.target:
                return
            statuses = _discover_statuses(options, config, configured_ids, deadline)
        latest = _latest_status(statuses)
        _wait_for_majority(options, config, latest, deadline)
    except SystemExit:
        if step_ids:
            click.echo(
                f"The change is incomplete, but the step to {step_ids} may have succeeded. Rerun the command to resume",
                err=True,
            )
        raise
    click.echo("nothing to do: the membership already matches", err=True)
    if not latest.epoch:
        click.echo(
            "These nodes bootstrapped this cluster and have not received state from any other nodes. "
            "To migrate a cluster, keep its members in the file until the new nodes have joined",
            err=True,
        )


def _print_removals(old_members: list[MemberStatus], new_members: list[MemberStatus]) -> None:
    """Name the members that a change has removed, or replaced with another data directory or address."""
    successors = {member.node: member for member in new_members}
    for old in old_members:
        new = successors.get(old.node)
        if new is None:
            click.echo(f"removed node {old.node} at {old.address}", err=True)
        elif new.storage_id != old.storage_id:
            click.echo(f"replaced the data directory of node {old.node}; the old one is no longer a member", err=True)
        elif new.address != old.address:
            click.echo(f"moved node {old.node} from {old.address} to {new.address}", err=True)


def _plan_step(
    config: Config, statuses: Statuses, nodes: list[NodeId], configured_ids: Collection[int]
) -> MembershipStep | None:
    try:
        return plan_membership_change(config, statuses, nodes, configured_ids)
    except ChangeRefusedError as refusal:
        _refuse(refusal)


def _check_addresses(running: list[MemberStatus], old_members: list[MemberStatus]) -> None:
    """Exit if the peer port of a new or moved member is unreachable.

    Earlier checks used only the HTTP port. If no member's peer port is reachable, a firewall probably blocks this host,
    and the check is skipped.
    """
    errors = {}
    for member in running if any(member not in old_members for member in running) else ():
        try:
            connect(parse_address(member.address), ADMIN_TIMEOUT_S).close()
        except OSError as error:
            errors[member] = describe_socket_error(error)
    for member, reason in errors.items():
        if member not in old_members and len(errors) < len(running):
            fail(
                f"node {member.node} cannot be reached at its peer address {member.address} ({reason}). "
                "Check the address and any firewalls. Nothing was changed",
                EXIT_UNKNOWN,
            )


def _wait_for_majority(options: GlobalOptions, config: Config, latest: NodeStatus, deadline: float) -> None:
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


def _wait_for_learners(apis: dict[NodeId, AdminClient], latest: NodeStatus, deadline: float) -> None:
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
    return "" if status.learner is None or status.learner.is_caught_up else _describe_progress(status.learner)


def _describe_progress(learner: LearnerStatus | None) -> str:
    if learner is not None and learner.is_caught_up:
        return "caught up"
    return (learner and learner.error) or "catching up"


def _prepare_snapshots(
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


def _reconfigure(
    config: Config,
    options: GlobalOptions,
    statuses: Statuses,
    target: list[MemberStatus],
    final_target: list[MemberStatus],
    live_count: int,
    deadline: float,
    versions: _EpochVersions,
) -> None:
    """Submit a reconfiguration and wait until `live_count` members are ready in the new epoch.

    The request is resubmitted in case the leader fails. A concurrent change is tolerated if it moves further toward
    `final_target`.
    """
    latest = _latest_status(statuses)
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
            and _runs_version(status, versions.application_version)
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
