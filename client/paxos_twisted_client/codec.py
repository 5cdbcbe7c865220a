"""MessagePack encoding of requests and decoding of replies, using the application's types."""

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
    """The request encoder and reply decoder for one application."""

    __slots__ = ("_series_type", "application", "decode", "encode", "is_read")

    def __init__(self, application: str) -> None:
        """Create a codec for the application registered under the name `application`."""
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
        """Return whether an operation is read-only."""
        self.encode = msgspec.msgpack.Encoder().encode
        """Encode an outgoing message."""
        self.decode = msgspec.msgpack.Decoder(reply_type).decode
        """Decode one reply, or raise `msgspec.DecodeError`."""

    def packed(self, ops: Sequence[Any]) -> Packed:
        """Convert operations to the application's batch format. The application must support batches."""
        assert self._series_type is not None
        return self._series_type.of(ops)
