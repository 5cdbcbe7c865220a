"""Audit log of recent admin requests. Requests that may have taken effect are also persisted."""

from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.portability import sync_file
from paxos_twisted.storage.directory import sync_directory

FILE: Final = "orders.json"
"""Name of the audit file in the data directory."""

KEPT_MAX: Final = 1000

log = Logger()


class Given(msgspec.Struct, frozen=True):
    """One admin request and its outcome."""

    time_ms: int
    """Milliseconds since the Unix epoch."""
    user: str
    """The name from the certificate or token, or "anonymous" without TLS."""
    address: str
    order: str
    outcome: str
    """Either "done", "unknown" if the proposal timed out, or the reason for rejection."""

    @property
    def may_be_done(self) -> bool:
        """Whether the request has taken effect or may still do so."""
        return self.outcome in ("done", "unknown")


class Audit:
    """A bounded audit log that is saved in a background thread. I/O errors are logged and are never fatal."""

    def __init__(self, folder: Path) -> None:
        self.done: deque[Given] = deque(maxlen=KEPT_MAX)
        self.refused: deque[Given] = deque(maxlen=KEPT_MAX)
        """Rejected requests, kept separately so that a flood of them cannot displace accepted ones."""
        self.saved: Future[None] | None = None
        """The latest save, which completes when the entries are durable or the write has failed."""
        self._file = folder / FILE
        self._thread = ThreadPoolExecutor(1, "audit")
        try:
            self.done += msgspec.json.decode(self._file.read_bytes(), type=list[Given])
        except FileNotFoundError:
            pass
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warn("earlier orders cannot be read from {file}: {error}", file=str(self._file), error=str(error))
        self._to_save = tuple(self.done)  # An immutable copy for the writer thread.

    def add(self, given: Given) -> None:
        """Append an entry, and schedule a save if the request was accepted."""
        if not given.may_be_done:
            self.refused.append(given)
            return
        self.done.append(given)
        self._to_save = tuple(self.done)
        # A save that has not started will include this entry.
        if self.saved is None or self.saved.running() or self.saved.done():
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
