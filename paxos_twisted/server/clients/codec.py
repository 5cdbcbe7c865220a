"""Encoding, cost calculation and splitting of native client requests."""

from collections.abc import Callable, Sequence
from functools import cached_property, partial
from itertools import pairwise
from typing import Any

import msgspec

from paxos_twisted.common.limits import (
    BYTES_PER_COST_UNIT,
    NATIVE_COMMAND_BYTES_MAX,
    NESTING_MAX,
)
from paxos_twisted.protocol.client import (
    EnableForwarding,
    OpenWatch,
    ReadRequest,
    ReadRequestBatch,
    RequestBatch,
    Subscribe,
    Unsubscribe,
    Watch,
    encode_read_batch,
    encode_request_batch,
)
from paxos_twisted.protocol.command import Command, Rejection, check_nesting, make_request_type, split_run
from paxos_twisted.server.clients.admission import SPLIT_COST
from paxos_twisted.server.clients.interfaces import (
    CommandRun,
    ReadRun,
)
from paxos_twisted.statemachine.applications.adapter import get_contract
from paxos_twisted.statemachine.optional import Watchable, get_topics, has_nested_operations
from paxos_twisted.statemachine.stack_budget import SmallBudgetExceededError, run_with_small_budget
from paxos_twisted.statemachine.state_machine import StateMachine, get_cost_function, get_union_members

ENVELOPE_DEPTH = 3
"""The arrays around an operation in a batch."""

_ENVELOPE_TYPE = make_request_type(msgspec.Raw) | RequestBatch[msgspec.Raw] | ReadRequestBatch[msgspec.Raw]
"""The frames that contain calls, with their operations left encoded."""

_envelope_decoder = msgspec.msgpack.Decoder(_ENVELOPE_TYPE)
_json_envelope_decoder = msgspec.json.Decoder(_ENVELOPE_TYPE)

Call = Command[Any] | ReadRequest[Any]


class _ArrayHead(msgspec.Struct, array_like=True):
    """The first element of an operation that is encoded as an array."""

    tag: msgspec.Raw


def _list_calls(message: Any) -> Sequence[Call]:
    if type(message) is ReadRequestBatch:
        return message.reads
    if type(message) is RequestBatch:
        return message.commands
    return (message,) if isinstance(message, Command) else ()


class RequestCodec:
    """The native wire format for one application.

    Args:
        application: The application, which defines the operations and their costs.
        supports_read_index: Whether clients may send reads that bypass the log.
    """

    def __init__(self, application: StateMachine, *, supports_read_index: bool) -> None:
        frame_type = make_request_type(application.op_type) | EnableForwarding
        frame_type |= RequestBatch[application.op_type]  # type: ignore[name-defined]
        if supports_read_index:
            frame_type |= ReadRequestBatch[application.op_type]  # type: ignore[name-defined]
        if get_topics(application) is not None:
            frame_type |= Subscribe | Unsubscribe
        if isinstance(application, Watchable):
            frame_type |= Watch | OpenWatch | Unsubscribe
        self.frame_type = frame_type
        """The union of the message types that clients may send."""
        self._decode = msgspec.msgpack.Decoder(frame_type).decode
        self.contract = get_contract(application)
        """The schemas of a custom application, or None."""
        self._is_nested = has_nested_operations(application)
        self._checks_calls = self.contract is not None and self.contract.checks_calls
        self.decode = self._decode_and_check if self._is_nested or self._checks_calls else self._decode
        self.encode = msgspec.msgpack.Encoder().encode
        self.application_name = application.name
        self.supports_read_index = supports_read_index
        self._op_cost = get_cost_function(application)
        self._op_configs = [struct.__struct_config__ for struct in get_union_members(application.op_type)]

    def _decode_and_check(self, payload: bytes) -> Any:
        if self._is_nested:
            check_nesting(payload, NESTING_MAX + ENVELOPE_DEPTH)
        message = self._decode_with_budget(self._decode, payload)
        if self._checks_calls and _list_calls(message):
            self._check_calls(_envelope_decoder.decode(payload), is_json=False)
        return message

    def _decode_with_budget(self, decode: Callable[[bytes], Any], data: bytes) -> Any:
        """Decode a frame whose arguments may have a `__post_init__`, which other nodes will run on their own stacks."""
        if not self._checks_calls:
            return decode(data)
        try:
            return run_with_small_budget(partial(decode, data))
        except SmallBudgetExceededError:
            raise msgspec.ValidationError("an argument raised RecursionError") from None

    @cached_property
    def _decode_json(self) -> Callable[[bytes], Any]:
        return msgspec.json.Decoder(self.frame_type).decode

    def decode_json(self, line: bytes) -> Any:
        """Decode a line of JSON. It is checked here, because its conversion to msgpack would hide dropped fields."""
        message = self._decode_with_budget(self._decode_json, line)
        if self._checks_calls and _list_calls(message):
            self._check_calls(_json_envelope_decoder.decode(line), is_json=True)
        return message

    def _check_calls(self, envelope: Any, *, is_json: bool) -> None:
        assert self.contract is not None
        for call in _list_calls(envelope):
            if problem := self.contract.describe_invalid_call(call.op, is_json=is_json):
                raise msgspec.ValidationError(problem)

    def remove_unsupported_calls(self, payload: bytes) -> tuple[list[tuple[Call, Rejection]], bytes]:
        """Find the calls in an undecodable frame that the active version of the application does not support.

        They come from a client with another version. Closing the connection would fail its other calls too.

        Returns:
            Those calls with their rejections, and a frame with the other calls or empty bytes. There are no calls if
            the frame is malformed.
        """
        try:
            if self._is_nested:
                check_nesting(payload, NESTING_MAX + ENVELOPE_DEPTH)
            message = _envelope_decoder.decode(payload)
            unsupported = []
            others = []
            for call in _list_calls(message):
                problem = "" if self.contract is None else self.contract.describe_invalid_call(call.op)
                if problem or self._has_unknown_tag(call.op):
                    unsupported.append((call, Rejection("unsupported", detail=problem)))
                else:
                    others.append(self.encode(call))
        except msgspec.DecodeError, ValueError, TypeError, RecursionError:
            return [], b""
        if not others:
            return unsupported, b""
        if type(message) is ReadRequestBatch:
            return unsupported, encode_read_batch(message.max_staleness_ms, others)
        return unsupported, encode_request_batch(others)

    def _has_unknown_tag(self, op: msgspec.Raw) -> bool:
        config = self._op_configs[0]  # All members of a union are tagged in the same way.
        if config.tag is None or len(op) > NATIVE_COMMAND_BYTES_MAX:
            return False
        if config.array_like:
            encoded_tag = msgspec.msgpack.decode(op, type=_ArrayHead).tag
        else:
            encoded_tag = msgspec.msgpack.decode(op, type=dict[str, msgspec.Raw]).get(config.tag_field, msgspec.Raw())
        tag = msgspec.msgpack.decode(encoded_tag, type=type(config.tag))
        return all(tag != other.tag for other in self._op_configs)

    def compute_cost(self, body: bytes, calls: Sequence[Command[Any] | ReadRequest[Any]]) -> int:
        """Return the admission cost of `calls`, whose encoding is `body`."""
        cost = len(body) // BYTES_PER_COST_UNIT
        op_cost = self._op_cost
        if op_cost is None:
            return cost + len(calls)
        for call in calls:
            cost += op_cost(call.op)
        return cost

    def split(self, payload: bytes, request: CommandRun | ReadRun) -> list[tuple[bytes, int]]:
        """Split a decoded frame into (frame, cost) parts that each cost about `SPLIT_COST`."""
        if isinstance(request, ReadRun):
            if len(request.reads) > 1:
                build_frame = partial(encode_read_batch, request.max_staleness_ms)
                return self._split_frame([self.encode(read) for read in request.reads], request.reads, build_frame)
        elif request.body != payload:  # The frame is a batch rather than a bare command.
            encoded_requests = split_run(request.body, len(request.commands))
            return self._split_frame(encoded_requests, request.commands, encode_request_batch)
        return [(payload, request.cost)]

    def _split_frame(
        self,
        encoded_requests: Sequence[bytes],
        commands: Sequence[Command[Any] | ReadRequest[Any]],
        build_frame: Callable[[Sequence[bytes]], bytes],
    ) -> list[tuple[bytes, int]]:
        op_cost = self._op_cost
        costs = [1] * len(encoded_requests) if op_cost is None else [op_cost(command.op) for command in commands]
        split_points: list[int] = []
        cost = 0
        for index, (encoded, request_cost) in enumerate(zip(encoded_requests, costs, strict=True)):
            cost += request_cost + len(encoded) // BYTES_PER_COST_UNIT
            if cost > SPLIT_COST and index:
                split_points.append(index)
                cost = request_cost
        frames: list[tuple[bytes, int]] = []
        for start, stop in pairwise((0, *split_points, len(encoded_requests))):
            body = build_frame(encoded_requests[start:stop])
            # Charge for the whole frame, so that it is not split again.
            frames.append((body, sum(costs[start:stop]) + len(body) // BYTES_PER_COST_UNIT))
        return frames
