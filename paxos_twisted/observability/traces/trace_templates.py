"""Templates that describe peer messages and node events in live and simulated traces.

Each description is a verb phrase whose implied subject is the sending or observing node.
"""

from collections.abc import Callable
from typing import Any, Final, Protocol, get_args

from paxos_twisted.consensus import read_index
from paxos_twisted.consensus.epaxos import messages as epaxos
from paxos_twisted.consensus.multipaxos import messages as paxos
from paxos_twisted.consensus.node_metadata import JoinHandshake
from paxos_twisted.consensus.primary_backup import messages as backup
from paxos_twisted.protocol import forwarding
from paxos_twisted.replica.catch_up import state_transfer

UNRECORDED_MESSAGES: Final = (
    state_transfer.ProgressReport,
    JoinHandshake,
    forwarding.ExpediteDecisions,
    *get_args(read_index.ReadIndexMessage),
)
"""Housekeeping messages that are omitted from both traces and recordings."""

ROUTINE_MESSAGES: Final = (
    paxos.HeartbeatRequest,
    paxos.HeartbeatReply,
    epaxos.Heartbeat,
    epaxos.HeartbeatReply,
    backup.Heartbeat,
    *UNRECORDED_MESSAGES,
)
"""Messages that are too frequent to trace: heartbeats and housekeeping."""


def format_slots(first: int, count: int) -> str:
    """Format a run of slots as "slot 4" or "slots 4 to 7"."""
    return f"slot {first}" if count <= 1 else f"slots {first} to {first + count - 1}"


def format_instance(message: Any) -> str:
    """Format an EPaxos instance as "replica.slot", where replica is the index of its command leader."""
    return f"{message.replica}.{message.slot}"


def _format_deps(message: Any) -> str:
    """Format the dependencies of an EPaxos instance, listing the highest instance of each replica."""
    deps = [f"{replica}.{slot}" for replica, slot in enumerate(message.deps) if slot >= 0]
    return f"deps [{', '.join(deps)}]"


def _format_view(message: Any) -> str:
    view = message.view
    backups = ", ".join(map(str, view.backups)) or "none"
    return f"view {view.number} (primary {view.primary}, backups {backups})"


def _describe_promise(message: paxos.Promise) -> str:
    runs: list[tuple[int, int, int]] = []
    for vote in message.votes:
        if runs and runs[-1][0] + runs[-1][1] == vote.slot and runs[-1][2] == vote.vrnd:
            runs[-1] = runs[-1][0], runs[-1][1] + vote.count, vote.vrnd
        else:
            runs.append((vote.slot, vote.count, vote.vrnd))
    votes = [f"{format_slots(first, count)} in round {rnd}" for first, count, rnd in runs]
    if len(votes) > 3:
        votes[2:] = [f"{len(votes) - 2} other runs"]
    return f"promises round {message.rnd} and reports {'votes for ' + ', '.join(votes) if votes else 'no votes'}"


def _describe_pre_vote_reply(message: paxos.PreVoteReply) -> str:
    if message.granted:
        return "grants the pre-vote"
    return "denies the pre-vote" + (f" (following node {message.leader})" if message.leader > 0 else "")


def _describe_prepare_reply(message: epaxos.PrepareReply) -> str:
    status = ("unknown", "pre-accepted", "accepted", "committed")[message.status]
    return f"reports instance {format_instance(message)} as {status}"


def _describe_catch_up_reply(message: paxos.CatchUpReply) -> str:
    return f"sends decided {format_slots(message.slot, message.count)}" if message.count else "has no newer decisions"


MESSAGE_TEMPLATES: Final[dict[type, str | Callable[[Any], str]]] = {
    # Multi-Paxos
    paxos.PreVote: "requests a pre-vote",
    paxos.PreVoteReply: _describe_pre_vote_reply,
    paxos.Prepare: "requests promises for round {m.crnd} from slot {m.slot}",
    paxos.Promise: _describe_promise,
    paxos.Accept: "proposes {commands} in {slots}, round {m.rnd}",
    paxos.Learn: "votes in {slots}, round {m.rnd}",
    paxos.Decided: "announces decisions up to slot {m.adu}",
    paxos.Reject: "rejects the request (promised round {m.rnd}, decided up to slot {m.adu})",
    paxos.CatchUpRequest: "requests decisions from slot {m.slot}",
    paxos.CatchUpReply: _describe_catch_up_reply,
    paxos.Resign: "resigns as leader",
    # EPaxos
    epaxos.PreAccept: "proposes {commands} as instance {instance}, {deps}, seq {m.seq}",
    epaxos.PreAcceptReply: "pre-accepts instance {instance}, {deps}, seq {m.seq}",
    epaxos.Accept: "requests votes for instance {instance}, {deps}, seq {m.seq}",
    epaxos.AcceptReply: "accepts instance {instance}",
    epaxos.Commit: "commits instance {instance}, {deps}, seq {m.seq}",
    epaxos.Prepare: "starts recovery of instance {instance}",
    epaxos.PrepareReply: _describe_prepare_reply,
    epaxos.Validate: "checks for conflicts with instance {instance}, {deps}",
    epaxos.ValidateReply: lambda m: f"reports {len(m.conflicts) or 'no'} conflicts with instance {format_instance(m)}",
    epaxos.Waiting: "defers recovery of instance {instance} until its conflicts are resolved",
    epaxos.Preempted: "reports a higher ballot for instance {instance}",
    epaxos.FetchCommits: "requests missing commits",
    epaxos.Compacted: "reports that instance {instance} is compacted",
    # Primary-backup
    backup.ViewPreVote: lambda m: (
        f"requests a pre-vote to become primary after view {m.view_number}"
        if m.is_takeover
        else f"requests a pre-vote to change the backups of view {m.view_number}"
    ),
    backup.ViewPreVoteReply: lambda m: "grants the pre-vote" if m.granted else "denies the pre-vote",
    backup.ViewChangeRequest: "requests a view change",
    backup.ViewSnapshot: "reports the current {view}",
    backup.ViewDecided: "announces the decision for {view}",
    backup.NewView: "starts {view}",
    backup.Deposed: "reports that the primary is deposed by {view}",
    backup.Update: "replicates {commands} in {slots}",
    backup.Ack: "acknowledges the log up to slot {m.slot}",
    backup.Commit: "commits the log up to slot {m.slot}",
    backup.Resign: "resigns as primary",
    # Snapshots
    state_transfer.SnapshotOffer: "offers its snapshot at slot {m.slot} in place of the compacted log",
    state_transfer.SnapshotRequest: "requests snapshot chunk {m.index}",
    state_transfer.SnapshotData: "sends snapshot chunk {m.index}",
    state_transfer.SnapshotUnavailable: "reports that its snapshot is unavailable",
    state_transfer.Throttle: "requests throttling while it catches up",
    # Forwarding
    forwarding.ForwardedRun: "forwards client requests ({m.count})",
    forwarding.ForwardRejected: "rejects forwarded requests ({m.reason})",
}
"""A format string or formatting function for each message type. In format strings, `m` is the message."""


_FIELD_FORMATTERS: Final[dict[str, Callable[[Any], str]]] = {
    "slots": lambda m: format_slots(m.slot, m.count),
    "instance": format_instance,
    "deps": _format_deps,
    "view": _format_view,
}


class _LazyFields(dict[str, Any]):
    """Template arguments that are computed only when a template uses them."""

    def __missing__(self, name: str) -> str:
        return _FIELD_FORMATTERS[name](self["m"])


def describe_message(message: Any, commands: str = "") -> str:
    """Describe a peer message, given a description of the commands that it carries."""
    template = MESSAGE_TEMPLATES.get(type(message), type(message).__name__)
    return (
        template.format_map(_LazyFields(m=message, commands=commands))
        if isinstance(template, str)
        else template(message)
    )


EVENT_TEMPLATES: Final = {
    "started": "starts participating",
    "link_up": "connects to node {peer}",
    "link_lost": "loses the connection to node {peer}",
    "link_refused": "cannot connect to node {peer} (connection refused)",
    "suspected": "suspects node {peer} ({cause})",
    "restored": "no longer suspects node {peer}",
    "campaign": "starts a pre-vote",
    "phase1": "starts phase 1 in round {rnd}",
    "phase1_failed": "abandons round {rnd} ({cause})",
    "promised": "has a quorum of promises for round {rnd}",
    "filled": "has decided all slots recovered in phase 1",
    "first_commit": "commits its first client command",
    "stepped_down": "steps down as leader of round {rnd} ({cause})",
    "view_asked": "requests a new view with itself as primary",
    "view": "enters view {rnd} with node {peer} as primary",
    "joined": "joins the cluster, confirmed by all peers",
    "reconfigured": "enters the next epoch after a reconfiguration",
    "peer_fenced": "rejects a peer: {cause}",
    "fenced": "is fenced and stops voting",
    "diverged": "detects a STATE MISMATCH with node {peer}",
    "faults_set": "has message faults: {cause}",
    "faults_cleared": "has no message faults",
    "resumed": "resumes after a pause or stall of {cause}",
}
"""Templates by event name, as used in /events. `describe_event` handles "leader" separately."""


CAUSE_DESCRIPTIONS: Final = {
    "quorum": "quorum lost",
    "round": "higher round seen",
    "preempted": "higher round seen",
}
"""Descriptions of the cause codes that are not self-explanatory."""

REDUNDANT_EVENTS: Final = frozenset(
    {"campaign", "phase1", "filled", "first_commit", "faults_set", "faults_cleared", "resumed"}
)
"""Events that are omitted from traces because the surrounding messages, or their absence, imply them."""


class EventLike(Protocol):
    """The fields of a `NodeEvent` that its description needs."""

    @property
    def event(self) -> str: ...
    @property
    def peer(self) -> int | None: ...
    @property
    def rnd(self) -> int | None: ...
    @property
    def cause(self) -> str: ...


def describe_event(event: EventLike, node: int) -> str:
    """Describe an event as a verb phrase whose implied subject is `node`."""
    if event.event == "leader":
        if event.peer == node:
            return f"becomes leader in round {event.rnd}"
        return f"has no leader ({event.cause})" if event.peer == -1 else f"follows node {event.peer}"
    cause = CAUSE_DESCRIPTIONS.get(event.cause, event.cause)
    return EVENT_TEMPLATES.get(event.event, event.event).format(peer=event.peer, rnd=event.rnd, cause=cause)
