"""What nodes say to each other and what happens to them, in sentences for people: for live clusters and simulated ones.

A message is said in the first person, as its sender would say it to the receiver.
"""

from collections.abc import Callable
from typing import Any, Final, Protocol, get_args

from paxos_twisted.consensus import read_index, state_transfer
from paxos_twisted.consensus.epaxos import messages as epaxos
from paxos_twisted.consensus.multipaxos import messages as paxos
from paxos_twisted.consensus.node_metadata import Introduction
from paxos_twisted.consensus.primary_backup import messages as backup

UNSEEN: Final = (state_transfer.Progress, Introduction, *get_args(read_index.ReadingMessage))
"""Messages that come all the time, and say nothing that anybody wants to see. Films do not have them."""

DAILY: Final = (
    paxos.HeartbeatRequest,
    paxos.HeartbeatReply,
    epaxos.Heartbeat,
    epaxos.HeartbeatReply,
    backup.Standing,
    *UNSEEN,
)
"""Messages that come all the time, whether anything happens or not. Nobody wants to read them."""


def slots(first: int, count: int) -> str:
    """A run of slots."""
    return f"slot {first}" if count <= 1 else f"slots {first} to {first + count - 1}"


def instance(message: Any) -> str:
    """An instance of EPaxos: the place of its owner among the nodes, and its number there."""
    return f"{message.replica}.{message.slot}"


def _after(message: Any) -> str:
    """What an instance of EPaxos depends on: of each replica the last one that comes before it."""
    last = [f"{replica}.{slot}" for replica, slot in enumerate(message.deps) if slot >= 0]
    return "after " + (", ".join(last) or "nothing")


def _view(message: Any) -> str:
    view = message.view
    queue = ", ".join(map(str, view.queue)) or "none"
    return f"view {view.epoch}, primary {view.primary}, backups {queue}"


def _promise(message: paxos.Promise) -> str:
    runs: list[tuple[int, int, int]] = []
    for vote in message.votes:
        if runs and runs[-1][0] + runs[-1][1] == vote.slot and runs[-1][2] == vote.vrnd:
            runs[-1] = runs[-1][0], runs[-1][1] + vote.count, vote.vrnd
        else:
            runs.append((vote.slot, vote.count, vote.vrnd))
    voted = [f"{slots(first, count)} in round {rnd}" for first, count, rnd in runs]
    if len(voted) > 3:
        voted[2:] = [f"{len(voted) - 2} other runs"]
    return f"I promise round {message.rnd}. I have {'voted for ' + ', '.join(voted) if voted else 'no votes there'}."


def _would_follow(message: paxos.WouldFollow) -> str:
    if message.granted:
        return "Yes, I would follow you."
    return f"No, I follow node {message.leader}." if message.leader > 0 else "No, not you."


def _known(message: epaxos.PrepareReply) -> str:
    known = ("have never seen it", "keep it", "have voted for it", "know that it is decided")[message.status]
    return f"About {instance(message)}: I {known}."


def _decided(message: paxos.CatchUpReply) -> str:
    return (
        f"Here {'is' if message.count == 1 else 'are'} {slots(message.slot, message.count)}."
        if message.count
        else "I know no more than you."
    )


SENTENCES: Final[dict[type, str | Callable[[Any], str]]] = {
    # Multi-Paxos
    paxos.AskFollow: "Would you follow me?",
    paxos.WouldFollow: _would_follow,
    paxos.Prepare: "Promise me round {m.crnd}. What have you voted for from slot {m.slot} on?",
    paxos.Promise: _promise,
    paxos.Accept: "Vote for {what} in {slots}, round {m.rnd}.",
    paxos.Learn: "I have voted in {slots}, round {m.rnd}.",
    paxos.Decided: "Everything up to slot {m.adu} is decided.",
    paxos.Reject: "No. I have promised round {m.rnd}, and know what is decided up to slot {m.adu}.",
    paxos.CatchUpRequest: "What was decided from slot {m.slot} on?",
    paxos.CatchUpReply: _decided,
    paxos.Resign: "I no longer lead. Somebody else should.",
    # EPaxos
    epaxos.PreAccept: "Keep {what} as {instance}, {after}, seq {m.seq}.",
    epaxos.PreAcceptReply: "I keep {instance}, {after}, seq {m.seq}.",
    epaxos.Accept: "Vote for {instance}, {after}, seq {m.seq}.",
    epaxos.AcceptReply: "I have voted for {instance}.",
    epaxos.Commit: "{instance} is decided, {after}, seq {m.seq}.",
    epaxos.Prepare: "I finish {instance} for its owner. What do you know of it?",
    epaxos.PrepareReply: _known,
    epaxos.Validate: "Does anything speak against {instance}, {after}?",
    epaxos.ValidateReply: lambda m: f"{len(m.conflicts) or 'No'} others speak against {instance(m)}.",
    epaxos.Waiting: "I cannot finish {instance} yet: it waits for others.",
    epaxos.Preempted: "Somebody else finishes {instance}.",
    epaxos.Ask: "Tell me the decisions that I lack.",
    epaxos.Collected: "{instance} is done, and forgotten here. Take a snapshot.",
    epaxos.Census: "Which instances have you heard of?",
    epaxos.CensusReply: "I have heard of instances up to {m.highest}.",
    # Primary-backup
    backup.Canvass: lambda m: (
        f"May I become primary, after view {m.epoch}?"
        if m.takes_over
        else f"May I change the backups of view {m.epoch}?"
    ),
    backup.Support: lambda m: "Yes." if m.granted else "No: I hear the primary, or know a later view.",
    backup.ViewWanted: "Please propose this change of the view.",
    backup.ViewTold: "This is the view: {view}.",
    backup.ViewDecided: "It is decided: {view}.",
    backup.NewView: "I am the primary of {view}.",
    backup.Deposed: "You are no longer primary: now it is {view}.",
    backup.Update: "Store {what} in {slots}.",
    backup.Ack: "I have stored everything up to slot {m.slot}.",
    backup.Commit: "Everything up to slot {m.slot} is committed.",
    backup.Resign: "I am no longer primary. The next one should be.",
    # Snapshots
    state_transfer.SnapshotOffer: "My log no longer has that. Take my snapshot of slot {m.slot}.",
    state_transfer.SnapshotRequest: "Send me piece {m.index} of your snapshot.",
    state_transfer.SnapshotData: "Here is piece {m.index}.",
    state_transfer.SnapshotGone: "I cannot read my snapshot now. Ask somebody else.",
    state_transfer.SlowDown: "Take less from clients: I cannot follow.",
}
"""What each kind of message says. `m` is the message."""


_PARTS: Final[dict[str, Callable[[Any], str]]] = {
    "slots": lambda m: slots(m.slot, m.count),
    "instance": instance,
    "after": _after,
    "view": _view,
}


class _Parts(dict[str, Any]):
    """The parts of a sentence, made when it has them."""

    def __missing__(self, name: str) -> str:
        return _PARTS[name](self["m"])


def sentence(message: Any, what: str = "") -> str:
    """What a message between nodes says. `what`: the commands that it carries, in words."""
    words = SENTENCES.get(type(message), type(message).__name__)
    return words.format_map(_Parts(m=message, what=what)) if isinstance(words, str) else words(message)


EVENTS: Final = {
    "started": "takes part from now on",
    "link_up": "has a link to node {peer}",
    "link_lost": "has lost the link to node {peer}",
    "link_refused": "finds nobody at node {peer}: its process is dead",
    "suspected": "suspects node {peer} ({cause})",
    "restored": "hears node {peer} again",
    "campaign": "asks who would follow it",
    "phase1": "wants to lead in round {rnd}, and asks for promises",
    "phase1_failed": "gives round {rnd} up ({cause})",
    "promised": "has a majority of promises for round {rnd}",
    "filled": "has decided whatever the leader before had left open",
    "first_commit": "serves clients: their first command is decided",
    "stepped_down": "no longer leads round {rnd} ({cause})",
    "view_asked": "asks for view {rnd}, with itself as primary",
    "view": "goes over to view {rnd}: node {peer} is primary",
    "joined": "may take part: all others have said so",
    "sealed": "goes on to the next epoch: the members or the format change",
    "refused": "does not speak with node {peer}, which has forgotten something",
    "forgotten": "has forgotten something, and never takes part again",
    "diverged": "finds that node {peer} has ANOTHER STATE",
}
"""What happens to a node, by the words of /events; `leader` has three forms."""


CAUSES: Final = {
    "quorum": "it hears no majority",
    "round": "there is a higher one",
    "preempted": "there is a higher one",
    "timeout": "no answer in time",
}
"""Those that are hard to read as the engines call them."""

SAID_ANYWAY: Final = frozenset({"campaign", "phase1", "filled", "first_commit"})
"""Events that the messages around them tell as well."""


class Happened(Protocol):
    """An event of a node, see `paxos_twisted.observability.event_log.Happening`."""

    @property
    def event(self) -> str: ...
    @property
    def peer(self) -> int | None: ...
    @property
    def rnd(self) -> int | None: ...
    @property
    def cause(self) -> str: ...


def event_sentence(event: Happened, node: int) -> str:
    """What happened to a node. The node is the subject, and left out."""
    if event.event == "leader":
        if event.peer == node:
            return f"leads, in round {event.rnd}"
        return f"knows no leader ({event.cause})" if event.peer == -1 else f"follows node {event.peer}"
    cause = CAUSES.get(event.cause, event.cause)
    return EVENTS.get(event.event, event.event).format(peer=event.peer, rnd=event.rnd, cause=cause)
