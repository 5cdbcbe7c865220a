"""What a film must know of each kind of message: what it belongs to, what must have been heard before, what it says."""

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
"""What can be hidden together. All others are about catching up."""

LEADS_TO: Final[Mapping[type, tuple[type, ...]]] = {
    paxos.WouldFollow: (paxos.AskFollow,),
    paxos.Prepare: (paxos.WouldFollow,),
    paxos.Promise: (paxos.Prepare,),
    paxos.Accept: (paxos.Promise,),
    paxos.Learn: (paxos.Accept,),
    paxos.Decided: (paxos.Learn,),
    catch_up.CatchUpReply: (catch_up.CatchUpRequest,),
}
"""What a node must have heard before it says this."""

HEARTBEAT: Final = "I am here."

NUMBERED: Final = ("phase 2", "heartbeat")
"""Families whose messages come often. Numbers tell what they say, so that words need not be made for each."""

_NUMBERS: Final = {
    ", {after}": "",
    ", seq {m.seq}": "",
    "{instance}": "{a}.{slot}",
    "{m.slot}": "{slot}",
    "{m.rnd}": "{rnd}",
    "{m.adu}": "{a}",
}


class Kind(msgspec.Struct, array_like=True, frozen=True):
    """A kind of message, as films have it."""

    name: str
    family: str
    says: str
    """With places for numbers. "{a}": each message brings its own words."""
    follows: tuple[str, ...] = ()
    """Its sender has heard one of these before."""
    is_vote: bool = False
    """Its sender has voted, or has stored it. (A leader's own vote reaches its disk while the others are asked.)"""
    numbers: tuple[str, ...] = ("a",)
    """What stands in a row of a live film for each message: slot, count, rnd, and `a`: another number, or words."""


def told_by_numbers(kind: Kind, numbers: Mapping[str, int | str]) -> str:
    """What a message says. `numbers`: by the names in `Kind.numbers`."""
    count, slot = numbers.get("count", 1), numbers.get("slot", -1)
    what = "a command" if count == 1 else f"{count} commands"
    return kind.says.format(**{**numbers, "what": what, "slots": slots(int(slot), int(count))})


_FIELDS: Final = {"slot": ("slot",), "count": ("count",), "rnd": ("rnd", "epoch"), "a": ("adu", "replica", "stamp")}
"""Where the numbers of a film are found in messages; the last one counts. A stamp tells one heartbeat from the next."""


def fields_of(kind: type) -> dict[str, str]:
    """The numbers of a kind that is told by numbers, and how the message calls them."""
    have = kind.__struct_fields__  # type: ignore[attr-defined]
    return {name: field for name, fields in _FIELDS.items() for field in fields if field in have}


@cache
def kind_of(kind: type) -> Kind:
    """What films say of a type of messages."""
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
