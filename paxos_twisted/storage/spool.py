"""Temporary storage for a snapshot that a node downloads in order to enter another epoch.

The old state must stay until the new log is durable, and the chunks can be as large as that state, so they wait on the
disk. The file has no name and is never synced: a crash leaves nothing behind, and the next start downloads it again.
"""

import weakref
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO, Final
from zlib import crc32

from paxos_twisted.storage.errors import describe_error

MEMORY_BYTES_MAX: Final = 1024 * 1024
"""Size up to which a snapshot stays in memory, so that a small one needs no disk space."""


class SpoolError(OSError):
    """A snapshot could not be written to its temporary file, or was not read back intact."""


class ChunkSpool:
    """Chunks in a temporary file, which is deleted with this object. All methods block.

    Args:
        directory: The directory of the file, or None for that of temporary files.
        chunks: The chunks to store.

    Raises:
        SpoolError: The disk is full or has failed. This can also be raised during iteration.
    """

    def __init__(self, directory: Path | None, chunks: Iterable[bytes]) -> None:
        self._file = SpooledTemporaryFile(MEMORY_BYTES_MAX, dir=None if directory is None else str(directory))  # noqa: SIM115
        self._close = weakref.finalize(self, _close_quietly, self._file)
        self._entries: list[tuple[int, int]] = []  # The size and checksum of each chunk.
        try:
            for chunk in chunks:
                with _translate_errors():
                    self._file.write(chunk)
                self._entries.append((len(chunk), crc32(chunk)))
        except BaseException:
            self._close()  # The traceback could keep the file, and so a full disk, for a long time.
            raise

    def __iter__(self) -> Iterator[bytes]:
        offset = 0
        for size, checksum in self._entries:
            with _translate_errors():
                self._file.seek(offset)
                chunk = self._file.read(size)
            if crc32(chunk) != checksum:  # The chunk would otherwise get a valid checksum in the new log.
                raise SpoolError("the temporary copy of the snapshot is corrupt")
            offset += size
            yield chunk


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise SpoolError(f"cannot keep a temporary copy of the snapshot: {describe_error(error)}") from error


def _close_quietly(file: IO[bytes]) -> None:
    with suppress(OSError):  # Closing flushes the buffer, which fails again on a full disk.
        file.close()
