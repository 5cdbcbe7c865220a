"""Best-effort caches of membership information, stored as JSON files in the data directory.

Safety does not depend on these files. An unreadable file is treated as empty, in which case the configuration must list
the node's peers.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from paxos_twisted.common.address import parse_address
from paxos_twisted.common.portability import sync_file
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.protocol.command import Seat

SINCE: Final = "since.json"
LATER: Final = "later.json"
FOUNDERS: Final = "founders.json"


class Since:
    """The time at which this node first saw each current member, loaded from disk on construction."""

    def __init__(self, folder: Path) -> None:
        self.dates_ms: dict[str, int] = {}
        """Unix milliseconds by storage ID. The dictionary is replaced atomically, so any thread may read it."""
        self._file = folder / SINCE
        with suppress(OSError, ValueError):
            self.dates_ms = msgspec.json.decode(self._file.read_bytes(), type=dict[str, int])

    def note(self, identities: Iterable[str]) -> bool:
        """Set the current members, and return whether they changed and should be saved."""
        before, now_ms = self.dates_ms, time.time_ns() // 1_000_000
        self.dates_ms = {identity: before.get(identity, now_ms) for identity in identities}
        return self.dates_ms != before

    def save(self) -> None:
        """Write the cache file, blocking on disk I/O."""
        _save(self._file, self.dates_ms)


class Later:
    """The latest membership that a removed node has learned of, loaded from disk on construction."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / LATER
        self._heard = Standing()  # Replaced atomically, so any thread may read it.
        with suppress(OSError, ValueError):
            heard = msgspec.json.decode(self._file.read_bytes(), type=Standing)
            _check(heard.seats)
            self._heard = heard

    def seats(self, own: Standing) -> tuple[Seat, ...]:
        """Return the cached members if they are from a later epoch than `metadata`, and otherwise none."""
        heard = self._heard
        return heard.seats if heard.rescue == own.rescue and heard.epoch > own.epoch else ()

    def note(self, epoch: int, rescue: str, seats: tuple[Seat, ...]) -> bool:
        """Record a membership reported by a peer, and return whether it is new and should be saved."""
        is_news = rescue != self._heard.rescue or epoch > self._heard.epoch
        if is_news:
            self._heard = Standing(epoch=epoch, rescue=rescue, seats=seats)
        return is_news

    def save(self) -> None:
        """Write the cache file, blocking on disk I/O."""
        _save(self._file, self._heard)


def note_founders(folder: Path, seats: tuple[Seat, ...]) -> None:
    """Save the initial members' addresses, blocking on disk I/O.

    The log has no addresses until the first reconfiguration, and an updated configuration file may omit a member.
    """
    if seats != noted_founders(folder):
        _save(folder / FOUNDERS, seats)


def noted_founders(folder: Path) -> tuple[Seat, ...]:
    """Return the saved initial members, or an empty tuple if the file is missing or invalid."""
    with suppress(OSError, ValueError):
        seats = msgspec.json.decode((folder / FOUNDERS).read_bytes(), type=tuple[Seat, ...])
        _check(seats)
        return seats
    return ()


def _check(seats: Iterable[Seat]) -> None:
    """Raise ValueError if a member has a malformed address."""
    for seat in seats:
        parse_address(seat.address)
        parse_address(seat.http or seat.address)


def _save(file: Path, value: object) -> None:
    unfinished = file.with_suffix(".new")
    with suppress(OSError):
        with unfinished.open("wb") as out:
            out.write(msgspec.json.encode(value))
            out.flush()
            sync_file(out.fileno())  # Otherwise power loss could replace the old file with an empty one.
        unfinished.replace(file)
