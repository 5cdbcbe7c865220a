"""Tests of stores whose files are deleted, replaced or overwritten while they are open."""

import fcntl
import os
import shutil
import sqlite3
import subprocess
import sys
import time
from pathlib import Path

import pytest

from paxos_twisted.consensus.records import TruncationRecord
from paxos_twisted.storage import database, sqlite_store
from paxos_twisted.storage.directory import (
    DATABASE_FILE,
    LAST_COMMIT_FILE,
    LOCK_FILE,
    WAL_FILE,
    DirectoryLock,
    check_initializable,
    create,
    get_lock_holder,
)
from paxos_twisted.storage.errors import FilesLostError, StorageCorruptError, StoreError
from tests.storage.stores import (
    CLUSTER,
    NODE,
    TIMEOUT_S,
    make_small_store,
    make_snapshot,
    make_sqlite_error,
    make_vote,
    recover_from,
)


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.002)


class Directory:
    """An open store, and a copy of its files from before its last checkpoint."""

    def __init__(self, parent: Path) -> None:
        self.path = parent / "data"
        self.old = parent / "old"
        create(self.path, CLUSTER, NODE)
        self.store = make_small_store(self.path)
        self.store.open()
        self.write(3)
        self.copy_to(self.old)
        self.write(40)

    def write(self, count):
        for _ in range(count):
            self.store.write(make_vote(10 * self.store.write_no))

    def copy_to(self, target):
        # Closing a descriptor in this process would release SQLite's locks.
        subprocess.run(["cp", "-rT", self.path, target], check=True)

    def wait_for_check(self):
        store = self.store.store
        for _ in range(2):
            due = store._next_file_check
            wait_until(lambda due=due: store._next_file_check != due or store.is_failed)


@pytest.fixture
def directory(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite_store, "FILE_CHECK_INTERVAL_S", 0.005)
    monkeypatch.setattr(database, "WAL_PAGES", 60)
    return Directory(tmp_path)


def swap(directory):
    directory.path.rename(directory.path.with_name("moved"))
    directory.old.rename(directory.path)


LOSSES = {
    "delete database": lambda d: (d.path / DATABASE_FILE).unlink(),
    "delete WAL": lambda d: (d.path / WAL_FILE).unlink(),
    "rename database": lambda d: (d.path / DATABASE_FILE).rename(d.path / "other"),
    "rename WAL": lambda d: (d.path / WAL_FILE).rename(d.path / "other"),
    "replace database": lambda d: (d.old / DATABASE_FILE).replace(d.path / DATABASE_FILE),
    "replace WAL": lambda d: (d.old / WAL_FILE).replace(d.path / WAL_FILE),
    "overwrite database": lambda d: shutil.copy2(d.old / DATABASE_FILE, d.path),
    "overwrite WAL": lambda d: shutil.copy2(d.old / WAL_FILE, d.path),
    "overwrite everything": lambda d: shutil.copytree(d.old, d.path, dirs_exist_ok=True),
    "truncate database": lambda d: os.truncate(d.path / DATABASE_FILE, 0),
    "truncate WAL": lambda d: os.truncate(d.path / WAL_FILE, 0),
    "remove directory": lambda d: shutil.rmtree(d.path, ignore_errors=True),
    "swap directory": swap,
}


@pytest.mark.parametrize("is_busy", [False, True], ids=["idle", "busy"])
@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.stage("checks")
def test_store_stops_and_directory_is_never_used_again(directory, loss, is_busy):
    store = directory.store
    directory.wait_for_check()
    LOSSES[loss](directory)
    wait_until(lambda: store.store.is_failed or (is_busy and not store.submit(make_vote(10 * store.write_no))))
    assert isinstance(store.failed.get(timeout=TIMEOUT_S), FilesLostError)
    durable_seq = store.store.durable_seq
    store.submit(make_vote(10 * store.write_no))
    store.close()
    assert store.store.durable_seq == durable_seq
    with pytest.raises(StoreError):
        recover_from(directory.path)
    if loss != "remove directory":
        with pytest.raises(StoreError):
            check_initializable(directory.path, CLUSTER, NODE)


def test_wal_from_since_the_last_checkpoint_is_detected(directory):
    while directory.store.store._wal_pages not in range(3, 10):
        directory.write(1)
        directory.wait_for_check()
    directory.copy_to(directory.old)
    for _ in range(2):
        directory.write(1)
        directory.wait_for_check()
    with (directory.path / WAL_FILE).open("r+b") as wal:  # Without a truncation, which would give it away.
        wal.write((directory.old / WAL_FILE).read_bytes())
    assert str(directory.store.failed.get(timeout=TIMEOUT_S)).endswith("node.db-wal was overwritten")
    directory.store.close()


@pytest.mark.parametrize("loss", ["overwrite database", "overwrite WAL", "remove directory"])
def test_loss_is_detected_before_a_checkpoint_or_an_error_hides_it(directory, monkeypatch, loss):
    store = directory.store
    directory.wait_for_check()
    monkeypatch.setattr(store.store, "_check_files_if_due", lambda now: None)
    store.store._space_check_s = 0
    store.store._free_bytes = lambda path: 16 << 20 if os.statvfs(path) else 0
    LOSSES[loss](directory)
    wait_until(lambda: store.store.is_failed or not store.submit(make_vote(10 * store.write_no)))
    assert isinstance(store.failed.get(timeout=TIMEOUT_S), FilesLostError)
    store.close()


def test_loss_just_before_closing_bars_both_directories(directory, monkeypatch):
    monkeypatch.setattr(directory.store.store, "_check_files_if_due", lambda now: None)
    swap(directory)
    directory.store.close()
    for path in directory.path, directory.path.with_name("moved"):
        with pytest.raises(StorageCorruptError, match="deleted or replaced while the node was running"):
            recover_from(path)


def test_copy_that_arrives_after_the_loss_is_barred_too(directory):
    shutil.rmtree(directory.path, ignore_errors=True)
    directory.store.failed.get(timeout=TIMEOUT_S)
    shutil.copytree(directory.old, directory.path, dirs_exist_ok=True)
    directory.store.close()
    with pytest.raises(StorageCorruptError, match="deleted or replaced while the node was running"):
        recover_from(directory.path)


@pytest.mark.stage("checks")
def test_snapshots_checkpoints_and_harmless_programs_raise_no_alarm(directory, tmp_path):
    store = directory.store
    for number in range(30):
        directory.write(number % 7)
        slot = 10 * store.write_no - 1
        store.write(*make_snapshot(slot), TruncationRecord(slot))
        for name in DATABASE_FILE, WAL_FILE:
            os.utime(directory.path / name)
            os.link(directory.path / name, tmp_path / f"{name}-{number}")
        directory.wait_for_check()
    script = f"import sqlite3; sqlite3.connect({str(directory.path / DATABASE_FILE)!r}, timeout=0).execute('VACUUM')"
    other_process = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    store.close()
    assert store.failed.empty()
    assert "database is locked" in other_process.stderr, "reading the file has released SQLite's lock"
    assert recover_from(directory.path).snapshot.slot == slot


def test_checkpoint_that_fails_midway_is_not_taken_for_a_loss(directory, monkeypatch):
    checkpoint = database.checkpoint

    def fail(connection):
        checkpoint(connection)
        raise make_sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR)

    monkeypatch.setattr(database, "checkpoint", fail)
    store = directory.store
    wait_until(lambda: store.store.is_failed or not store.submit(make_vote(10 * store.write_no)))
    assert isinstance(store.failed.get(timeout=TIMEOUT_S), sqlite3.Error)


def test_deleted_safeguards_are_recreated(directory):
    last_commit = (directory.path / LAST_COMMIT_FILE).read_bytes()
    for name in LAST_COMMIT_FILE, LOCK_FILE:
        (directory.path / name).unlink()
    directory.wait_for_check()
    assert (directory.path / LAST_COMMIT_FILE).read_bytes() == last_commit
    assert get_lock_holder(directory.path) == str(os.getpid())
    directory.store.close()
    assert directory.store.failed.empty()


def test_directory_lock_waits_for_a_cleaner_that_holds_it(tmp_path):
    cleaner = os.open(tmp_path, os.O_RDONLY)
    fcntl.flock(cleaner, fcntl.LOCK_EX)
    lock = DirectoryLock(tmp_path)
    fcntl.flock(cleaner, fcntl.LOCK_UN)
    lock.renew()
    with pytest.raises(BlockingIOError):
        fcntl.flock(cleaner, fcntl.LOCK_EX | fcntl.LOCK_NB)
    lock.release()
    fcntl.flock(cleaner, fcntl.LOCK_EX | fcntl.LOCK_NB)
    os.close(cleaner)


@pytest.mark.requires("systemd-tmpfiles")
def test_systemd_tmpfiles_spares_an_open_store(directory, tmp_path):
    subprocess.run(["systemd-tmpfiles", "--clean", "-"], input=f"d {tmp_path} - - - 0\n", text=True, check=True)
    assert not (directory.old / DATABASE_FILE).exists()
    directory.write(1)
    directory.store.close()
    assert directory.store.failed.empty()
    assert recover_from(directory.path).last_seq == directory.store.write_no
