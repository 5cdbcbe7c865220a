"""Terminal rendering of cluster status and check results."""

from collections.abc import Mapping, Sequence, Set
from typing import Final

from rich import box
from rich.console import Console, ConsoleOptions, Group, JustifyMethod, RenderableType, RenderResult
from rich.segment import Segments
from rich.table import Table
from rich.text import Text

from paxos_twisted.admin.admin_client import NodeError, NodeNotListeningError, find_leader, select_current
from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS, CheckResult, Verdict, is_available, is_leaderless
from paxos_twisted.admin.schemas import NodeStatus, PeerStatus
from paxos_twisted.common.console import make_console
from paxos_twisted.common.types import NodeId, Role
from paxos_twisted.consensus.engine import DiskState

HASH_DIGITS: Final = 8
"""The number of state hash digits to display."""

VERDICT_STYLES: Final[Mapping[str, str]] = {
    Verdict.OK: "green",
    Verdict.VIOLATION: "bold red",
    Verdict.UNKNOWN: "yellow",
    Verdict.OVER_LIMIT: "yellow",
    Verdict.SKIPPED: "dim",
}

COLUMNS: Final[Mapping[str, JustifyMethod]] = {
    "node": "right",
    "role": "left",
    "round": "right",
    "slots": "right",
    "peers": "left",
    "disk": "right",
    "sessions": "right",
    "hash": "left",
    "up": "right",
}
"""The node table's columns and their alignment."""

OPTIONAL_COLUMNS: Final = ("sessions", "up", "round", "disk", "peers")
"""Columns to drop on a narrow terminal, in order."""

PIPE_WIDTH: Final = 100_000
"""The width of a table outside a terminal, which no row reaches."""

UNBOUNDED_WIDTH: Final = 1000
"""A width large enough to measure any table without wrapping."""

ACCESS_PROBLEMS: Final = "firewalls, tunnels and certificates"
"""The usual reasons that a running node is unreachable."""

Statuses = Mapping[NodeId, NodeStatus | NodeError]


def render_cluster_status(
    name: str, statuses: Statuses, process_states: Mapping[NodeId, str] | None = None
) -> RenderableType:
    """Render a summary line, the node table and any warnings.

    Args:
        name: The cluster name.
        statuses: Each node's status or error.
        process_states: Each node's process state, if the cluster runs on this host.
    """
    reachable = {node: status for node, status in statuses.items() if isinstance(status, NodeStatus)}
    states = process_states or {}
    starting = {
        node
        for node, status in statuses.items()
        if isinstance(status, NodeNotListeningError) and states.get(node) == "running"
    }
    max_adu = max((status.adu for status in reachable.values()), default=-1)
    diverged = _find_diverged_hashes(reachable)
    rows = [
        {"node": Text(str(node)), "role": Text("◌ starting", "yellow")}
        if node in starting
        else {"node": Text(str(node), "red"), "role": _render_unreachable_role(states.get(node))}
        if isinstance(status, NodeError)
        else _render_node_row(status, max_adu, status.state_hash.digest in diverged)
        for node, status in statuses.items()
    ]
    verdict, advice = _assess_cluster(statuses, reachable, starting, states)
    return Group(
        _render_title(name, statuses, reachable, starting, verdict),
        _NodeTable(rows),
        *_render_warnings(statuses, reachable, starting, advice),
    )


class _NodeTable:
    """A node table that drops optional columns to fit the terminal."""

    def __init__(self, rows: Sequence[Mapping[str, Text]]) -> None:
        self._rows = rows

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        columns = [column for column in COLUMNS if any(column in row for row in self._rows)]
        table = self._build_table(columns)
        for optional in OPTIONAL_COLUMNS:
            if console.measure(table, options=options.update(width=UNBOUNDED_WIDTH)).maximum <= options.max_width:
                break
            columns = [column for column in columns if column != optional]
            table = self._build_table(columns)
        yield table

    def _build_table(self, columns: Sequence[str]) -> Table:
        table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
        for column in columns:
            table.add_column(column, justify=COLUMNS[column], no_wrap=True)
        for row in self._rows:
            table.add_row(*(row.get(column, "") for column in columns))
        return table


def render_checks(checks: Sequence[CheckResult]) -> Table:
    """Render one row per check, with its verdict symbol, name and details."""
    table = Table.grid(padding=(0, 1))
    table.add_column(no_wrap=True)
    table.add_column(no_wrap=True)
    table.add_column(style="dim", overflow="fold")
    for check in checks:
        symbol = VERDICT_SYMBOLS[check.verdict]
        style = VERDICT_STYLES[check.verdict]
        details = Text(check.text, style="" if check.verdict is Verdict.OK else style)
        table.add_row(Text(symbol, style=style), Text(check.name), details)
    return table


def print_uncropped(console: Console, table: Table) -> None:
    """Print a table whose cells are useless unless whole, such as addresses and times, even on a narrow terminal."""
    console.print(Segments(console.render(table, console.options.update(width=UNBOUNDED_WIDTH))), crop=False)


def print_table(table: Table, console: Console | None = None) -> None:
    """Print a table without losing any text.

    On a terminal, a long word continues on the next line instead of ending in an ellipsis. In a pipe or a file, a row
    is one line however long it is, so that `grep` finds a whole key together with the rest of its row.
    """
    console = console or make_console()
    for column in table.columns:
        column.overflow = "fold"
    if console.is_terminal:
        console.print(table)
        return
    for line in console.render_lines(table, console.options.update(width=PIPE_WIDTH), pad=False):
        text = Text.assemble(*((segment.text, segment.style or "") for segment in line))
        text.rstrip()  # Otherwise, one long cell would pad every row to its width.
        console.print(text, soft_wrap=True)


def format_elapsed(seconds: float) -> str:
    """Format a duration compactly, such as "3.2 s", "2 min" or "4 d"."""
    if seconds < 10:
        return f"{seconds:.1f} s"
    for length, unit in ((86_400, "d"), (3_600, "h"), (60, "min")):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"


def format_size(size_bytes: int) -> str:
    """Format a byte count with a decimal unit."""
    value = float(size_bytes)
    for unit in ("B", "kB", "MB", "GB"):
        if value < 1000:
            return f"{value:.0f} {unit}" if value >= 10 or unit == "B" else f"{value:.1f} {unit}"
        value /= 1000
    return f"{value:.1f} TB"


def _render_title(
    name: str, statuses: Statuses, reachable: Mapping[NodeId, NodeStatus], starting: Set[NodeId], verdict: Text
) -> Text:
    any_status = next(iter(reachable.values()), None)
    details = [f"{len(statuses)} nodes"]
    if any_status is not None:
        details += [any_status.engine, any_status.application]
    text = Text.assemble((name, "bold"), "  ", (" · ".join(detail for detail in details if detail), "dim"), "  ")
    text.append(verdict)
    unreachable_count = len(statuses) - len(reachable) - len(starting)
    if unreachable_count:
        text.append(f"  {unreachable_count} of {len(statuses)} unreachable", "red")
    return text


def _assess_cluster(
    statuses: Statuses, reachable: Mapping[NodeId, NodeStatus], starting: Set[NodeId], states: Mapping[NodeId, str]
) -> tuple[Text, str]:
    """Return the cluster's state, and advice or "".

    A failure to connect from here says nothing about a node, because firewalls and closed tunnels also refuse
    connections. A node counts as down only if its process is known to be stopped, or if its port refuses a peer.
    """
    missing = statuses.keys() - reachable.keys() - starting
    links = [(NodeId(int(peer)), link) for status in reachable.values() for peer, link in status.peers.items()]
    hidden = missing & {peer for peer, link in links if link.is_responsive}
    stopped = missing & {node for node, state in states.items() if state in ("exited", "paused")}
    hidden -= stopped
    down = stopped | ((missing - hidden) & {peer for peer, link in links if link.connection_refused})
    quorum_size = len(statuses) // 2 + 1
    advice = ""
    if hidden:
        nodes = f"node{'s' * (len(hidden) > 1)} {', '.join(map(str, sorted(hidden)))}"
        advice = f"Unreachable from here, but answering other nodes: {nodes}. Check {ACCESS_PROBLEMS}."

    leader = find_leader(reachable.values())
    followers = [status for status in reachable.values() if status.ready and status.leader in hidden]
    if leader is not None:
        verdict = Text(f"★ leader: node {leader}", "bold green" if reachable[leader].ready else "bold yellow")
    elif followers and not is_leaderless(followers):
        verdict = Text(f"★ leader: node {max(followers, key=lambda status: status.round).leader}", "bold yellow")
    elif len(statuses) - len(down) < quorum_size:
        verdict = Text("no quorum", "bold red")
        advice = f"The cluster is unavailable until {quorum_size} of {len(statuses)} nodes are running."
    elif len(statuses) - len(missing - hidden) < quorum_size:
        verdict = Text("state unknown", "bold red")
        advice = f"Too few nodes are reachable from here. If they are running, check {ACCESS_PROBLEMS}."
    elif is_available(reachable.values()):
        verdict = Text("available (leaderless)", "bold green")
    elif starting or any(status.is_starting for status in reachable.values()):
        verdict = Text("starting …", "bold yellow")
    elif hidden:
        verdict = Text("state unknown", "bold red")
    else:
        verdict = Text("unavailable" if is_leaderless(reachable.values()) else "no leader", "bold red")
    return verdict, advice


def _render_node_row(status: NodeStatus, max_adu: int, is_diverged: bool) -> dict[str, Text]:
    role = {
        Role.LEADER: Text("★ leader", "bold green" if status.ready else "bold yellow"),
        Role.CANDIDATE: Text("◌ candidate", "yellow"),
        Role.FOLLOWER: Text("  follower"),
        Role.REPLICA: Text("● replica", "bold green"),
    }.get(status.role, Text(f"◌ {status.role}", "yellow"))
    if not status.ready and status.role != Role.LEADER:
        role = Text(f"◌ {status.role}", "yellow")  # The node has no leader or is catching up.
    disk_style = "" if status.disk.state == DiskState.GOOD else "bold red"
    disk = format_size(status.disk.bytes) if status.disk.state == DiskState.GOOD else status.disk.state
    digest = status.state_hash.digest[:HASH_DIGITS] or "-"
    round_cell = {"round": Text(str(status.round))} if status.round >= 0 else {}  # Leaderless engines have no rounds.
    return {
        "node": Text(str(status.node)),
        "role": role,
        **round_cell,
        "slots": _render_slots(status, max_adu),
        "peers": _render_peers(status.peers),
        "disk": Text(disk, disk_style),
        "sessions": Text(f"{status.sessions:,}"),
        "hash": Text(digest, "bold red" if is_diverged else "cyan"),
        "up": Text(format_elapsed(status.uptime_s), "dim"),
    }


def _render_slots(status: NodeStatus, max_adu: int) -> Text:
    """Render the number of decided slots, with any replication lag and apply lag."""
    text = Text(f"{status.adu + 1:,}")
    if status.adu < max_adu:
        text.append(f" -{max_adu - status.adu:,}", "yellow")
    if status.applied < status.adu:
        text.append(f" ({status.adu - status.applied:,} to apply)", "yellow")
    return text


def _render_peers(peers: Mapping[str, PeerStatus]) -> Text:
    """Render the peer IDs, flagging disconnected and suspected peers, and the highest round-trip time."""
    text = Text()
    max_rtt_ms: float | None = None
    for peer, peer_status in sorted(peers.items(), key=lambda item: int(item[0])):
        if not peer_status.up:
            text.append(f"✗{peer} ", "red")
        elif peer_status.suspected:
            text.append(f"?{peer} ", "yellow")
        else:
            text.append(f"{peer} ", "green")
            if peer_status.rtt_ms is not None:
                max_rtt_ms = max(peer_status.rtt_ms, max_rtt_ms or 0.0)
    if max_rtt_ms is not None:
        text.append(f" {max_rtt_ms:.1f} ms", "dim")
    return text


def _render_unreachable_role(state: str | None) -> Text:
    if state == "paused":
        return Text("❄ paused", "blue")
    return Text("✗ dead" if state == "exited" else "✗ unreachable", "red")


def _find_diverged_hashes(reachable: Mapping[NodeId, NodeStatus]) -> set[str]:
    """Return the state hashes that differ from another node's hash for the same slot."""
    digests: dict[int, set[str]] = {}
    for status in reachable.values():
        if status.state_hash.digest:
            digests.setdefault(status.state_hash.slot, set()).add(status.state_hash.digest)
    return {digest for slot_digests in digests.values() if len(slot_digests) > 1 for digest in slot_digests}


def _render_warnings(
    statuses: Statuses, reachable: Mapping[NodeId, NodeStatus], starting: Set[NodeId], advice: str
) -> list[Text]:
    warnings: list[Text] = []
    for node, status in statuses.items():
        if isinstance(status, NodeError) and node not in starting:
            warnings.append(Text(f" node {node}: {status}", "red"))
    if advice:
        warnings.append(Text(f" {advice}", "yellow"))
    warnings += [Text(f" {text}", "yellow") for text in _describe_link_errors(reachable)]
    for node in sorted(reachable.keys() - select_current(reachable).keys()):
        warnings.append(Text(f" node {node} is left over from before a restore or forced recovery", "red"))
    for node, status in reachable.items():
        if status.not_ready and status.not_ready not in status.findings:
            warnings.append(Text(f" node {node} is not ready: {status.not_ready}", "yellow"))
        warnings += [Text(f" node {node}: {finding}", "yellow") for finding in status.findings]
        if status.faults:
            warnings.append(Text(f" node {node} has message faults: {'; '.join(status.faults)}", "magenta"))
    return warnings


def _describe_link_errors(reachable: Mapping[NodeId, NodeStatus]) -> list[str]:
    """Describe failed peer connections, omitting those refused by nodes already reported as down."""
    nodes_by_error: dict[str, list[str]] = {}
    for node, status in reachable.items():
        for peer, peer_status in status.peers.items():
            is_dead = peer_status.connection_refused and NodeId(int(peer)) not in reachable
            if peer_status.error and not is_dead:
                nodes_by_error.setdefault(f"cannot reach node {peer}: {peer_status.error}", []).append(str(node))
    return [f"node{'s' * (len(nodes) > 1)} {', '.join(nodes)} {text}" for text, nodes in nodes_by_error.items()]
