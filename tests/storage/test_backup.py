"""Tests for backup round trips and corruption detection."""

import gzip
from io import BytesIO

import pytest

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.storage.backup import BackupError, BackupHeader, BackupReader, stream_backup


def make_state() -> ReplicatedState:
    """Return a bank state with a few dozen accounts."""
    bank = ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000)
    op = bank.application.op_type
    bank.apply(Slot(0), [Command(ClientId(5), Slot(0), seq, 1, op(1, seq, 100)) for seq in range(1, 50)])
    return bank


BANK = make_state()
HEADER = BackupHeader(LATEST_FORMAT, "0.2.0", "local", "multipaxos", "bank", BANK.applied, 0)
BACKUP_BYTES = b"".join(stream_backup(HEADER, BANK.begin_snapshot()))


def read_chunks(data: bytes) -> list[bytes]:
    return list(BackupReader(BytesIO(data)))


def test_backup_round_trips() -> None:
    backup = BackupReader(BytesIO(BACKUP_BYTES))
    assert backup.header == HEADER
    assert list(backup) == list(iter_snapshot_chunks(BANK))
    restored = ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000)
    restored.install(BANK.applied, read_chunks(BACKUP_BYTES), backup.digest)
    assert list(iter_snapshot_chunks(restored)) == list(iter_snapshot_chunks(BANK))


def test_truncation_at_any_offset_is_detected() -> None:
    for size in range(len(BACKUP_BYTES)):
        with pytest.raises(BackupError, match="truncated"):
            read_chunks(BACKUP_BYTES[:size])


def test_corruption_of_any_byte_is_detected() -> None:
    for offset in range(len(BACKUP_BYTES)):
        with pytest.raises(BackupError):
            read_chunks(BACKUP_BYTES[:offset] + bytes([BACKUP_BYTES[offset] ^ 1]) + BACKUP_BYTES[offset + 1 :])


@pytest.mark.parametrize("data", [b"", b"some unrelated text", gzip.compress(b"x", mtime=0)[:-3]])
def test_unrelated_file_is_rejected(data: bytes) -> None:
    for source in (BytesIO(data), gzip.GzipFile(fileobj=BytesIO(data))):
        with pytest.raises(BackupError):
            BackupReader(source)
