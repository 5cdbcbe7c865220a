"""Backup files with any header, and the backup role's programs."""

import gzip
import importlib
import os
import subprocess
import sys
import zlib
from pathlib import Path
from unittest import mock

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.storage.backup import BackupHeader, BackupTrailer

PROGRAMS = Path(__file__).parents[2] / "ansible/roles/backup/files"
EARLIER = "1500000000000-aaaaaaaaaaaaaaaa"
LATER = "1600000000000-aaaaaaaaaaaaaaaa"
FUTURE = "4070908800000-aaaaaaaaaaaaaaaa"

with mock.patch.object(sys, "path", [str(PROGRAMS), *sys.path]):
    catalog = importlib.import_module("backup_job.catalog")
    schedule = importlib.import_module("backup_job.schedule")


def write_backup(path, slot=1, incarnation=EARLIER, cluster="local", time_ms=1_600_000_000_000):
    """Write the backup of an empty state."""

    def encode(record):
        return len(body := msgspec.msgpack.encode(record)).to_bytes(4) + body

    data = encode(
        BackupHeader(LATEST_FORMAT, "", cluster, "multipaxos", "bank", slot, time_ms, incarnation=incarnation)
    )
    data += encode(BackupTrailer(compute_snapshot_digest(slot, []), zlib.crc32(data)))
    path.write_bytes(gzip.compress(data))
    return path


def truncate(path):
    """Damage a backup, but leave its header readable."""
    path.write_bytes(path.read_bytes()[:-12])
    return path


def run_job(name, *arguments, code=0, **environment):
    """Run one of the programs as its unit does, and return its output."""
    environment["PATH"] = f"{Path(sys.executable).parent}:/usr/bin:/bin"
    result = subprocess.run(
        ["sh", PROGRAMS / name, *map(str, arguments)],
        env=os.environ | {key: str(value) for key, value in environment.items()},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=600,
        check=False,
    )
    assert result.returncode == code, result.stdout
    return result.stdout
