"""Offline inspection of a data directory: `python -m paxos_twisted.storage.dump DIR`.

The node must be stopped. The tool works on a temporary copy and modifies nothing. It exits with 0 if the directory is
healthy, 1 if it has recoverable problems, and 2 if the node could not start from it.
"""

import argparse
import shutil
import sqlite3
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.records import (
    AduRecord,
    AppendRecord,
    CommitBatchRecord,
    DecisionRecord,
    DepsPromiseRecord,
    InstanceRecord,
    LogRecord,
    PromiseRecord,
    RecordHeader,
    ViewEnteredRecord,
    ViewLogRecord,
    ViewSnapshotRecord,
    VoteRecord,
)
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.storage import database
from paxos_twisted.storage.checksum import ChecksumCodec
from paxos_twisted.storage.directory import DATABASE_FILE, WAL_FILE, get_lock_holder
from paxos_twisted.storage.errors import ChecksumError, StorageCorruptError, StoreError
from paxos_twisted.storage.recovery import format_slots
from paxos_twisted.storage.verify import open_log, verify_store


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the contents of a data directory and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m paxos_twisted.storage.dump", description="Show the contents of a stopped node's data directory."
    )
    parser.add_argument("directory", type=Path, metavar="DIR")
    parser.add_argument("--tail", type=int, default=0, metavar="N", help="show only the last N rows (default: all)")
    parser.add_argument("--cluster", metavar="NAME", help="fail unless the directory belongs to this cluster")
    parser.add_argument("--node-id", type=int, metavar="ID", help="fail unless the directory belongs to this node")
    options = parser.parse_args(arguments)
    holder_pid = get_lock_holder(options.directory)
    if holder_pid is not None:
        print(f"{options.directory} is in use by process {holder_pid}: stop the node first", file=sys.stderr)
        return 2
    with TemporaryDirectory(prefix="paxos-dump-") as name:
        copy_dir = Path(name)
        for file in (DATABASE_FILE, WAL_FILE):
            if (options.directory / file).exists():
                shutil.copyfile(options.directory / file, copy_dir / file)
        return _print_contents(options.directory, copy_dir, options.tail, options.cluster, options.node_id)


def _print_contents(directory: Path, copy_dir: Path, tail: int, cluster: str | None, node: NodeId | None) -> int:
    try:
        connection = open_log(copy_dir)
    except (StoreError, sqlite3.Error, OSError) as error:
        return _report_error(str(error).replace(str(copy_dir), str(directory)))
    try:
        try:
            store_header = database.read_store_header(connection, DATABASE_FILE)
        except StorageCorruptError as error:
            return _report_error(str(error))
        print(f"cluster    {store_header.cluster}\nnode       {store_header.node}")
        print(f"storage_id {store_header.storage_id}\nformat     {store_header.format}")
        codec = ChecksumCodec(*store_header[1:], store_header.format)
        for name, value in (database.read_settings(connection, codec) or {}).items():
            print(f"{name:<10} {value}")
        exit_code = _print_recovery_report(
            directory,
            connection,
            cluster or store_header.cluster,
            store_header.node if node is None else node,
        )
        rows = list(_format_rows(connection, codec))
        print(f"rows       {len(rows)}")
        for line in rows[-tail:]:
            print(line)
    except sqlite3.Error as error:
        return _report_error(str(error))
    finally:
        connection.close()
    return exit_code


def _print_recovery_report(directory: Path, connection: sqlite3.Connection, cluster: str, node: NodeId) -> int:
    try:
        _, recovered, settings, _ = verify_store(directory, connection, cluster, node)
        if settings and not ENGINES[settings["engine"]].repairs_damage:
            recovered.require_intact()
    except StoreError as error:
        findings = error.findings if isinstance(error, StorageCorruptError) else (str(error),)
        for finding in findings:
            print(f"error      {finding}")
        return 2
    end_marker = recovered.end_marker
    snapshot = recovered.snapshot
    metadata = recovered.metadata
    print(f"state      {metadata.fence_reason or ('member' if metadata.is_member else 'new')}")
    for peer in metadata.peers:
        print(f"peer       node {peer.node}, incarnation {peer.boot_number}, last record {peer.last_record_no}")
    print(
        f"log        {end_marker.count} records retained: {end_marker.first_seq} to {end_marker.seq}"
        if end_marker.count
        else "log        empty"
    )
    if snapshot is not None:
        size = sum(map(len, recovered.chunks))
        print(
            f"snapshot   of slot {snapshot.slot}, {snapshot.chunk_count} chunks, {size} bytes, digest {snapshot.digest}"
        )
    if recovered.transition is not None:
        print(f"transition epoch {metadata.epoch} starts after slot {metadata.epoch_base_slot}")
    for finding in recovered.findings:
        print(f"finding    {finding}")
    if not recovered.findings:
        print("finding    none")
    return 1 if recovered.findings else 0


def _report_error(text: str) -> int:
    print(f"error      {text}")
    return 2


def _format_rows(connection: sqlite3.Connection, codec: ChecksumCodec) -> Iterator[str]:
    for seq, row in database.read_all(connection, codec).rows:
        try:
            _, record = codec.decode_record(row, seq)
        except ChecksumError as error:
            yield f"{seq:>10} UNREADABLE: row {error}"
        else:
            yield f"{seq:>10} {type(record).__name__:<18} {_describe(record)}"


def _describe(record: LogRecord) -> str:
    match record:
        case PromiseRecord(rnd=rnd):
            return f"round {rnd}"
        case VoteRecord(rnd=rnd, values=values, adu=adu):
            return f"round {rnd}, {format_slots(record.header)}, {len(values)} bytes, decided up to {adu}"
        case DecisionRecord(values=values):
            return f"{format_slots(record.header)}, {len(values)} bytes"
        case AduRecord(adu=adu):
            return f"decided up to {adu}"
        case AppendRecord(view_number=view_number, slot=slot, count=count, values=values, adu=adu):
            slots = format_slots(RecordHeader(slot, count))
            return f"view {view_number}, {slots}, {len(values)} bytes, committed up to {adu}"
        case ViewEnteredRecord(view_number=view_number, members=members):
            return f"view {view_number}, primary {members[0]}, backups {', '.join(map(str, members[1:])) or 'none'}"
        case ViewLogRecord(record=inner):
            return f"{type(inner).__name__} {_describe(inner)}"
        case ViewSnapshotRecord(slot=slot, view_number=view_number):
            return f"view changes up to {slot}: view {view_number}"
        case InstanceRecord(replica=replica, slot=slot, status=status, bal=bal, vbal=vbal, deps=deps, seq=seq):
            name = ("joined", "pre-accepted", "accepted", "committed")[status]
            return f"instance {replica}.{slot}, {name}, ballot {bal}, voted in ballot {vbal}, deps {deps}, seq {seq}"
        case CommitBatchRecord(commits=commits):
            return f"committed: {', '.join(f'{replica}.{slot}' for replica, slot, *_ in commits)}"
        case DepsPromiseRecord(deps=deps):
            return f"promised minimum deps {deps}"


if __name__ == "__main__":
    with standard_streams():
        sys.exit(main())
