"""Tests of the temporary file in which a downloaded snapshot waits."""

import os
import tracemalloc
from pathlib import Path

import pytest

from paxos_twisted.storage.spool import MEMORY_BYTES_MAX, ChunkSpool, SpoolError

CHUNK_BYTES = 64 * 1024


def make_spool(directory: Path, count: int) -> ChunkSpool:
    return ChunkSpool(directory, (bytes([number]) * CHUNK_BYTES for number in range(count)))


def test_chunks_take_no_memory_and_leave_no_file(tmp_path: Path) -> None:
    tracemalloc.start()
    spool = make_spool(tmp_path, 100)
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak_bytes < 3 * MEMORY_BYTES_MAX
    assert [chunk[-1] for chunk in spool] == [chunk[0] for chunk in spool] == list(range(100))
    assert not list(tmp_path.iterdir())


def test_corrupt_chunk_is_detected(tmp_path: Path) -> None:
    spool = make_spool(tmp_path, 100)
    os.pwrite(spool._file.fileno(), b"x", 5)
    with pytest.raises(SpoolError, match="corrupt"):
        list(spool)


def test_only_a_large_snapshot_needs_the_disk(tmp_path: Path) -> None:
    assert len(list(make_spool(tmp_path / "missing", 2))) == 2
    with pytest.raises(SpoolError, match="cannot keep a temporary copy"):
        make_spool(tmp_path / "missing", 100)
