"""Audit log of recent admin requests. Requests that may have taken effect are also persisted."""

from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.portability import sync_file
from paxos_twisted.storage.directory import sync_directory

AUDIT_FILE: Final = "audit.json"
"""Name of the audit file in the data directory."""

ENTRIES_MAX: Final = 1000

ACCEPTED_OUTCOMES: Final = ("done", "unknown")

log = Logger()


class AuditEntry(msgspec.Struct, frozen=True):
    """One admin request and its outcome."""

    time_ms: int
    """Milliseconds since the Unix epoch."""
    user: str
    """The name from the certificate or token, or "anonymous" without TLS."""
    address: str
    request: str
    outcome: str
    """Either "done", "unknown" if the proposal timed out, or the reason for rejection."""

    @property
    def was_accepted(self) -> bool:
        """Whether the request has taken effect or may still do so."""
        return self.outcome in ACCEPTED_OUTCOMES


class AuditLog:
    """A bounded audit log that is saved in a background thread. I/O errors are logged and are never fatal."""

    def __init__(self, data_dir: Path) -> None:
        self.accepted: deque[AuditEntry] = deque(maxlen=ENTRIES_MAX)
        self.rejected: deque[AuditEntry] = deque(maxlen=ENTRIES_MAX)
        """Rejected requests, kept separately so that a flood of them cannot displace accepted ones."""
        self.save_future: Future[None] | None = None
        """The latest save, which completes when the entries are durable or the write has failed."""
        self._path = data_dir / AUDIT_FILE
        self._executor = ThreadPoolExecutor(1, "audit")
        try:
            self.accepted += msgspec.json.decode(self._path.read_bytes(), type=list[AuditEntry])
        except FileNotFoundError:
            pass
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warn("cannot read audit log {file}: {error}", file=str(self._path), error=str(error))
        self._entries_to_save = tuple(self.accepted)  # An immutable copy for the writer thread.

    def add(self, entry: AuditEntry) -> None:
        """Append an entry, and schedule a save if the request was accepted."""
        if not entry.was_accepted:
            self.rejected.append(entry)
            return
        self.accepted.append(entry)
        self._entries_to_save = tuple(self.accepted)
        # A save that has not started will include this entry.
        if self.save_future is None or self.save_future.running() or self.save_future.done():
            self.save_future = self._executor.submit(self._save)

    def _save(self) -> None:
        temp_path = self._path.with_suffix(".new")
        try:
            with temp_path.open("wb") as file:
                file.write(msgspec.json.encode(self._entries_to_save))
                file.flush()
                sync_file(file.fileno())
            temp_path.replace(self._path)
            sync_directory(self._path.parent)
        except OSError as error:
            log.warn("cannot write audit log {file}: {error}", file=str(self._path), error=str(error))
