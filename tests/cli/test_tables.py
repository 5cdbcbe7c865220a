"""Tests for the terminal rendering of cluster status."""

import io

import pytest
from rich.console import Console, RenderableType

from paxos_twisted.admin.admin_client import NodeError, NodeNotListeningError, NodeUnreachableError
from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.admin.schemas import DiskStatus, NodeStatus, PeerStatus, SlotCounts
from paxos_twisted.cli.tables import format_elapsed, format_size, render_checks, render_cluster_status
from paxos_twisted.common.types import NodeId
from tests.admin.statuses import UNREACHABLE, Statuses, make_status, make_statuses

UNRESOLVED_PEER = PeerStatus(error="db3 cannot be resolved")


def to_text(renderable: RenderableType, width: int = 80) -> str:
    console = Console(file=io.StringIO(), width=width, color_system=None)
    console.print(renderable)
    assert isinstance(console.file, io.StringIO)
    return console.file.getvalue()


def test_healthy_cluster_fits_80_columns() -> None:
    text = to_text(render_cluster_status("test", make_statuses()))
    assert "★ leader: node 1" in text
    assert "test  3 nodes · multipaxos · bank" in text
    assert "…" not in text
    assert text.count("abcdef01") == 3


def test_five_leaderless_nodes_fit_without_round_column() -> None:
    replicas: Statuses = {}
    for node in range(1, 6):
        peers = {str(peer): PeerStatus(up=True, rtt_ms=5.2) for peer in range(1, 6) if peer != node}
        replicas[NodeId(node)] = make_status(
            node, slots=1012, engine="epaxos", role="replica", leader=node, round=-1, peers=peers, uptime_s=15.0
        )
    text = to_text(render_cluster_status("test", replicas))
    assert "available (leaderless)" in text
    assert "round" not in text
    assert "…" not in text


@pytest.mark.parametrize(
    ("width", "missing"),
    [(100, ""), (80, "sessions"), (65, "sessions up round"), (40, "sessions up round disk peers")],
)
def test_narrow_terminal_drops_columns_without_truncating(width: int, missing: str) -> None:
    peers = {str(peer): PeerStatus(up=True, rtt_ms=12.5) for peer in range(2, 8)}
    text = to_text(render_cluster_status("test", {NodeId(n): make_status(n, peers=peers) for n in range(1, 8)}), width)
    assert "…" not in text
    header = next(line for line in text.splitlines() if "role" in line).split()
    assert {"node", "role", "slots", "hash"} <= set(header)
    assert set(missing.split()) == {"round", "peers", "disk", "sessions", "up"} - set(header)


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos"])
def test_quorum_loss_shows_required_node_count(engine: str) -> None:
    peers = dict.fromkeys("13", PeerStatus(connection_refused=True))
    survivor = make_status(2, engine=engine, role="replica" if engine == "epaxos" else "follower", peers=peers)
    text = to_text(render_cluster_status("test", make_statuses(n1=UNREACHABLE, n2=survivor, n3=UNREACHABLE)))
    assert "no quorum  2 of 3 unreachable" in text
    assert "The cluster is unavailable until 2 of 3 nodes are running." in text


def test_stopped_local_processes_prove_quorum_loss() -> None:
    statuses = make_statuses(n1=UNREACHABLE, n2=UNREACHABLE, n3=UNREACHABLE)
    assert "no quorum" in to_text(render_cluster_status("test", statuses, {NodeId(1): "exited", NodeId(2): "paused"}))


@pytest.mark.parametrize(
    ("second", "third", "title"),
    [
        (UNREACHABLE, UNREACHABLE, "state unknown"),
        (NodeNotListeningError("a firewall"), NodeNotListeningError("a closed tunnel"), "state unknown"),
        (make_status(2), UNREACHABLE, "leader: node 1"),
        (make_status(2), make_status(3), "leader: node 1"),
        (make_status(2, engine="epaxos", role="replica", leader=2), UNREACHABLE, "available (leaderless)"),
        # Nodes 1 and 3 may be serving on the other side of a partition.
        (make_status(2, peers=dict.fromkeys("13", PeerStatus())), UNREACHABLE, "state unknown"),
        (make_status(2, peers=dict.fromkeys("13", PeerStatus(up=True, suspected=True))), UNREACHABLE, "state unknown"),
    ],
)
def test_unreachable_nodes_do_not_imply_an_outage(
    second: NodeStatus | NodeError, third: NodeStatus | NodeError, title: str
) -> None:
    text = to_text(render_cluster_status("test", make_statuses(n1=UNREACHABLE, n2=second, n3=third)), 200)
    assert title in text.splitlines()[0]
    assert "from here" in text
    assert not any(claim in text for claim in ("no quorum", "unavailable", "no leader"))


@pytest.mark.parametrize(
    ("statuses", "texts"),
    [
        pytest.param(
            make_statuses(n3=NodeUnreachableError("127.0.0.1:7203: connection refused")),
            ["✗ unreachable", "1 of 3 unreachable", "node 3: 127.0.0.1:7203: connection refused"],
            id="unreachable node",
        ),
        pytest.param(make_statuses(n2=make_status(2, slots=7)), ["7 -3"], id="replication lag"),
        pytest.param(make_statuses(n2=make_status(2, applied=5)), ["10 (4 to apply)"], id="apply lag"),
        pytest.param(make_statuses(n2=make_status(2, disk=DiskStatus(state="full"))), ["full"], id="full disk"),
        pytest.param(
            make_statuses(
                n1=make_status(1, peers={"2": PeerStatus(up=False), "3": PeerStatus(up=True, suspected=True)})
            ),
            ["✗2 ?3"],
            id="disconnected and suspected peers",
        ),
        pytest.param(
            make_statuses(
                n1=make_status(1, peers={"3": UNRESOLVED_PEER}),
                n2=make_status(2, peers={"3": UNRESOLVED_PEER}),
                n3=UNREACHABLE,
            ),
            ["nodes 1, 2 cannot reach node 3: db3 cannot be resolved"],
            id="unresolvable peer",
        ),
        pytest.param(
            make_statuses(n1=make_status(1, faults=["1->2 loss=0.2"])),
            ["node 1 has message faults: 1->2 loss=0.2"],
            id="active fault rules",
        ),
        pytest.param(
            make_statuses(
                n2=make_status(2, ready=False, not_ready="this node lacks 7 of the 9 slots that others have")
            ),
            ["node 2 is not ready: this node lacks 7 of the 9 slots that others have"],
            id="node not ready",
        ),
        pytest.param(
            make_statuses(n1=make_status(1, findings=["the record [3] is unreadable"])),
            ["node 1: the record [3] is unreadable"],
            id="brackets are not treated as markup",
        ),
        pytest.param(
            make_statuses(n1=make_status(1, role="follower"), n2=make_status(2, ready=False)),
            ["no leader", "◌ follower"],
            id="no leader",
        ),
    ],
)
def test_abnormal_conditions_are_displayed(statuses: Statuses, texts: list[str]) -> None:
    screen = to_text(render_cluster_status("test", statuses), width=100)
    for text in texts:
        assert text in screen


def test_dead_node_is_reported_only_once() -> None:
    refused = {"3": PeerStatus(error="connection refused", connection_refused=True)}
    survivors = {"n1": make_status(1, peers=refused), "n2": make_status(2, peers=refused)}
    assert "cannot reach" not in to_text(render_cluster_status("test", make_statuses(**survivors, n3=UNREACHABLE)))
    assert "nodes 1, 2 cannot reach node 3: connection refused" in to_text(
        render_cluster_status("test", make_statuses(**survivors))
    )


def test_local_process_states_are_displayed() -> None:
    statuses = make_statuses(
        n2=NodeUnreachableError("its process is frozen"), n3=NodeUnreachableError("its process is gone")
    )
    states = {NodeId(1): "running", NodeId(2): "paused", NodeId(3): "exited"}
    screen = to_text(render_cluster_status("test", statuses, states))
    assert "❄ paused" in screen
    assert "✗ dead" in screen


def test_starting_nodes_are_not_reported_as_dead() -> None:
    refused = NodeNotListeningError("127.0.0.1:7201: connection refused")
    running = dict.fromkeys((NodeId(1), NodeId(2), NodeId(3)), "running")
    text = to_text(render_cluster_status("test", make_statuses(n1=refused, n2=refused, n3=refused), running))
    assert text.splitlines()[0].rstrip() == "test  3 nodes  starting …"
    assert text.count("◌ starting") == 3
    assert "connection refused" not in text
    assert "The cluster is unavailable" not in text


def test_title_does_not_wrap_to_table_width() -> None:
    text = to_text(render_cluster_status("test", make_statuses(n1=UNREACHABLE, n2=UNREACHABLE, n3=UNREACHABLE)))
    assert text.splitlines()[0].rstrip() == "test  3 nodes  state unknown  3 of 3 unreachable"


def test_unready_leaderless_cluster_is_unavailable() -> None:
    nodes = {NodeId(n): make_status(n, engine="epaxos", role="replica", round=-1, ready=False) for n in (1, 2, 3)}
    text = to_text(render_cluster_status("test", nodes))
    assert "unavailable" in text


def test_checks_show_verdict_symbols() -> None:
    table = to_text(
        render_checks(
            [
                CheckResult("one", Verdict.OK, "well"),
                CheckResult("two", Verdict.VIOLATION, "wrong"),
                CheckResult("three", Verdict.UNKNOWN, "who knows"),
            ]
        )
    )
    assert [line.split() for line in table.splitlines()] == [
        ["✓", "one", "well"],
        ["✗", "two", "wrong"],
        ["?", "three", "who", "knows"],
    ]


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0.31, "0.3 s"), (45.4, "45 s"), (119, "119 s"), (150, "2 min"), (9000, "2 h"), (10**6, "12 d")],
)
def test_duration_formatting(seconds: float, text: str) -> None:
    assert format_elapsed(seconds) == text


@pytest.mark.parametrize(
    ("count", "text"), [(0, "0 B"), (999, "999 B"), (1500, "1.5 kB"), (10_327_544, "10 MB"), (3 * 10**13, "30.0 TB")]
)
def test_size_formatting(count: int, text: str) -> None:
    assert format_size(count) == text


def test_command_counts_sum_to_slots() -> None:
    assert SlotCounts(applied=3, noops=2, duplicates=1, from_snapshot=10).slots == 16


def test_leaderless_cluster_does_not_report_missing_leader() -> None:
    nodes = {NodeId(n): make_status(n, engine="epaxos", role="replica", leader=n, round=-1) for n in (1, 2, 3)}
    text = to_text(render_cluster_status("test", nodes))
    assert "available (leaderless)" in text
    assert "no leader" not in text
    assert text.count("● replica") == 3
