"""`paxosctl log`, which lists decided slots and compares them between nodes."""

from collections.abc import Mapping
from typing import Final

import click
from rich import box
from rich.table import Table

from paxos_twisted.admin.admin_client import AdminClient, NodeError, query_all
from paxos_twisted.admin.schemas import LogEntry, LogPage
from paxos_twisted.cli.command_line import (
    EXIT_OK,
    EXIT_UNKNOWN,
    EXIT_VIOLATION,
    GlobalOptions,
    fail,
    pass_options,
    print_json,
    select_nodes,
)
from paxos_twisted.cli.tables import print_table
from paxos_twisted.common.types import NodeId

SLOTS_MAX: Final = 100_000

MergedLog = dict[LogEntry, list[NodeId]]
"""The entries of one log in slot order, with the nodes that hold each. A slot recurs only if nodes disagree."""


@click.command()
@click.argument("node", default="all")
@click.option("--from", "first", type=click.IntRange(0), metavar="SLOT", help="First slot. Default: list the latest.")
@click.option(
    "-n", "--count", type=click.IntRange(1, SLOTS_MAX), default=50, show_default=True, help="Number of slots."
)
@pass_options
def log(options: GlobalOptions, node: str, first: int | None, count: int) -> None:
    """List decided slots and compare them between nodes.

    NODE is a node ID or "all". Each slot is listed with the nodes that have applied it and not yet compacted it. With
    EPaxos, each node's own execution order is listed.
    """
    config = options.config()
    apis = options.apis(config)
    selected = [apis[node_id] for node_id in select_nodes(config, node)]
    statuses = query_all(selected, AdminClient.status)
    errors = {node_id: status for node_id, status in statuses.items() if isinstance(status, NodeError)}
    if first is None:
        applied = [status.applied for status in statuses.values() if not isinstance(status, NodeError)]
        first = max(max(applied, default=0) + 1 - count, 0)
    pages = query_all([api for api in selected if api.node not in errors], lambda api: api.read_log(first, count))
    errors |= {node_id: page for node_id, page in pages.items() if isinstance(page, NodeError)}
    logs = merge_logs({node_id: page for node_id, page in pages.items() if isinstance(page, LogPage)})
    if options.is_json:
        print_json({"nodes": {str(node_id): page for node_id, page in sorted({**pages, **errors}.items())}})
    else:
        for merged in logs:
            print_table(_render_log(merged))
        if not logs and len(errors) < len(selected):
            click.echo(f"no slots from {first} onward are retained", err=True)
        for node_id, error in sorted(errors.items()):
            click.echo(f"node {node_id}: {error}", err=True)
    if conflicts := [slot for merged in logs for slot in find_conflicts(merged)]:
        fail(f"the nodes do NOT agree on slot {min(conflicts)}", EXIT_VIOLATION)
    raise SystemExit(EXIT_UNKNOWN if errors else EXIT_OK)


def merge_logs(pages: Mapping[NodeId, LogPage]) -> list[MergedLog]:
    """Merge the pages that belong to the same log, and omit empty logs."""
    logs: dict[str, MergedLog] = {}
    for node, page in sorted(pages.items()):
        for entry in page.entries:
            logs.setdefault(page.log_id, {}).setdefault(entry, []).append(node)
    return [dict(sorted(merged.items(), key=lambda item: item[0].slot)) for merged in logs.values()]


def find_conflicts(merged: MergedLog) -> set[int]:
    """Return the slots in which nodes hold different commands. Descriptions may differ between versions."""
    checksums: dict[int, int] = {}
    return {entry.slot for entry in merged if checksums.setdefault(entry.slot, entry.checksum) != entry.checksum}


def find_duplicates(merged: MergedLog) -> dict[LogEntry, int]:
    """Map each entry that repeats the client and sequence number of an earlier listed slot to that slot."""
    first_slots: dict[tuple[str, int], int] = {}
    return {
        entry: first
        for entry in merged
        if entry.client and (first := first_slots.setdefault((entry.client, entry.seq), entry.slot)) != entry.slot
    }


def _render_log(merged: MergedLog) -> Table:
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    table.add_column("slot", justify="right", no_wrap=True)
    table.add_column("nodes", no_wrap=True)
    table.add_column("client/seq", style="dim", no_wrap=True)
    table.add_column("command", overflow="fold")
    conflicts = find_conflicts(merged)
    duplicates = find_duplicates(merged)
    for entry, nodes in merged.items():
        table.add_row(
            str(entry.slot),
            " ".join(map(str, nodes)),
            entry.client and f"{entry.client[:8]}/{entry.seq}",
            f"(duplicate of slot {duplicates[entry]}) {entry.command}" if entry in duplicates else entry.command,
            style="bold red" if entry.slot in conflicts else "",
        )
    return table
