"""Per-message-type metadata for recordings: family, causal predecessors and description template."""

from collections.abc import Mapping
from functools import cache
from typing import Final

import msgspec

from paxos_twisted.consensus.base import catch_up
from paxos_twisted.consensus.epaxos import messages as epaxos
from paxos_twisted.consensus.multipaxos import messages as paxos
from paxos_twisted.consensus.primary_backup import messages as backup
from paxos_twisted.observability.traces.trace_templates import MESSAGE_TEMPLATES, format_slots

MESSAGE_FAMILIES: Final[Mapping[type, str]] = {
    **dict.fromkeys((paxos.PreVote, paxos.PreVoteReply, paxos.Resign, paxos.Reject), "election"),
    **dict.fromkeys((paxos.Prepare, paxos.Promise), "phase 1"),
    **dict.fromkeys((paxos.Accept, paxos.Learn, paxos.Decided), "phase 2"),
    **dict.fromkeys((epaxos.Prepare, epaxos.PrepareReply, epaxos.Validate, epaxos.ValidateReply), "recovery"),
    **dict.fromkeys((epaxos.Waiting, epaxos.Preempted), "recovery"),
    **dict.fromkeys((epaxos.PreAccept, epaxos.PreAcceptReply), "pre-accept"),
    **dict.fromkeys((epaxos.Accept, epaxos.AcceptReply), "slow path"),
    epaxos.Commit: "commit",
    **dict.fromkeys(
        (backup.ViewPreVote, backup.ViewPreVoteReply, backup.NewView, backup.Deposed, backup.Resign), "election"
    ),
    **dict.fromkeys((backup.ViewChangeRequest, backup.ViewSnapshot, backup.ViewDecided), "election"),
    **dict.fromkeys((backup.Update, backup.Ack, backup.Commit), "phase 2"),
    **dict.fromkeys((paxos.HeartbeatRequest, paxos.HeartbeatReply), "heartbeat"),
    **dict.fromkeys((epaxos.Heartbeat, epaxos.HeartbeatReply, backup.Heartbeat), "heartbeat"),
}
"""The family of each message type, by which the player filters. Unlisted types belong to "catch-up"."""

MESSAGE_CAUSES: Final[Mapping[type, tuple[type, ...]]] = {
    paxos.PreVoteReply: (paxos.PreVote,),
    paxos.Prepare: (paxos.PreVoteReply,),
    paxos.Promise: (paxos.Prepare,),
    paxos.Accept: (paxos.Promise,),
    paxos.Learn: (paxos.Accept,),
    paxos.Decided: (paxos.Learn,),
    catch_up.CatchUpReply: (catch_up.CatchUpRequest,),
}
"""For each message type, the types whose receipt causes it to be sent."""

HEARTBEAT_TEXT: Final = "reports that it is alive"

COMPACT_FAMILIES: Final = ("phase 2", "pre-accept", "slow path", "commit", "heartbeat")
"""High-volume families, whose messages are recorded as numeric fields and formatted only on display."""

_PLACEHOLDER_REPLACEMENTS: Final = {
    ", {deps}": "",
    ", seq {m.seq}": "",
    "{instance}": "{a}.{slot}",
    "{m.slot}": "{slot}",
    "{m.rnd}": "{rnd}",
    "{m.adu}": "{a}",
}


class MessageKind(msgspec.Struct, array_like=True, frozen=True):
    """The description of a message type in a recording."""

    name: str
    family: str
    template: str
    """Format string for the description. It is "{a}" if each message carries its own text."""
    causes: tuple[str, ...] = ()
    """Names of the message types that can cause this one."""
    is_vote: bool = False
    """Whether the message implies that its sender has voted. A leader persists its vote in parallel with sending."""
    fields: tuple[str, ...] = ("a",)
    """The fields recorded per message: any of `slot`, `count`, `rnd` and `a` (an auxiliary number or the text)."""


def format_recorded_message(kind: MessageKind, fields: Mapping[str, int | str]) -> str:
    """Describe a recorded message, given the values of the fields in `MessageKind.fields`."""
    count = fields.get("count", 1)
    slot = fields.get("slot", -1)
    commands = "a command" if count == 1 else f"{count} commands"
    return kind.template.format(**{**fields, "commands": commands, "slots": format_slots(int(slot), int(count))})


_FIELDS: Final = {
    "slot": ("slot",),
    "count": ("count",),
    "rnd": ("rnd", "view_number"),
    "a": ("adu", "replica", "stamp"),
}
"""The message attributes that can supply each recorded field. The last one present wins.

The stamp distinguishes one heartbeat from the next.
"""


def get_recorded_fields(message_type: type) -> dict[str, str]:
    """Map each recorded field of a message type to the attribute that supplies it."""
    available = message_type.__struct_fields__  # type: ignore[attr-defined]
    return {name: field for name, fields in _FIELDS.items() for field in fields if field in available}


@cache
def get_message_kind(message_type: type) -> MessageKind:
    """Return the recording metadata for a message type."""
    family = MESSAGE_FAMILIES.get(message_type, "catch-up")
    template = "{a}"
    if family == "heartbeat":
        template = HEARTBEAT_TEXT
    elif family in COMPACT_FAMILIES:
        trace_template = MESSAGE_TEMPLATES[message_type]
        assert isinstance(trace_template, str)
        template = trace_template
        for placeholder, replacement in _PLACEHOLDER_REPLACEMENTS.items():
            template = template.replace(placeholder, replacement)
    causes = tuple(cause.__name__ for cause in MESSAGE_CAUSES.get(message_type, ()))
    fields = tuple(get_recorded_fields(message_type)) if family in COMPACT_FAMILIES else ("a",)
    return MessageKind(
        message_type.__name__,
        family,
        template,
        causes,
        message_type in (paxos.Accept, paxos.Learn, backup.Update),
        fields,
    )
