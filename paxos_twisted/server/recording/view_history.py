"""The history of what a node knows about itself and its peers, from which the web UI shows roles and faults.

The history has two sources. Checkpoints, which are taken once per second and at each poll, are complete but coarse.
Events give the exact time of a change, but the event log is bounded, and some changes, such as an EPaxos replica
starting to serve, have no event.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Final, NamedTuple

from paxos_twisted.admin.ui_actions import describe_rules
from paxos_twisted.common.types import NO_NODE, NO_ROUND, Role
from paxos_twisted.observability.event_log import NodeEvent
from paxos_twisted.observability.recording.page import get_role
from paxos_twisted.replica.driver import Driver
from paxos_twisted.server.peers.manager import PeerManager

CHECKPOINTS_MAX: Final = 181
"""The number of per-second checkpoints to keep. They cover the three minutes that the web UI shows."""


class NodeView(NamedTuple):
    """What a node knows at one instant."""

    role: str
    leader: int
    rnd: int
    members: tuple[int, ...]
    suspected: frozenset[int]
    unseen: frozenset[int]
    """The peers to which the node has not connected yet. It trusts them only because their timeout has not expired."""
    fault: str
    """The node's message faults, as `describe_rules` gives them."""


type Checkpoint = tuple[int, NodeView]
"""A monotonic time in nanoseconds, and the node's view from then on."""


class ViewHistory:
    """The recent views of one node in one epoch.

    Args:
        driver: The node's driver.
        links: The node's links to its peers.
        has_left: Returns whether the node has left the cluster, which freezes its engine's view.
    """

    def __init__(self, driver: Driver, links: PeerManager, has_left: Callable[[], bool]) -> None:
        self._driver = driver
        self._links = links
        self._has_left = has_left
        self._checkpoints: deque[Checkpoint] = deque(maxlen=CHECKPOINTS_MAX)

    def read(self) -> Checkpoint:
        """Return the present view."""
        driver = self._driver
        engine = driver.engine
        role: str = get_role(engine, driver.node)
        if self._has_left():
            role = Role.FENCED
        elif not driver.join_guard.is_participating:
            role = driver.join_guard.state.value
        peers = engine.status().get("peers", {})
        view = NodeView(
            role=role,
            leader=engine.leader,
            rnd=engine.round,
            members=tuple(sorted({driver.node, *engine.links.peers})),
            suspected=frozenset(int(peer) for peer, status in peers.items() if status.get("suspected")),
            unseen=frozenset(peer for peer, link in self._links.links.items() if not link.connect_count),
            fault=describe_rules(self._links.format_faults(), driver.node),
        )
        return time.monotonic_ns(), view

    def keep(self, checkpoint: Checkpoint) -> None:
        """Store a checkpoint for later calls of `replay`."""
        self._checkpoints.append(checkpoint)

    def replay(self, start: Checkpoint, end: Checkpoint, events: Iterable[NodeEvent]) -> list[Checkpoint]:
        """Return the view at `start`, followed by each change up to `end`. `events` are those since `start`."""
        steps: list[tuple[int, NodeView | NodeEvent]] = [(event.time_ns, event) for event in events]
        steps += (checkpoint for checkpoint in self._checkpoints if checkpoint[0] > start[0])
        changes = [start]
        for time_ns, step in [*sorted(steps, key=itemgetter(0)), end]:
            previous = changes[-1][1]
            view = step if isinstance(step, NodeView) else self._apply(step, previous)
            if view != previous:
                changes.append((time_ns, view))
        return changes

    def _apply(self, event: NodeEvent, view: NodeView) -> NodeView:
        node = self._driver.node
        peer = event.peer or NO_NODE
        match event.event:
            case "campaign" | "phase1":
                view = view._replace(role=Role.CANDIDATE, leader=NO_NODE, rnd=event.rnd or NO_ROUND)
            case "leader":
                role = Role.LEADER if peer == node else Role.FOLLOWER
                view = view._replace(role=role, leader=peer, rnd=event.rnd or NO_ROUND)
            case "joined" if view.role == Role.JOINING:
                view = view._replace(role=Role.FOLLOWER)
            case "fenced":
                view = view._replace(role=Role.FENCED)
            case "link_up":
                view = view._replace(unseen=view.unseen - {peer})
            case "suspected":
                view = view._replace(suspected=view.suspected | {peer})
            case "restored":
                view = view._replace(suspected=view.suspected - {peer})
            case "faults_set" | "faults_cleared":
                view = view._replace(fault=describe_rules(event.cause, node))
        return view
