"""What people see of a cluster: tables of nodes and of checks."""

from collections.abc import Mapping, Sequence, Set
from typing import Final

from rich import box
from rich.console import Console, ConsoleOptions, Group, JustifyMethod, RenderableType, RenderResult
from rich.table import Table
from rich.text import Text

from paxos_twisted.admin.admin_client import NobodyListens, NodeError, NodeStatus, PeerStatus, who_leads
from paxos_twisted.admin.consistency_check import MARKS, Check, Verdict, is_leaderless, is_served
from paxos_twisted.common.address import REFUSED
from paxos_twisted.common.types import NodeId

HASH_DIGITS: Final = 8
"""Of a state hash, as people compare them by eye."""

STYLES: Final[Mapping[str, str]] = {
    Verdict.OK: "green",
    Verdict.VIOLATION: "bold red",
    Verdict.UNKNOWN: "yellow",
    Verdict.MISSED: "yellow",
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
"""Of the table of nodes, and the side at which each is aligned."""

DISPENSABLE: Final = ("sessions", "up", "round", "disk", "peers")
"""Columns that a narrow terminal does not show, the first to go first."""

UNBOUNDED: Final = 1000
"""Wider than any table of ours."""

Statuses = Mapping[NodeId, NodeStatus | NodeError]


def cluster_screen(name: str, statuses: Statuses, processes: Mapping[NodeId, str] | None = None) -> RenderableType:
    """All nodes of a cluster, and whatever is remarkable below.

    Args:
        processes: the state of each node's process, when it runs on this machine.
    """
    known = {node: status for node, status in statuses.items() if isinstance(status, NodeStatus)}
    states = processes or {}
    starting = {
        node for node, status in statuses.items() if isinstance(status, NobodyListens) and states.get(node) == "running"
    }
    highest = max((status.adu for status in known.values()), default=-1)
    odd = _odd_hashes(known)
    rows = [
        {"node": Text(str(node)), "role": Text("◌ starting", "yellow")}
        if node in starting
        else {"node": Text(str(node), "red"), "role": _role_of_silent(states.get(node))}
        if isinstance(status, NodeError)
        else _node_row(status, highest, status.state_hash.digest in odd)
        for node, status in statuses.items()
    ]
    return Group(_title(name, statuses, known, starting), _Nodes(rows), *_remarks(statuses, known, starting))


class _Nodes:
    """The table of nodes. Where it is too wide for the terminal, columns are left out rather than cut."""

    def __init__(self, rows: Sequence[Mapping[str, Text]]) -> None:
        self._rows = rows

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        columns = [column for column in COLUMNS if any(column in row for row in self._rows)]
        table = self._table(columns)
        for dispensable in DISPENSABLE:
            if console.measure(table, options=options.update(width=UNBOUNDED)).maximum <= options.max_width:
                break
            columns = [column for column in columns if column != dispensable]
            table = self._table(columns)
        yield table

    def _table(self, columns: Sequence[str]) -> Table:
        table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
        for column in columns:
            table.add_column(column, justify=COLUMNS[column], no_wrap=True)
        for row in self._rows:
            table.add_row(*(row.get(column, "") for column in columns))
        return table


def checks_table(checks: Sequence[Check]) -> Table:
    """One line a check: a mark, what was looked at, what was seen."""
    table = Table.grid(padding=(0, 1))
    table.add_column(no_wrap=True)
    table.add_column(no_wrap=True)
    table.add_column(style="dim", overflow="fold")
    for check in checks:
        mark, style = MARKS[check.verdict], STYLES[check.verdict]
        seen = Text(check.text, style="" if check.verdict is Verdict.OK else style)
        table.add_row(Text(mark, style=style), Text(check.name), seen)
    return table


def duration(seconds: float) -> str:
    """A time as short as it can be said: 3.2 s, 45 s, 2 min, 3 h, 4 d."""
    if seconds < 10:
        return f"{seconds:.1f} s"
    for length, unit in ((86_400, "d"), (3_600, "h"), (60, "min")):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"


def size(count: int) -> str:
    """Bytes with a unit that fits."""
    value = float(count)
    for unit in ("B", "kB", "MB", "GB"):
        if value < 1000:
            return f"{value:.0f} {unit}" if value >= 10 or unit == "B" else f"{value:.1f} {unit}"
        value /= 1000
    return f"{value:.1f} TB"


def _title(name: str, statuses: Statuses, known: Mapping[NodeId, NodeStatus], starting: Set[NodeId]) -> Text:
    any_status = next(iter(known.values()), None)
    words = [f"{len(statuses)} nodes"]
    if any_status is not None:
        words += [any_status.engine, any_status.application]
    text = Text.assemble((name, "bold"), "  ", (" · ".join(word for word in words if word), "dim"), "  ")
    leader = who_leads(known.values())
    if leader is not None:
        text.append(f"★ node {leader} leads", "bold green")
    elif _lacks_majority(statuses, known, starting):
        text.append("no majority", "bold red")
    elif is_served(known.values()):
        text.append("every node serves", "bold green")
    elif starting or any(status.is_starting for status in known.values()):
        text.append("starting …", "bold yellow")
    else:
        text.append("no node serves" if is_leaderless(known.values()) else "no leader", "bold red")
    missing = len(statuses) - len(known) - len(starting)
    if missing:
        text.append(f"  {missing} of {len(statuses)} do not answer", "red")
    return text


def _lacks_majority(statuses: Statuses, known: Mapping[NodeId, NodeStatus], starting: Set[NodeId]) -> bool:
    """Whether too few nodes answer us to decide anything, or soon will. (One that leads knows better.)"""
    return who_leads(known.values()) is None and len(known) + len(starting) <= len(statuses) // 2


def _node_row(status: NodeStatus, highest: int, is_odd: bool) -> dict[str, Text]:
    role = {
        "leader": Text("★ leader", "bold green"),
        "candidate": Text("◌ candidate", "yellow"),
        "follower": Text("  follower"),
        "replica": Text("● replica", "bold green"),
    }.get(status.role, Text(f"◌ {status.role}", "yellow"))
    if not status.ready and status.role != "leader":
        role = Text(f"◌ {status.role}", "yellow")  # it knows no leader, or lacks slots
    disk_style = "" if status.disk.state == "good" else "bold red"
    disk = size(status.disk.bytes) if status.disk.state == "good" else status.disk.state
    digest = status.state_hash.digest[:HASH_DIGITS] or "-"
    rounds = {"round": Text(str(status.round))} if status.round >= 0 else {}  # where nobody leads there are none
    return {
        "node": Text(str(status.node)),
        "role": role,
        **rounds,
        "slots": _slots(status, highest),
        "peers": _peers(status.peers),
        "disk": Text(disk, disk_style),
        "sessions": Text(f"{status.sessions:,}"),
        "hash": Text(digest, "bold red" if is_odd else "cyan"),
        "up": Text(duration(status.uptime_s), "dim"),
    }


def _slots(status: NodeStatus, highest: int) -> Text:
    """How many are decided, as this node knows; and what it lacks."""
    text = Text(f"{status.adu + 1:,}")
    if status.adu < highest:
        text.append(f" -{highest - status.adu:,}", "yellow")
    if status.applied < status.adu:
        text.append(f" ({status.adu - status.applied:,} to apply)", "yellow")
    return text


def _peers(peers: Mapping[str, PeerStatus]) -> Text:
    """Their ids, marked when something is wrong, and the longest round trip."""
    text = Text()
    slowest: float | None = None
    for peer, seen in sorted(peers.items(), key=lambda item: int(item[0])):
        if not seen.up:
            text.append(f"✗{peer} ", "red")
        elif seen.suspected:
            text.append(f"?{peer} ", "yellow")
        else:
            text.append(f"{peer} ", "green")
            if seen.rtt_ms is not None:
                slowest = max(seen.rtt_ms, slowest or 0.0)
    if slowest is not None:
        text.append(f" {slowest:.1f} ms", "dim")
    return text


def _role_of_silent(state: str | None) -> Text:
    if state == "frozen":
        return Text("❄ frozen", "blue")
    return Text("✗ dead" if state == "gone" else "✗ silent", "red")


def _odd_hashes(known: Mapping[NodeId, NodeStatus]) -> set[str]:
    """Digests that differ from another one of the same slot."""
    digests: dict[int, set[str]] = {}
    for status in known.values():
        if status.state_hash.digest:
            digests.setdefault(status.state_hash.slot, set()).add(status.state_hash.digest)
    return {digest for of_slot in digests.values() if len(of_slot) > 1 for digest in of_slot}


def _remarks(statuses: Statuses, known: Mapping[NodeId, NodeStatus], starting: Set[NodeId]) -> list[Text]:
    remarks: list[Text] = []
    for node, status in statuses.items():
        if isinstance(status, NodeError) and node not in starting:
            remarks.append(Text(f" node {node}: {status}", "red"))
    if _lacks_majority(statuses, known, starting):
        needed = len(statuses) // 2 + 1
        remarks.append(Text(f" Clients are answered again when {needed} of the {len(statuses)} nodes run.", "yellow"))
    remarks += [Text(f" {text}", "yellow") for text in _lost_links(known)]
    for node, status in known.items():
        if status.not_ready and status.not_ready not in status.findings:
            remarks.append(Text(f" node {node} is not ready: {status.not_ready}", "yellow"))
        remarks += [Text(f" node {node}: {finding}", "yellow") for finding in status.findings]
        if status.faults:
            remarks.append(Text(f" node {node} has message faults: {'; '.join(status.faults)}", "magenta"))
    return remarks


def _lost_links(known: Mapping[NodeId, NodeStatus]) -> list[str]:
    """Why nodes do not reach others. That a dead one refuses connections is said already."""
    told: dict[str, list[str]] = {}
    for node, status in known.items():
        for peer, seen in status.peers.items():
            is_dead = seen.trouble == REFUSED and NodeId(int(peer)) not in known
            if seen.trouble and not is_dead:
                told.setdefault(f"cannot reach node {peer}: {seen.trouble}", []).append(str(node))
    return [f"node{'s' * (len(nodes) > 1)} {', '.join(nodes)} {text}" for text, nodes in told.items()]
