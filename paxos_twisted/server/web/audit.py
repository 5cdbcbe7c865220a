"""The last orders that were given to a node. Those that were carried out are kept in a file, too."""

from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.portability import sync_file
from paxos_twisted.storage.directory import sync_directory

FILE: Final = "orders.json"
"""In the data directory."""

KEPT_MAX: Final = 1000

log = Logger()


class Given(msgspec.Struct, frozen=True):
    """An order that was given."""

    time_ms: int
    """Since 1970."""
    user: str
    """As the certificate or token names him; "anybody" where connections are in clear text."""
    address: str
    order: str
    outcome: str
    """"done"; "unknown": it was proposed, and no decision came in time; or why it was refused."""

    @property
    def may_be_done(self) -> bool:
        """It was not refused."""
        return self.outcome in ("done", "unknown")


class Audit:
    """Reads the file when it is made, and writes it in a thread. No node ends or waits because of this file."""

    def __init__(self, folder: Path) -> None:
        self.done: deque[Given] = deque(maxlen=KEPT_MAX)
        self.refused: deque[Given] = deque(maxlen=KEPT_MAX)
        """Apart from the others: any user can make many of these."""
        self.saved: Future[None] | None = None
        """Ends when the last order is on disk, or cannot be written."""
        self._file = folder / FILE
        self._thread = ThreadPoolExecutor(1, "audit")
        try:
            self.done += msgspec.json.decode(self._file.read_bytes(), type=list[Given])
        except FileNotFoundError:
            pass
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warn("earlier orders cannot be read from {file}: {error}", file=str(self._file), error=str(error))
        self._to_save = tuple(self.done)  # for the thread: it never changes

    def add(self, given: Given) -> None:
        """Another order."""
        if not given.may_be_done:
            self.refused.append(given)
            return
        self.done.append(given)
        self._to_save = tuple(self.done)
        if self.saved is None or self.saved.running() or self.saved.done():  # else it has not begun, and will see this
            self.saved = self._thread.submit(self._save)

    def _save(self) -> None:
        unfinished = self._file.with_suffix(".new")
        try:
            with unfinished.open("wb") as out:
                out.write(msgspec.json.encode(self._to_save))
                out.flush()
                sync_file(out.fileno())
            unfinished.replace(self._file)
            sync_directory(self._file.parent)
        except OSError as error:
            log.warn("orders cannot be written to {file}: {error}", file=str(self._file), error=str(error))
