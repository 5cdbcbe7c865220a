"""Slow and distant links: their bandwidth, propagation delay and send queues.

A run has only a few hundred small commands, so each byte of a command or snapshot counts as `Wan.data_scale` bytes on
the wire. Heartbeats, votes and the other fields of a message keep their real size.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import ceil
from random import Random
from typing import Any, Final

import msgspec

from paxos_twisted.common.limits import PEER_BUFFER_BYTES_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.primary_backup.messages import ViewChangeRequest, ViewLogMessage
from paxos_twisted_lab.simulator.devices.scheduler import Action, Scheduler

SEGMENT_BYTES: Final = 16 * 1024
"""The size of a TLS record, which is the unit in which a receiver sees a large message arrive."""

MEMBER_BYTES: Final = 40
"""The size of a member's entry in a reconfiguration command."""

_VIEW_TAGS: Final = {message.__struct_config__.tag for message in (ViewChangeRequest, ViewLogMessage)}
"""The messages whose byte strings are view changes, which are small however large the commands are."""


class Site(msgspec.Struct, frozen=True):
    """The link between a host and the backbone. A path consists of two such links."""

    delay_ms: int
    """The one-way delay, so that the round trip between two equal sites takes four times as long."""
    mbit_per_s: float


class Wan(msgspec.Struct, frozen=True):
    """A wide area network. Each direction of each path has the full bandwidth of its slower site."""

    sites: tuple[Site, ...]
    """The site of each host, in ID order."""
    data_scale: int = 1
    queue_bytes: int = PEER_BUFFER_BYTES_MAX
    """The backlog at which a sender drops further messages."""

    @classmethod
    def generate(cls, rng: Random, nodes: int) -> Wan:
        """Draw a network with round trips of up to 600 ms, whose sites are either all alike or all different."""
        sites = [Site(rng.choice((0, 0, 20, 75, 100, 150)), rng.choice((5, 5, 10, 100))) for _ in range(nodes)]
        return cls(
            tuple(sites if rng.random() < 0.6 else sites[:1] * nodes),
            data_scale=rng.choice((1, 100, 500, 1500)),
            queue_bytes=rng.choice((2**19, PEER_BUFFER_BYTES_MAX, PEER_BUFFER_BYTES_MAX)),
        )

    @property
    def round_trip_ms(self) -> int:
        """The round-trip time of the longest path."""
        return 2 * sum(sorted(site.delay_ms for site in self.sites)[-2:])

    def transfer_ms(self, data_bytes: int) -> int:
        """Return the time that `data_bytes` of commands or snapshots take on the slowest path."""
        return ceil(data_bytes * self.data_scale / (125 * min(site.mbit_per_s for site in self.sites)))

    @property
    def reconfiguration_ms(self) -> int:
        """The time that committing a membership change takes, with which the operator paces its requests."""
        return 4 * self.round_trip_ms + self.transfer_ms(MEMBER_BYTES * len(self.sites))

    def make_path(self, scheduler: Scheduler, src: NodeId, dst: NodeId) -> Path:
        """Create the path from `src` to `dst`."""
        first, second = self.sites[src - 1], self.sites[dst - 1]
        site = Site(first.delay_ms + second.delay_ms, min(first.mbit_per_s, second.mbit_per_s))
        return Path(scheduler, site, self.data_scale, self.queue_bytes)


class Path:
    """One direction between two hosts, which transmits one message at a time, so that large ones delay the rest."""

    def __init__(self, scheduler: Scheduler, site: Site, data_scale: int, queue_bytes: int) -> None:
        self.delay_ms = site.delay_ms
        self.data_bytes = 0
        """The total size, before scaling, of the commands and snapshots that have been queued."""
        self._scheduler = scheduler
        self._bytes_per_ms = 125 * site.mbit_per_s
        self._data_scale = data_scale
        self._queue_bytes = queue_bytes
        self._queue: deque[Action] = deque()
        self._busy_until_ms = 0.0

    def send(self, payload: bytes, on_sent: Callable[[int, bytes | None], None]) -> bool:
        """Queue a message, or return False if the queue is full.

        Args:
            payload: The encoded message.
            on_sent: Called with the size of each transmitted segment, and with `payload` if it is the last one.
        """
        now_ms = self._scheduler.now_ms
        self._busy_until_ms = max(self._busy_until_ms, now_ms)
        if (self._busy_until_ms - now_ms) * self._bytes_per_ms >= self._queue_bytes:
            return False
        fields = msgspec.msgpack.decode(payload)
        data_bytes = 0 if fields[0] in _VIEW_TAGS else _measure_data(fields)
        self.data_bytes += data_bytes
        segments, rest = divmod(len(payload) + (self._data_scale - 1) * data_bytes, SEGMENT_BYTES)
        for _ in range(segments):
            self._transmit(SEGMENT_BYTES, partial(on_sent, SEGMENT_BYTES, None))
        self._transmit(rest, partial(on_sent, rest, payload))
        return True

    def clear(self) -> None:
        """Discard whatever has not been transmitted, because the connection is closed."""
        self._queue.clear()
        self._queue = deque()
        self._busy_until_ms = 0.0

    def _transmit(self, size: int, on_done: Action) -> None:
        self._busy_until_ms += size / self._bytes_per_ms
        queue = self._queue
        if not queue and self._busy_until_ms < self._scheduler.now_ms + 1:
            on_done()
        else:
            queue.append(on_done)
            self._scheduler.at(int(self._busy_until_ms), lambda: queue.popleft()() if queue else None)


def _measure_data(value: Any) -> int:
    """Return the total size of the byte strings in a decoded message."""
    if isinstance(value, list):
        return sum(map(_measure_data, value))
    return len(value) if isinstance(value, bytes) else 0
