"""The live page: GET /live shows the cluster as a film that goes on, and /reels is what it is made of.

A node tells only what itself has noted. The page asks all nodes some times a second, as `paxosctl` does, and puts
their reels together; so it goes on when the node dies from which it came. Each reel is made once, for all who look,
and only if somebody does. For those who ask afterwards, there is a sample of each second of the last minute.
"""

import time
from collections import deque
from typing import Final

import msgspec
from twisted.web.server import Request

from paxos_twisted.admin.ui_actions import trouble_of
from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.clock import date_ns
from paxos_twisted.config.config import Config
from paxos_twisted.observability.recording import LIVE_POLICY, Film
from paxos_twisted.observability.recording_segment import Reel
from paxos_twisted.server.flight_recorder import Tape
from paxos_twisted.server.web.http import Page, Reply
from paxos_twisted.transport.interfaces import Clock

REEL_S: Final = 0.1
"""A reel is at least so long, whoever asks."""

REELS_BYTES_MAX: Final = 1024 * 1024
"""Reels are kept for those who come later, or ask seldom: a minute of an idle node, some seconds of a busy one."""

SAMPLES_KEPT: Final = 61
"""One for each second, so a whole minute. A sample takes some 5 KB, and twenty times as much when leaders change."""

MICROSECONDS_DIGITS_MAX: Final = 20


class Live:
    """The pages that show what happens now."""

    def __init__(self, config: Config, clock: Clock) -> None:
        self.tape: Tape | None = None
        """None until the node takes part."""
        self.config = config
        self._clock = clock
        self._reels: deque[tuple[int, bytes]] = deque()  # (end, JSON)
        self._bytes = 0
        self._made = 0.0
        self._samples: deque[bytes] = deque(maxlen=SAMPLES_KEPT)  # JSON
        self._second = 0

    def on_tick(self) -> None:
        """Keep a sample when a second of the date has ended: so all nodes do it together."""
        before, self._second = self._second, date_ns(time.monotonic_ns()) // 1_000_000_000
        if self.tape is not None and self._second != before:
            if self._second < before:  # the clock was set back
                self._samples.clear()
            self._samples.append(msgspec.json.encode(self.tape.sample()))

    def pages(self) -> dict[str, Page]:
        """By their names."""
        return {"live": Page("GET", self.page), "reels": Page("GET", self.reels)}

    def page(self, request: Request) -> Reply:
        """The page. It may run its script, and ask the nodes; nothing else."""
        shared = self.config.shared
        nodes = {node.id: f"http://{node.http}" if node.http else "" for node in self.config.nodes}
        film = Film(shared.cluster, shared.engine, shared.application, self.config.members, 0)
        policy = " ".join((LIVE_POLICY, *(_source(node.http) for node in self.config.nodes if node.http)))
        return Reply(
            200,
            "text/html; charset=utf-8",
            film.live_page(nodes).encode(),
            (("Content-Security-Policy", policy),),
        )

    def reels(self, request: Request) -> Reply:
        """The reels that ended after ?after=…, in microseconds since 1970. Who asks for the first time gets all events,
        too. With ?minute=1: the samples instead. Only pages of this cluster may read them."""
        if self.tape is not None and b"minute" in (request.args or {}):
            newest = self.tape.sample(goes_on=True)
            return self._reply(request, newest.end, [*self._samples, msgspec.json.encode(newest)], has_story=True)
        word = (request.args or {}).get(b"after", [b"0"])[0]
        after = int(word) if word.isdigit() and len(word) < MICROSECONDS_DIGITS_MAX else 0
        now = self._clock.seconds()
        if self.tape is not None and now - self._made >= REEL_S:
            self._made = now
            self._add(self.tape.reel())
        now_us = date_ns(time.monotonic_ns()) // 1000
        if after > now_us:  # the clock was set back
            after = self._reels[-1][0] - 1 if self._reels else 0
        told_us = now_us if self.tape is None else self._reels[-1][0]
        return self._reply(request, told_us, [reel for end, reel in self._reels if end > after], has_story=not after)

    def _reply(self, request: Request, told_us: int, told: list[bytes], *, has_story: bool) -> Reply:
        """See `Reels`."""
        now_us, reels = date_ns(time.monotonic_ns()) // 1000, b",".join(told)
        story = msgspec.json.encode(self.tape.story() if has_story and self.tape is not None else [])
        trouble = msgspec.json.encode("" if self.tape is None else trouble_of(self.tape.faults()))
        body = b'{"now":%d,"told":%d,"trouble":%s,"story":%s,"reels":[%s]}' % (now_us, told_us, trouble, story, reels)
        return Reply(200, "application/json", body, self._sharing(request))

    def _add(self, reel: Reel) -> None:
        if self._reels and reel.end < self._reels[-1][0]:  # the clock was set back: they would be told again and again
            self._reels.clear()
            self._bytes = 0
        text = msgspec.json.encode(reel)
        self._reels.append((reel.end, text))
        self._bytes += len(text)
        while self._bytes > REELS_BYTES_MAX and len(self._reels) > 1:
            self._bytes -= len(self._reels.popleft()[1])

    def _sharing(self, request: Request) -> tuple[tuple[str, str], ...]:
        origin = (request.getHeader(b"origin") or b"").decode("latin-1")
        try:
            place = parse_address(origin.removeprefix("http://")).place
        except ValueError:
            return ()
        is_ours = any(node.http is not None and node.http.place == place for node in self.config.nodes)
        return (("Access-Control-Allow-Origin", origin),) if is_ours else ()


def _source(address: Address) -> str:
    """An address in a Content-Security-Policy, which cannot name hosts with an underscore, or IPv6 addresses."""
    return f"http://*:{address.port}" if "_" in address.host or ":" in address.host else f"http://{address}"
