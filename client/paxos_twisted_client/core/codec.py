"""MessagePack encoding of requests and decoding of replies, using the application's types."""

from functools import cache
from typing import Any

import msgspec

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.limits import IDEMPOTENCY_KEY_CHARACTERS_MAX
from paxos_twisted.protocol.client import (
    Events,
    MembershipUpdate,
    NoLeader,
    OpReply,
    OutcomeUnknown,
    ProtocolError,
    Redirect,
    ReplyBatch,
    RequestRejected,
)


@cache
def _make_decoder(message_type: Any) -> "msgspec.msgpack.Decoder[Any]":
    """Build each decoder once, when the client opens. During a call, msgspec could swallow a signal's exception."""
    return msgspec.msgpack.Decoder(message_type)


class Codec:
    """The request encoder and reply decoder for one application."""

    __slots__ = ("_decode_op", "application", "decode", "encode", "is_read")

    def __init__(self, application: str) -> None:
        """Create a codec for the application registered under the name `application`."""
        state_machine = APPLICATIONS[application].state_machine()
        result_type: Any = state_machine.result_type
        reply_type: Any = (
            OpReply[result_type] | ReplyBatch[result_type] | RequestRejected | Redirect | NoLeader | OutcomeUnknown
        )
        reply_type |= MembershipUpdate | ProtocolError
        if state_machine.event_type is not None:
            reply_type |= Events[state_machine.event_type]  # type: ignore[name-defined]
        self.application = application
        self._decode_op = _make_decoder(state_machine.op_type).decode
        self.is_read = state_machine.is_read
        """Return whether an operation is read-only."""
        self.encode = msgspec.msgpack.Encoder().encode
        """Encode an outgoing message."""
        self.decode = _make_decoder(reply_type).decode
        """Decode one reply, or raise `msgspec.DecodeError`."""

    def validate(self, op: Any) -> None:
        """Check that `op` matches the application's schema. This method is thread-safe.

        Raises:
            TypeError: A field has the wrong type or is out of range.
        """
        try:
            self._decode_op(msgspec.msgpack.encode(op))
        except msgspec.ValidationError as error:
            raise TypeError(f"{op}: {error}") from None


def validate_idempotency_key(key: object) -> None:
    """Check a key before it is sent, because a node would close the connection.

    Raises:
        TypeError: The key is not a string.
        ValueError: The key is empty, too long or not valid Unicode.
    """
    if type(key) is not str:
        raise TypeError(f"idempotency key must be a string, got {key!r}")
    if not 0 < len(key) <= IDEMPOTENCY_KEY_CHARACTERS_MAX:
        raise ValueError(f"idempotency key must have 1 to {IDEMPOTENCY_KEY_CHARACTERS_MAX} characters, got {len(key)}")
    try:
        key.encode()
    except UnicodeEncodeError:
        raise ValueError(f"idempotency key must be valid UTF-8, got {key!r}") from None
