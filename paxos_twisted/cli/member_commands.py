"""`paxosctl member` and `paxosctl upgrade`: membership changes and upgrades."""

import sqlite3
import time
from collections.abc import Collection
from typing import NoReturn

import click

from paxos_twisted.admin.admin_client import describe_errors
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.admin.membership_plan import (
    ChangeRefusedError,
    MembershipStep,
    plan_membership_change,
)
from paxos_twisted.admin.schemas import MemberStatus, NodeStatus
from paxos_twisted.apps.registry import BUILTIN_APPS, find_application
from paxos_twisted.cli.command_line import (
    EXIT_CODES_HELP,
    EXIT_UNKNOWN,
    DurationType,
    GlobalOptions,
    exit_with_problems,
    fail,
    pass_options,
)
from paxos_twisted.cli.member_statuses import (
    detect_split_cluster,
    discover_statuses,
    find_application_upgrade,
    highest_common_format,
    latest_status,
    list_newer_versions,
    refuse,
)
from paxos_twisted.cli.member_table import print_members
from paxos_twisted.cli.reconfigure import (
    EpochVersions,
    prepare_snapshots,
    reconfigure,
    wait_for_learners,
    wait_for_majority,
)
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.format_version import describe_incompatibility
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.resolver import connect
from paxos_twisted.common.socket_errors import describe_socket_error
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config, ConfigError
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.storage import directory
from paxos_twisted.storage.errors import StoreError, describe_error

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
    print_members(options, config, discover_statuses(options, config))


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
    statuses = discover_statuses(options, config, configured_ids, deadline - wait / 2)
    if conflict := detect_split_cluster(statuses):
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
            _target_member_ids(action, nodes, config, latest_status(statuses)),
        )
    print_members(options, config, discover_statuses(options, config), latest_status(statuses).epoch)


def _finalize_upgrade(options: GlobalOptions, config: Config, statuses: Statuses, deadline: float) -> None:
    latest = latest_status(statuses)
    common_format = highest_common_format(latest, statuses)
    reachable = [status for status in statuses.values() if isinstance(status, NodeStatus)]
    version = find_application_upgrade(latest, statuses)
    newer_versions = list_newer_versions(latest, statuses)
    if common_format and version is None and any(newer_versions.values()):
        installed = ", ".join(
            f"node {node} has {max(versions, default=latest.application_version)}"
            for node, versions in sorted(newer_versions.items())
        )
        fail(f"the members have different application code: {installed}. Upgrade them first. Nothing was changed")
    if common_format > latest.format or version is not None:
        apis = options.member_apis(config, latest.members, statuses)
        prepare_snapshots(apis, latest, latest.members, deadline)
        reconfigure(
            config,
            options,
            statuses,
            latest.members,
            latest.members,
            len(latest.members),
            deadline,
            EpochVersions(common_format, version),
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
            latest = latest_status(statuses)
            apis = options.member_apis(config, step.running, statuses)
            wait_for_learners({node: apis[node] for node in step.joining}, latest, deadline)
            _check_addresses(step.running, latest.members)
            step_apis = {node: apis[node] for member in step.members if (node := NodeId(member.node)) in apis}
            if step.members != step.target:
                step_ids = ", ".join(map(str, step_apis))
                click.echo(f"changing the membership to {step_ids} first, so that a majority keeps the data", err=True)
            leaving = options.member_apis(config, step.leaving, statuses)
            prepare_snapshots(leaving | step_apis, latest, step.members, deadline)
            versions = EpochVersions(latest.format)
            reconfigure(config, options, statuses, step.members, step.target, len(step_apis), deadline, versions)
            _print_removals(latest.members, step.members)
            if step.members == step.target:
                return
            statuses = discover_statuses(options, config, configured_ids, deadline)
        latest = latest_status(statuses)
        wait_for_majority(options, config, latest, deadline)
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
        refuse(refusal)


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
