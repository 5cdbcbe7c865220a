"""Encoding, cost calculation and splitting of native client requests."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from typing import Any

import msgspec

from paxos_twisted.common.limits import (
    BYTES_PER_COST_UNIT,
)
from paxos_twisted.protocol.client import (
    EnableForwarding,
    ReadRequest,
    ReadRequestBatch,
    RequestBatch,
    Subscribe,
    Unsubscribe,
    encode_read_batch,
    encode_request_batch,
)
from paxos_twisted.protocol.command import Command, make_request_type, split_run
from paxos_twisted.server.clients.admission import SPLIT_COST
from paxos_twisted.server.clients.interfaces import (
    CommandRun,
    ReadRun,
)
from paxos_twisted.statemachine.application import Application, get_cost_function


class RequestCodec:
    """The native wire format for one application.

    Args:
        application: The application, which defines the operations and their costs.
        supports_read_index: Whether clients may send reads that bypass the log.
    """

    def __init__(self, application: Application, *, supports_read_index: bool) -> None:
        frame_type = make_request_type(application.op_type, application.op_batch_type) | EnableForwarding
        frame_type |= RequestBatch[application.op_type]  # type: ignore[name-defined]
        if supports_read_index:
            frame_type |= ReadRequestBatch[application.op_type]  # type: ignore[name-defined]
        if application.event_type is not None:
            frame_type |= Subscribe | Unsubscribe
        self.frame_type = frame_type
        """The union of the message types that clients may send."""
        self.decode = msgspec.msgpack.Decoder(frame_type).decode
        self.encode = msgspec.msgpack.Encoder().encode
        self.application_name = application.name
        self.supports_read_index = supports_read_index
        self._op_cost = get_cost_function(application)

    def compute_cost(self, body: bytes, calls: Sequence[Command[Any] | ReadRequest[Any]]) -> int:
        """Return the admission cost of `calls`, whose encoding is `body`."""
        cost, op_cost = len(body) // BYTES_PER_COST_UNIT, self._op_cost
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
