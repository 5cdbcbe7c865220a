"""What clients ask of nodes, and what they are told: all that a judge may look at."""

from typing import Any, Final

import msgspec

Json = dict[str, Any]

DEFINITE: Final = frozenset({1, 10, 11, 12, 14, 20, 21, 22, 30})
"""Errors after which nothing was done, and nothing will be. After others it may be. [Maelstrom, doc/protocol.md]"""


class Call(msgspec.Struct):
    """One request of one client to one node."""

    client: int
    number: int
    """`msg_id` of the request."""
    node: str
    body: Json
    begun_ns: int
    ended_ns: int | None = None
    reply: Json | None = None
    """None: there was no answer in time."""
    answered_by: str = ""
    """Another node may have answered."""

    @property
    def kind(self) -> str:
        """What is asked: read, write …"""
        return str(self.body["type"])

    @property
    def code(self) -> int | None:
        """Of the error that was answered; None: none was."""
        return self.reply["code"] if self.reply is not None and self.reply["type"] == "error" else None

    @property
    def is_done(self) -> bool:
        """Answered, and not with an error."""
        return self.reply is not None and self.reply["type"] != "error"

    @property
    def is_open(self) -> bool:
        """Nobody knows whether it was done."""
        return self.reply is None or (self.code is not None and self.code not in DEFINITE)


class Wrong(Exception):
    """The answers contradict each other, or what was promised.

    Args:
        text: a sentence.
        calls: the shortest part of the history that shows it.
        values: whose way through the nodes explains it.
    """

    def __init__(self, text: str, calls: list[Call] | None = None, values: list[Any] | None = None) -> None:
        super().__init__(text)
        self.calls = calls or []
        self.values = values or []


class Undecided(Exception):
    """The checker cannot tell whether the answers are right."""


def content(body: Json) -> Json:
    """What a body says, without what the protocol needs."""
    return {key: value for key, value in body.items() if key not in ("type", "msg_id", "in_reply_to")}


def in_words(body: Json) -> str:
    """What a body says, for people. If it has a text, that."""
    text = body.get("text")
    if isinstance(text, str) and text:
        return text
    return ", ".join(f"{key} {_shown(value)}" for key, value in content(body).items())


def in_short(body: Json) -> str:
    """The values alone, as one would type them."""
    return " ".join(map(_shown, content(body).values()))


def _shown(value: Any) -> str:
    if isinstance(value, dict) and isinstance(value.get("type"), str):  # a message in a message
        return f"({value['type']}: {in_words(value)})"
    return value if isinstance(value, str) and value.isidentifier() else msgspec.json.encode(value).decode()
