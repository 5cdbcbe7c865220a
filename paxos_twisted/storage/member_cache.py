"""What a node notes about the members, in small files beside its log. No rule of safety depends on these files.

A file that cannot be read counts as empty. The node then needs a configuration that lists its peers.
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
    """Since when each member is one, as far as this node has seen it. Reads the file when it is made."""

    def __init__(self, folder: Path) -> None:
        self.dates_ms: dict[str, int] = {}
        """Since 1970, by the identity of a data directory. Replaced as a whole, so any thread may read it."""
        self._file = folder / SINCE
        with suppress(OSError, ValueError):
            self.dates_ms = msgspec.json.decode(self._file.read_bytes(), type=dict[str, int])

    def note(self, identities: Iterable[str]) -> bool:
        """These are the members now. Whether that is news, which should be saved."""
        before, now_ms = self.dates_ms, time.time_ns() // 1_000_000
        self.dates_ms = {identity: before.get(identity, now_ms) for identity in identities}
        return self.dates_ms != before

    def save(self) -> None:
        """Write the file. It blocks."""
        _save(self._file, self.dates_ms)


class Later:
    """The newest members of which a node has heard since it has left. Reads the file when it is made."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / LATER
        self._heard = Standing()  # replaced as a whole, so any thread may read it
        with suppress(OSError, ValueError):
            heard = msgspec.json.decode(self._file.read_bytes(), type=Standing)
            _check(heard.seats)
            self._heard = heard

    def seats(self, own: Standing) -> tuple[Seat, ...]:
        """Empty, unless they come after those that the log names."""
        heard = self._heard
        return heard.seats if heard.rescue == own.rescue and heard.epoch > own.epoch else ()

    def note(self, epoch: int, rescue: str, seats: tuple[Seat, ...]) -> bool:
        """Others say that these are the members. Whether that is news, which should be saved."""
        is_news = rescue != self._heard.rescue or epoch > self._heard.epoch
        if is_news:
            self._heard = Standing(epoch=epoch, rescue=rescue, seats=seats)
        return is_news

    def save(self) -> None:
        """Write the file. It blocks."""
        _save(self._file, self._heard)


def note_founders(folder: Path, seats: tuple[Seat, ...]) -> None:
    """Note where the members are until a seal names them: the next configuration may leave one out. It blocks."""
    if seats != noted_founders(folder):
        _save(folder / FOUNDERS, seats)


def noted_founders(folder: Path) -> tuple[Seat, ...]:
    """What `note_founders` has written; nothing if it cannot be read."""
    with suppress(OSError, ValueError):
        seats = msgspec.json.decode((folder / FOUNDERS).read_bytes(), type=tuple[Seat, ...])
        _check(seats)
        return seats
    return ()


def _check(seats: Iterable[Seat]) -> None:
    """Raises ValueError if an address has rotted."""
    for seat in seats:
        parse_address(seat.address)
        parse_address(seat.http or seat.address)


def _save(file: Path, value: object) -> None:
    unfinished = file.with_suffix(".new")
    with suppress(OSError):
        with unfinished.open("wb") as out:
            out.write(msgspec.json.encode(value))
            out.flush()
            sync_file(out.fileno())  # else a loss of power may leave an empty file in place of the old one
        unfinished.replace(file)
