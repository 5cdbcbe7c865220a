"""A backup gives back what it was made of, or says that it is damaged."""

import gzip
from io import BytesIO

import pytest

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.replicated_state import ReplicatedState, pieces_of
from paxos_twisted.storage.backup import Backup, BackupError, Head, stream


def state() -> ReplicatedState:
    """A small bank."""
    made = ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000)
    op = made.application.op_type
    made.apply(Slot(0), [Command(ClientId(5), Slot(0), seq, 1, op(1, seq, 100)) for seq in range(1, 50)])
    return made


BANK = state()
HEAD = Head(NEWEST, "0.2.0", "local", "multipaxos", "bank", BANK.applied, 0)
WHOLE = b"".join(stream(HEAD, BANK.photograph()))


def read(data: bytes) -> list[bytes]:
    """Its pieces."""
    return list(Backup(BytesIO(data)))


def test_a_backup_has_the_pieces_and_the_digest_of_the_state() -> None:
    backup = Backup(BytesIO(WHOLE))
    assert backup.head == HEAD
    assert list(backup) == list(pieces_of(BANK))
    copy = ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000)
    copy.install(BANK.applied, read(WHOLE), backup.digest)
    assert list(pieces_of(copy)) == list(pieces_of(BANK))


def test_no_beginning_of_a_backup_is_taken_for_the_whole() -> None:
    for size in range(len(WHOLE)):
        with pytest.raises(BackupError, match="not complete"):
            read(WHOLE[:size])


def test_no_byte_of_a_backup_can_change_unnoticed() -> None:
    for at in range(len(WHOLE)):
        with pytest.raises(BackupError):
            read(WHOLE[:at] + bytes([WHOLE[at] ^ 1]) + WHOLE[at + 1 :])


@pytest.mark.parametrize("data", [b"", b"a letter to somebody", gzip.compress(b"x", mtime=0)[:-3]])
def test_another_file_is_called_no_backup(data: bytes) -> None:
    for source in (BytesIO(data), gzip.GzipFile(fileobj=BytesIO(data))):
        with pytest.raises(BackupError):
            Backup(source)
