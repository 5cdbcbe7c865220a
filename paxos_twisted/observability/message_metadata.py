"""Per-message-type metadata for recordings: family, causal predecessors and description template."""

from collections.abc import Mapping
from functools import cache
from typing import Final

import msgspec

from paxos_twisted.consensus import catch_up
from paxos_twisted.consensus.epaxos import messages as epaxos
from paxos_twisted.consensus.multipaxos import messages as paxos
from paxos_twisted.consensus.primary_backup import messages as backup
from paxos_twisted.observability.trace_templates import SENTENCES, slots

FAMILY: Final[Mapping[type, str]] = {
    **dict.fromkeys((paxos.AskFollow, paxos.WouldFollow, paxos.Resign, paxos.Reject), "election"),
    **dict.fromkeys((paxos.Prepare, paxos.Promise), "phase 1"),
    **dict.fromkeys((paxos.Accept, paxos.Learn, paxos.Decided), "phase 2"),
    **dict.fromkeys((epaxos.Prepare, epaxos.PrepareReply, epaxos.Validate, epaxos.ValidateReply), "phase 1"),
    **dict.fromkeys((epaxos.PreAccept, epaxos.PreAcceptReply), "phase 2"),
    **dict.fromkeys((epaxos.Accept, epaxos.AcceptReply, epaxos.Commit), "phase 2"),
    **dict.fromkeys((backup.Canvass, backup.Support, backup.NewView, backup.Deposed, backup.Resign), "election"),
    **dict.fromkeys((backup.ViewWanted, backup.ViewTold, backup.ViewDecided), "election"),
    **dict.fromkeys((backup.Update, backup.Ack, backup.Commit), "phase 2"),
    **dict.fromkeys((paxos.HeartbeatRequest, paxos.HeartbeatReply), "heartbeat"),
    **dict.fromkeys((epaxos.Heartbeat, epaxos.HeartbeatReply, backup.Standing), "heartbeat"),
}
"""The family of each message type, by which the player filters. Unlisted types belong to "catch-up"."""

LEADS_TO: Final[Mapping[type, tuple[type, ...]]] = {
    paxos.WouldFollow: (paxos.AskFollow,),
    paxos.Prepare: (paxos.WouldFollow,),
    paxos.Promise: (paxos.Prepare,),
    paxos.Accept: (paxos.Promise,),
    paxos.Learn: (paxos.Accept,),
    paxos.Decided: (paxos.Learn,),
    catch_up.CatchUpReply: (catch_up.CatchUpRequest,),
}
"""For each message type, the types whose receipt causes it to be sent."""

HEARTBEAT: Final = "I am here."

NUMBERED: Final = ("phase 2", "heartbeat")
"""High-volume families, whose messages are recorded as numeric fields and formatted only on display."""

_NUMBERS: Final = {
    ", {after}": "",
    ", seq {m.seq}": "",
    "{instance}": "{a}.{slot}",
    "{m.slot}": "{slot}",
    "{m.rnd}": "{rnd}",
    "{m.adu}": "{a}",
}


class Kind(msgspec.Struct, array_like=True, frozen=True):
    """The description of a message type in a recording."""

    name: str
    family: str
    says: str
    """Format string for the description. It is "{a}" if each message carries its own text."""
    follows: tuple[str, ...] = ()
    """Names of the message types that can cause this one."""
    is_vote: bool = False
    """Whether the message implies that its sender has voted. A leader persists its vote in parallel with sending."""
    numbers: tuple[str, ...] = ("a",)
    """The fields recorded per message: any of `slot`, `count`, `rnd` and `a` (an auxiliary number or the text)."""


def told_by_numbers(kind: Kind, numbers: Mapping[str, int | str]) -> str:
    """Describe a recorded message, given the values of the fields in `MessageKind.fields`."""
    count, slot = numbers.get("count", 1), numbers.get("slot", -1)
    what = "a command" if count == 1 else f"{count} commands"
    return kind.says.format(**{**numbers, "what": what, "slots": slots(int(slot), int(count))})


_FIELDS: Final = {"slot": ("slot",), "count": ("count",), "rnd": ("rnd", "epoch"), "a": ("adu", "replica", "stamp")}
"""The message attributes that can supply each recorded field. The last one present wins.

The stamp distinguishes one heartbeat from the next.
"""


def fields_of(kind: type) -> dict[str, str]:
    """Map each recorded field of a message type to the attribute that supplies it."""
    have = kind.__struct_fields__  # type: ignore[attr-defined]
    return {name: field for name, fields in _FIELDS.items() for field in fields if field in have}


@cache
def kind_of(kind: type) -> Kind:
    """Return the recording metadata for a message type."""
    family = FAMILY.get(kind, "catch-up")
    words = "{a}"
    if family == "heartbeat":
        words = HEARTBEAT
    elif family in NUMBERED:
        sentence = SENTENCES[kind]
        assert isinstance(sentence, str)
        words = sentence
        for ours, films in _NUMBERS.items():
            words = words.replace(ours, films)
    follows = tuple(before.__name__ for before in LEADS_TO.get(kind, ()))
    numbers = tuple(fields_of(kind)) if family in NUMBERED else ("a",)
    return Kind(kind.__name__, family, words, follows, kind in (paxos.Accept, paxos.Learn, backup.Update), numbers)
