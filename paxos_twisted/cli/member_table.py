"""The output of `paxosctl member list`."""

from typing import NoReturn

from rich.table import Table

from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.admin.schemas import MemberStatus, NodeStatus
from paxos_twisted.cli.command_line import (
    EXIT_OK,
    GlobalOptions,
    print_json,
)
from paxos_twisted.cli.member_statuses import (
    STARTING_ERROR,
    detect_split_cluster,
    find_application_upgrade,
    highest_common_format,
    latest_status,
)
from paxos_twisted.cli.reconfigure import describe_progress
from paxos_twisted.cli.tables import format_elapsed, print_uncropped
from paxos_twisted.common.console import make_console
from paxos_twisted.common.time_format import format_time
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config


def print_members(
    options: GlobalOptions, config: Config, statuses: Statuses, previous_epoch: int | None = None
) -> NoReturn:
    """Print the members and exit. With `previous_epoch`, JSON output also reports whether the epoch changed."""
    latest = latest_status(statuses)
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
            note = describe_progress(status.learner)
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
    if conflict := detect_split_cluster(statuses):
        console.print(f"\nWarning: {conflict}.")
    member_statuses = [statuses.get(node) for node in members]
    if latest.epoch and not any(
        isinstance(status, NodeStatus) or status is STARTING_ERROR for status in member_statuses
    ):
        console.print(
            "\nNone of these members is reachable. The membership may have changed; try a newer configuration."
        )
    common_format = highest_common_format(latest, statuses)
    if common_format > latest.format:
        console.print(f"\nAll members support format {common_format}. To enable it, run: paxosctl upgrade finalize")
    if (version := find_application_upgrade(latest, statuses)) is not None:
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
