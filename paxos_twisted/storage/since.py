"""Since when each member is one, as far as this node has seen it. Only for people: no rule depends on these dates."""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

FILE: Final = "since.json"
"""In the data directory."""


class Since:
    """Reads the file when it is made. No node ends because of this file."""

    def __init__(self, folder: Path) -> None:
        self.dates_ms: dict[str, int] = {}
        """Since 1970, by the identity of a data directory. Replaced as a whole, so any thread may read it."""
        self._file = folder / FILE
        with suppress(OSError, ValueError):
            self.dates_ms = msgspec.json.decode(self._file.read_bytes(), type=dict[str, int])

    def note(self, identities: Iterable[str]) -> bool:
        """These are the members now. Whether that is news, which should be saved."""
        before, now_ms = self.dates_ms, time.time_ns() // 1_000_000
        self.dates_ms = {identity: before.get(identity, now_ms) for identity in identities}
        return self.dates_ms != before

    def save(self) -> None:
        """Write the file. It blocks."""
        unfinished = self._file.with_suffix(".new")
        with suppress(OSError):
            unfinished.write_bytes(msgspec.json.encode(self.dates_ms))
            unfinished.replace(self._file)
