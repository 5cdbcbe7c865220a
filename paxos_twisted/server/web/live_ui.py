"""Endpoints for the live web UI and the recording segments that it displays.

Each node serves only its own recording. The UI polls all nodes several times per second and merges their segments, so
it survives the failure of the node that served it. Segments are built on demand and shared by all viewers. Per-second
samples of the last minute are kept for later inspection.
"""

import time
from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec
from twisted.internet.interfaces import IReactorTime
from twisted.web.server import Request

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.config.config import Config
from paxos_twisted.observability.recording.page import LIVE_UI_CSP, Recording
from paxos_twisted.observability.recording.recording_segment import NodeHealth, RecordingSegment
from paxos_twisted.server.recording.flight_recorder import FlightRecorder
from paxos_twisted.server.web.http import HttpEndpoint
from paxos_twisted.server.web.responses import HttpResponse

SEGMENT_DURATION_MIN_S: Final = 0.1
"""Minimum duration of a segment, regardless of the polling rate."""

SEGMENT_CACHE_BYTES_MAX: Final = 1024 * 1024
"""Size of the segment cache, which covers about a minute on an idle node and a few seconds on a busy one."""

SAMPLES_MAX: Final = 61
"""Number of per-second samples to keep. Each takes about 5 KB, or 100 KB during a leader change."""

TIMESTAMP_DIGITS_MAX: Final = 19


class LiveUi:
    """The live UI's endpoints and segment caches."""

    def __init__(self, config: Config, clock: IReactorTime, get_health: Callable[[], NodeHealth | None]) -> None:
        self.recorder: FlightRecorder | None = None
        """The flight recorder, or None during log recovery."""
        self.config = config
        self._clock = clock
        self._get_health = get_health
        self._segments: deque[tuple[int, bytes]] = deque()  # (end time in microseconds, JSON)
        self._cached_bytes = 0
        self._last_segment_at = 0.0
        self._samples: deque[bytes] = deque(maxlen=SAMPLES_MAX)  # Encoded as JSON.
        self._current_second = 0

    def on_tick(self) -> None:
        """Take a sample at each wall-clock second boundary, so that all nodes sample the same intervals."""
        previous_second, self._current_second = (
            self._current_second,
            to_wall_time_ns(time.monotonic_ns()) // 1_000_000_000,
        )
        if self.recorder is not None and self._current_second != previous_second:
            if self._current_second < previous_second:  # The clock stepped backward.
                self._samples.clear()
            self._samples.append(msgspec.json.encode(self.recorder.take_sample()))

    def endpoints(self) -> dict[str, HttpEndpoint]:
        """Return the endpoints, keyed by path."""
        return {"live": HttpEndpoint("GET", self.render_page), "segments": HttpEndpoint("GET", self.render_segments)}

    def render_page(self, request: Request) -> HttpResponse:
        """Render the UI, with a content security policy that allows connections only to the cluster's nodes."""
        shared = self.config.shared
        nodes = {node.id: f"http://{node.http}" if node.http else "" for node in self.config.nodes}
        recording = Recording(shared.cluster, shared.engine, shared.application, self.config.members, 0)
        policy = " ".join((LIVE_UI_CSP, *(_csp_source(node.http) for node in self.config.nodes if node.http)))
        return HttpResponse(
            200,
            "text/html; charset=utf-8",
            recording.render_live_html(nodes, self.config.grafana_url).encode(),
            (("Content-Security-Policy", policy),),
        )

    def render_segments(self, request: Request) -> HttpResponse:
        """Return the segments that ended after `?after=`, in microseconds since the Unix epoch.

        Unless `after` is the end of a cached segment, the viewer may have missed events, so the response includes all
        that are retained. With `?minute=1`, it contains the samples instead of the segments.

        Cross-origin access is limited to the cluster's nodes.
        """
        if self.recorder is not None and b"minute" in (request.args or {}):
            newest = self.recorder.take_sample(peek=True)
            return self._make_response(
                request, newest.end, [*self._samples, msgspec.json.encode(newest)], include_events=True
            )
        argument = (request.args or {}).get(b"after", [b"0"])[0]
        after_us = int(argument) if argument.isdigit() and len(argument) <= TIMESTAMP_DIGITS_MAX else 0
        now = self._clock.seconds()
        if self.recorder is not None and now - self._last_segment_at >= SEGMENT_DURATION_MIN_S:
            self._last_segment_at = now
            self._cache_segment(self.recorder.take_segment())
        now_us = to_wall_time_ns(time.monotonic_ns()) // 1000
        if after_us > now_us:  # The clock stepped backward.
            after_us = self._segments[-1][0] - 1 if self._segments else 0
        end_us = now_us if self.recorder is None else self._segments[-1][0]
        return self._make_response(
            request,
            end_us,
            [segment for segment_end_us, segment in self._segments if segment_end_us > after_us],
            include_events=all(segment_end_us != after_us for segment_end_us, _ in self._segments),
        )

    def _make_response(
        self, request: Request, end_us: int, encoded_segments: list[bytes], *, include_events: bool
    ) -> HttpResponse:
        """Build the JSON form of `RecordingUpdate` from segments that are already encoded."""
        now_us = to_wall_time_ns(time.monotonic_ns()) // 1000
        segments = b",".join(encoded_segments)
        events = msgspec.json.encode(self.recorder.all_events() if include_events and self.recorder is not None else [])
        body = b'{"now":%d,"complete_until":%d,"health":%s,"event_history":%s,"segments":[%s]}' % (
            now_us,
            end_us,
            msgspec.json.encode(self._get_health()),
            events,
            segments,
        )
        return HttpResponse(200, "application/json", body, self._cors_headers(request))

    def _cache_segment(self, segment: RecordingSegment) -> None:
        # After a backward clock step, old segments would be resent on every poll.
        if self._segments and segment.end < self._segments[-1][0]:
            self._segments.clear()
            self._cached_bytes = 0
        encoded = msgspec.json.encode(segment)
        self._segments.append((segment.end, encoded))
        self._cached_bytes += len(encoded)
        while self._cached_bytes > SEGMENT_CACHE_BYTES_MAX and len(self._segments) > 1:
            self._cached_bytes -= len(self._segments.popleft()[1])

    def _cors_headers(self, request: Request) -> tuple[tuple[str, str], ...]:
        origin = (request.getHeader(b"origin") or b"").decode("latin-1")
        try:
            origin_key = parse_address(origin.removeprefix("http://")).normalized
        except ValueError:
            return ()
        is_member = any(node.http is not None and node.http.normalized == origin_key for node in self.config.nodes)
        return (("Access-Control-Allow-Origin", origin),) if is_member else ()


def _csp_source(address: Address) -> str:
    """Format a Content-Security-Policy source. CSP cannot express underscores or IPv6, so those use a wildcard."""
    return f"http://*:{address.port}" if "_" in address.host or ":" in address.host else f"http://{address}"
