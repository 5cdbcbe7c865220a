"""Request traces and recordings built from the nodes' flight recorders."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import click
import msgspec
from rich.table import Table

from paxos_twisted.admin.admin_client import AdminClient, NodeError, describe_errors, query_all
from paxos_twisted.admin.cluster_events import measure_clock_offset
from paxos_twisted.cli.tables import print_table
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.recording.message_metadata import format_recorded_message
from paxos_twisted.observability.recording.page import Recording
from paxos_twisted.observability.recording.recording_segment import RecordingSegment, RecordingUpdate


class TraceStep(msgspec.Struct, frozen=True, order=True):
    """One event in a request trace."""

    time_us: int
    """Unix time on the local clock."""
    route: str
    """The node ID, followed by the recipients if the step sends a message."""
    text: str


class RequestTrace(msgspec.Struct, frozen=True):
    """The timeline of one completed client request."""

    client: str
    seq: int
    slot: int
    latency_us: int
    steps: list[TraceStep]


def fetch_recordings(
    apis: Mapping[NodeId, AdminClient],
    fetch: Callable[[AdminClient], RecordingUpdate] = AdminClient.last_minute_segments,
    on_missing: Callable[[str], object] = lambda reasons: None,
) -> dict[NodeId, tuple[int, RecordingUpdate]]:
    """Return each reachable node's clock offset in microseconds and its recorded segments.

    If some nodes are left out, `on_missing` receives the reasons.

    Raises:
        NodeError: No node is reachable.
    """
    wall_offset_ns = to_wall_time_ns(0)

    def fetch_with_offset(api: AdminClient) -> tuple[int, RecordingUpdate]:
        clock = measure_clock_offset(api, wall_offset_ns)
        is_synchronized = abs(clock.offset_ns) <= clock.uncertainty_ns
        return 0 if is_synchronized else clock.offset_ns // 1000, fetch(api)

    results = query_all(apis.values(), fetch_with_offset)
    recordings = {node: result for node, result in results.items() if not isinstance(result, NodeError)}
    if not recordings:
        raise NodeError(describe_errors(results))
    if reasons := describe_errors(results):
        on_missing(reasons)
    return recordings


def warn_of_missing_nodes(reasons: str) -> None:
    """Say that a trace or recording lacks some nodes. That is no error, since a failed node is often its subject."""
    click.echo(f"warning: the records of some nodes are missing ({reasons})", err=True)


NodeRecordings = Mapping[NodeId, tuple[int, RecordingUpdate]]
"""The clock offset in microseconds and the recorded segments of each node."""


def render_recording(config: Config, recordings: NodeRecordings, earlier: NodeRecordings | None = None) -> str:
    """Render an HTML playback page. `earlier` supplies the recordings of nodes that have since failed."""
    shared = config.shared
    recording = Recording(shared.cluster, shared.engine, shared.application, config.members, 0)
    return recording.render_captured_html({**(earlier or {}), **recordings})


def trace_request(apis: Mapping[NodeId, AdminClient], request_id: str, *, slowest: bool) -> RequestTrace:
    """Trace the request "client/seq", or the latest or slowest request if `request_id` is empty.

    Raises:
        NodeError: No node is reachable, or no matching request was recorded.
    """
    segments = [
        (segment.start - offset_us, segment)
        for offset_us, recording in fetch_recordings(apis, AdminClient.recent_segments, warn_of_missing_nodes).values()
        for segment in recording.segments
    ]
    arrivals: dict[tuple[str, int], list[tuple[int, int]]] = {}
    replies: dict[tuple[str, int], tuple[int, int, int]] = {}
    for segment_start_us, segment in segments:
        for time_us, client, seq, slot in segment.calls:
            if slot is None:
                arrivals.setdefault((client, seq), []).append((segment_start_us + time_us, segment.node))
            else:
                replies[client, seq] = segment_start_us + time_us, segment.node, slot
    latencies = {
        request: reply_us - min(arrivals[request])[0]
        for request, (reply_us, _, _) in replies.items()
        if request in arrivals
    }
    if request_id:
        candidates = [request for request in latencies if request_id == f"{request[0]}/{request[1]}"]
    else:  # Consider only requests whose messages every node still retains.
        first_message_us = {
            segment.node: segment_start_us + int(str(segment.messages[0][0]))
            for segment_start_us, segment in reversed(segments)
            if segment.messages
        }
        start_us = max(first_message_us.values(), default=0)
        candidates = [request for request in latencies if min(arrivals[request])[0] >= start_us]
    if not candidates:
        description = f"request {request_id}" if request_id else "client requests"
        raise NodeError(f"no record of {description}; nodes retain only recent requests, and sample them under load")
    request = max(candidates, key=lambda candidate: latencies[candidate] if slowest else replies[candidate][0])
    reply_us, node, slot = replies[request]
    steps = [
        TraceStep(time_us, str(receiver), f"receives request from client {request[0]}")
        for time_us, receiver in arrivals[request]
    ]
    steps += [TraceStep(reply_us, str(node), "sends reply")]
    if slot != NO_SLOT:
        start_us = min(steps).time_us
        steps += (
            step
            for segment_start_us, segment in segments
            for step in _steps_for_slot(slot, segment_start_us, segment)
            if start_us <= step.time_us <= reply_us
        )
    return RequestTrace(*request, slot, latencies[request], sorted(steps))


def _steps_for_slot(slot: int, segment_start_us: int, segment: RecordingSegment) -> Iterator[TraceStep]:
    """Yield a step for each message about `slot` that a node sent or received."""
    for time_us, peers, kind_index, *values in segment.messages:
        kind = segment.kinds[int(str(kind_index))]
        fields: dict[str, Any] = dict(zip(kind.fields, values, strict=True))
        if "count" in fields and fields["slot"] <= slot < fields["slot"] + fields["count"]:
            if isinstance(peers, tuple):
                receivers = " ".join(map(str, peers))
                text = f"{kind.name}: {format_recorded_message(kind, fields)}"
                yield TraceStep(segment_start_us + int(str(time_us)), f"{segment.node} → {receivers}", text)
            else:
                yield TraceStep(
                    segment_start_us + int(str(time_us)), str(segment.node), f"receives {kind.name} from node {peers}"
                )


def print_trace(request_trace: RequestTrace) -> None:
    """Print a trace, with times relative to the request's arrival."""
    start_us = request_trace.steps[0].time_us
    slot_text = f"slot {request_trace.slot}" if request_trace.slot != NO_SLOT else "no slot used"
    click.echo(
        f"client {request_trace.client}, request {request_trace.seq}: "
        f"{request_trace.latency_us / 1000:.1f} ms, {slot_text}"
    )
    table = Table(box=None, show_header=False, padding=(0, 2, 0, 0))
    table.add_column(justify="right", style="dim")
    for step in request_trace.steps:
        table.add_row(f"{(step.time_us - start_us) / 1000:.1f} ms", step.route, step.text)
    print_table(table)
