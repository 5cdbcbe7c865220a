"""Recorded Maelstrom client requests and replies, which are the only input to the checkers."""

from typing import Any, Final

import msgspec

Json = dict[str, Any]

DEFINITE_ERROR_CODES: Final = frozenset({1, 10, 11, 12, 14, 20, 21, 22, 30})
"""Error codes that guarantee that the request did not and will not take effect. [Maelstrom, doc/protocol.md]"""


class Call(msgspec.Struct):
    """A client request and its reply."""

    client: int
    msg_id: int
    node: str
    body: Json
    start_ns: int
    end_ns: int | None = None
    reply: Json | None = None
    """The reply body, or None if the request timed out."""
    replied_by: str = ""
    """The node that sent the reply, which can differ from `node`."""

    @property
    def kind(self) -> str:
        """The request type, such as "read" or "write"."""
        return str(self.body["type"])

    @property
    def code(self) -> int | None:
        """The error code of the reply, or None if there was no error reply."""
        return self.reply["code"] if self.reply is not None and self.reply["type"] == "error" else None

    @property
    def is_ok(self) -> bool:
        """Whether the request received a successful reply."""
        return self.reply is not None and self.reply["type"] != "error"

    @property
    def is_indeterminate(self) -> bool:
        """Whether the outcome is unknown, because of a timeout or an indefinite error."""
        return self.reply is None or (self.code is not None and self.code not in DEFINITE_ERROR_CODES)


class InvalidHistoryError(Exception):
    """The history violates the workload's safety or liveness requirements.

    Args:
        text: The error message.
        calls: A small subset of the history that demonstrates the violation.
        values: The values whose propagation between nodes explains the violation.
    """

    def __init__(self, text: str, calls: list[Call] | None = None, values: list[Any] | None = None) -> None:
        super().__init__(text)
        self.calls = calls or []
        self.values = values or []


class InconclusiveError(Exception):
    """The test has no verdict, because the host was overloaded or the harness or checker reached a limit."""


def extract_payload(body: Json) -> Json:
    """Return a message body without its protocol fields."""
    return {key: value for key, value in body.items() if key not in ("type", "msg_id", "in_reply_to")}


def describe_body(body: Json) -> str:
    """Describe a message body, using its `text` field if it has one."""
    text = body.get("text")
    if isinstance(text, str) and text:
        return text
    return ", ".join(f"{key} {_format_value(value)}" for key, value in extract_payload(body).items())


def format_values(body: Json) -> str:
    """Format the payload values of a message body, separated by spaces."""
    return " ".join(map(_format_value, extract_payload(body).values()))


def _format_value(value: Any) -> str:
    if isinstance(value, dict) and isinstance(value.get("type"), str):  # A nested message.
        return f"({value['type']}: {describe_body(value)})"
    return value if isinstance(value, str) and value.isidentifier() else msgspec.json.encode(value).decode()
