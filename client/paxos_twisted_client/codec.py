"""Requests to bytes, bytes to replies, with the application's own types."""

from collections.abc import Sequence
from typing import Any

import msgspec

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.protocol.client import (
    Answer,
    AnswerBundle,
    Answers,
    Events,
    Members,
    NoLeader,
    ProtocolError,
    Redirect,
    Refused,
    Unknown,
)
from paxos_twisted.statemachine.application import Packed


class Codec:
    """Encodes the commands and decodes the replies of one application."""

    __slots__ = ("_series_type", "application", "decode", "encode", "is_read")

    def __init__(self, application: str) -> None:
        """`application` is a name from `paxos_twisted.apps.registry.APPLICATIONS`."""
        known = APPLICATIONS[application].state_machine()
        result_type: Any = known.result_type
        reply_type: Any = Answer[result_type] | AnswerBundle[result_type] | Refused | Redirect | NoLeader | Unknown
        reply_type |= Members | ProtocolError
        if known.series_type is not None:
            reply_type |= Answers[known.series_type.told_type]  # type: ignore[name-defined]
        if known.event_type is not None:
            reply_type |= Events[known.event_type]  # type: ignore[name-defined]
        self.application = application
        self._series_type = known.series_type
        self.is_read = known.is_read
        """Whether an operation only reads."""
        self.encode = msgspec.msgpack.Encoder().encode
        """Encode what a client sends."""
        self.decode = msgspec.msgpack.Decoder(reply_type).decode
        """Decode one reply. Raises msgspec.DecodeError (also a ValidationError)."""

    def packed(self, ops: Sequence[Any]) -> Packed:
        """The operations of a series, as they travel. Only for applications that take series."""
        assert self._series_type is not None
        return self._series_type.of(ops)
