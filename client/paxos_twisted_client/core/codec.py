"""MessagePack encoding of requests and decoding of replies, using the application's types."""

from functools import cache
from typing import Any

import msgspec

from paxos_twisted.apps.registry import APPLICATIONS, App
from paxos_twisted.common.limits import IDEMPOTENCY_KEY_CHARACTERS_MAX, NESTING_MAX
from paxos_twisted.protocol.client import (
    Changes,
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
from paxos_twisted.protocol.command import check_nesting
from paxos_twisted.protocol.schema import Schema
from paxos_twisted.statemachine.applications.adapter import ApplicationAdapter, get_contract
from paxos_twisted.statemachine.optional import Watchable, get_topics, has_nested_operations
from paxos_twisted.statemachine.topics import Topic


@cache
def _make_decoder(message_type: Any) -> msgspec.msgpack.Decoder[Any]:
    """Build each decoder once, when the client opens. During a call, msgspec could swallow a signal's exception."""
    return msgspec.msgpack.Decoder(message_type)


_load_state_machine = cache(App.state_machine)
"""Creating a state machine builds decoders too. Codecs share it, because they never apply an operation."""


class Codec:
    """The request encoder and reply decoder for one application."""

    __slots__ = ("_decode_op", "_has_nested_operations", "_state_machine", "application", "decode", "encode", "is_read")

    def __init__(self, application: str | App) -> None:
        """Create a codec for an application, which may be given by its registered name."""
        app = APPLICATIONS[application] if isinstance(application, str) else application
        self._state_machine = state_machine = _load_state_machine(app)
        result_type: Any = state_machine.result_type
        reply_type: Any = (
            OpReply[result_type] | ReplyBatch[result_type] | RequestRejected | Redirect | NoLeader | OutcomeUnknown
        )
        reply_type |= MembershipUpdate | ProtocolError
        if get_topics(state_machine) is not None:
            reply_type |= Events[msgspec.Raw]
        if isinstance(state_machine, Watchable):
            reply_type |= Changes
        self.application = app.name
        self._decode_op = _make_decoder(state_machine.op_type).decode
        self.is_read = state_machine.is_read
        """Return whether an operation is read-only."""
        self._has_nested_operations = has_nested_operations(state_machine)
        self.encode = msgspec.msgpack.Encoder().encode
        """Encode an outgoing message."""
        self.decode = _make_decoder(reply_type).decode
        """Decode one reply, or raise `msgspec.DecodeError`."""

    @property
    def schema_digest(self) -> str:
        """The digest for the handshake, or "" for a built-in application, whose types cannot differ."""
        contract = get_contract(self._state_machine)
        return "" if contract is None else contract.public_digest

    def find_mismatches(self, cluster: Schema) -> dict[Any, str]:
        """Return why each operation type or family of topics must not be used with a node that has another schema."""
        contract = get_contract(self._state_machine)
        return {} if contract is None else contract.compare(cluster)

    def decode_results_separately(self, payload: bytes) -> tuple[list[OpReply[Any]], list[OpReply[str]]]:
        """Decode a frame of results that `decode` has refused.

        Returns:
            The replies that are valid, and the others with an error message as their result.

        Raises:
            msgspec.DecodeError: The frame does not consist of results.
        """
        frame = _make_decoder(OpReply[msgspec.Raw] | ReplyBatch[msgspec.Raw]).decode(payload)
        valid = []
        invalid = []
        for reply in frame.replies if type(frame) is ReplyBatch else (frame,):
            try:
                valid.append(self.decode(self.encode(reply)))
            except msgspec.ValidationError as error:
                invalid.append(OpReply(reply.client, reply.seq, f"the client's class cannot hold the result: {error}"))
        return valid, invalid

    def validate(self, op: Any) -> None:
        """Check that `op` matches the application's schema. This method is thread-safe.

        Raises:
            TypeError: A field has the wrong type or is out of range.
            ValueError: A field is nested too deeply.
        """
        try:
            self._decode_op(encoded := msgspec.msgpack.encode(op))
            if self._has_nested_operations:
                check_nesting(encoded, NESTING_MAX)
        except msgspec.ValidationError as error:
            raise TypeError(f"{op}: {error}") from None

    def make_op(self, method: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Build the operation for a call of one of the application's methods.

        Raises:
            TypeError: Clients cannot call the method, or the arguments do not match it.
        """
        if not isinstance(self._state_machine, ApplicationAdapter):
            raise TypeError(f"the {self.application} application has no methods; use execute")
        interface = self._state_machine.interface
        signature = interface.find(method)
        if interface.options[signature.name].is_internal:
            raise TypeError(f"{signature.name} is internal, so only a timer can run it")
        op = signature.make_op(args, kwargs)
        if problem := signature.describe_extreme_decimal(op):
            raise TypeError(f"invalid arguments for {signature.name}: {problem}")
        return op

    def find_topic(self, name: str) -> Topic[Any]:
        """Return a topic of the application.

        Raises:
            ValueError: It has no such topic.
        """
        topics = get_topics(self._state_machine)
        if topics is None or (topic := topics.find(name)) is None:
            raise ValueError(f"{self.application} has no topic {name!r}; its topics are: {topics or 'none'}")
        return topic

    def decode_events(self, frame: Events[msgspec.Raw]) -> Events[Any]:
        """Decode the events of a frame, whose type depends on the topic, or raise `msgspec.DecodeError`."""
        try:
            decode = self.find_topic(frame.topic).family.decode_event
        except ValueError as error:
            raise msgspec.DecodeError(str(error)) from None
        return msgspec.structs.replace(frame, events=tuple(map(decode, frame.events)))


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
