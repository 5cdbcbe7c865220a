"""Single faults in the data directories of real nodes: `make disk-faults FAULTS=N`.

A cluster of each engine runs under load, and its data directories are copied after `kill -9`, after a membership change
and another `kill -9`, and after a clean stop. One node is also killed when it has just committed a peer's snapshot.
Each trial damages one file of one copy and starts a store on it. The directories of the killed clusters get N faults.
The other copies, which include interrupted checkpoints, get another 30% of that number.

The expected contents are read from the undamaged copy with plain SQLite and MessagePack. A trial passes if the store
returns all of them, reports exactly what Multi-Paxos must repair, or refuses to start and changes no file. The
only exception is a last transaction that the node had not yet reported as durable when it was killed.

Each fault in the write-ahead log (WAL) is then repeated without the `last_commit` file, which is the worst result of a
power loss. Those trials may lose data only in the cases that docs/wire.md lists as undetected damage.
"""

import asyncio
import functools
import itertools
import math
import shutil
import sqlite3
import struct
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import NamedTemporaryFile, TemporaryDirectory
from typing import Any, NamedTuple
from unittest.mock import patch

from msgspec.msgpack import decode, encode

from paxos_twisted.admin.admin_client import make_admin_clients
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.records import PromiseRecord
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.storage import member_cache, wal
from paxos_twisted.storage.directory import describe_obsolete_format, read_metadata
from paxos_twisted.storage.errors import StorageCorruptError, StoreMissingError
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted_client import connect
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.integration.lagging_node import has_snapshot, outrun_log_retention, request_snapshots
from tests.relaxed_timeouts import RELAXED_CONFIG
from tests.storage.stores import CLUSTER, make_small_store

DATABASE, WAL, LAST_COMMIT = "node.db", "node.db-wal", "last_commit"
SECTOR_BYTES, BLOCK_BYTES = 512, 4096
WAL_HEADER_BYTES, FRAME_HEADER_BYTES, CHECKSUM_BYTES = 32, 24, 8
FRAME_BYTES = FRAME_HEADER_BYTES + BLOCK_BYTES

EXTRA_CONFIG = f"security: plaintext\nsnapshot_interval_slots: 150\n{RELAXED_CONFIG}"
TIMEOUT_S = 120

FILE_WEIGHTS = {WAL: 12, DATABASE: 12, LAST_COMMIT: 2}
"""Relative frequency of faults in a file. It is 1 for the other files."""

KIND_WEIGHTS = {"bit flip": 10, "zeroed block": 4, "stale block": 3, "truncation": 3, "deletion": 1}

INTACT, REPAIRABLE, REFUSED, TORN, LOST = OUTCOMES = ("intact", "repairable", "refused", "torn write", "lost")

Files = dict[str, bytes]


class Image(NamedTuple):
    """A copy of a node's data directory."""

    name: str
    engine: str
    node: NodeId
    files: Files
    older_files: Files
    """The previous copy, which supplies the blocks that a lost write leaves behind."""


def read_files(path: Path) -> Files:
    """Read a data directory. Only the start of the ballast is kept, because its 32 MiB are never read."""
    files = {}
    for entry in path.iterdir():
        with entry.open("rb") as file:
            files[entry.name] = file.read(BLOCK_BYTES if entry.name == "ballast" else None)
    return files


def write_files(path: Path, files: Files) -> None:
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir()
    for name, data in files.items():
        (path / name).write_bytes(data)


def list_frames(data: bytes) -> list[tuple[int, int, bool]]:
    """Return the `(offset, page number, is_commit)` of each frame of a WAL, up to its last commit frame."""
    frames = []
    for offset in range(WAL_HEADER_BYTES, len(data) - FRAME_BYTES + 1, FRAME_BYTES):
        page, database_pages, salts = struct.unpack_from(">II8s", data, offset)
        if salts != data[16:24]:
            break
        frames.append((offset, page, database_pages > 0))
    while frames and not frames[-1][2]:
        frames.pop()
    return frames


def list_commit_offsets(data: bytes) -> list[int]:
    return [offset for offset, _, is_commit in list_frames(data) if is_commit]


# Data directories


async def kill_under_load(cluster: LocalCluster, writes: int, rng: Random) -> None:
    """Kill all nodes after `writes` acknowledgments, while more writes are in flight."""
    done, numbers = asyncio.Event(), itertools.count()

    async def write_keys() -> None:
        while True:
            await kv.put(f"key-{rng.randrange(60)}", rng.randbytes(rng.choice([10, 10, 100, 100, 1000, 6000])))
            if next(numbers) == writes:
                done.set()

    async with connect(cluster.config_path, timeout=TIMEOUT_S) as kv, asyncio.TaskGroup() as group:
        writers = [group.create_task(write_keys()) for _ in range(2)]
        await done.wait()
        await asyncio.to_thread(cluster.kill_all)
        for writer in writers:
            writer.cancel()


def kill_during_installation(cluster: LocalCluster, lagging: NodeId) -> None:
    """Start all nodes, but `lagging` only once it needs a snapshot. Kill them when it has committed that snapshot."""
    apis = make_admin_clients(cluster.config, TIMEOUT_S)
    others = [node for node in cluster.members if node != lagging]
    cluster.start(*others)
    cluster.wait_ready(*others)
    outrun_log_retention(cluster.config_path)
    slot = request_snapshots(apis[node] for node in others)
    cluster.wait_until(lambda: all(has_snapshot(apis[node], slot) for node in others), TIMEOUT_S, "no snapshots")
    cluster.start(lagging)
    cluster.wait_until(lambda: has_snapshot(apis[lagging], slot), TIMEOUT_S, "the snapshot was not downloaded")
    cluster.kill_all()


def record_images(directory: Path, engine: str, rng: Random) -> list[Image]:
    """Run a cluster, and return copies of its data directories."""
    images: list[Image] = []
    with LocalCluster.create(
        directory, name=CLUSTER, engine=engine, application="kv", extra_config=EXTRA_CONFIG
    ) as cluster:
        latest = {node.id: read_files(node.data_dir) for node in cluster.config.nodes}

        def copy_directories(event: str) -> None:
            for node in cluster.config.nodes:
                files = read_files(node.data_dir)
                images.append(Image(f"{engine} node {node.id} {event}", engine, node.id, files, latest[node.id]))
                latest[node.id] = files

        cluster.start()
        cluster.wait_ready()
        asyncio.run(kill_under_load(cluster, rng.randrange(400, 500), rng))
        copy_directories("after kill -9")
        replaced = cluster.config.nodes[-1]
        maintenance.wipe_data(cluster, replaced.id)
        latest[replaced.id] = read_files(replaced.data_dir)
        cluster.start()
        maintenance.add_members(cluster)
        cluster.wait_ready()
        asyncio.run(kill_under_load(cluster, rng.randrange(30, 100), rng))
        copy_directories("after a membership change and kill -9")
        cluster.start()
        cluster.wait_ready()
        cluster.stop(*cluster.members, timeout_s=TIMEOUT_S)
        copy_directories("after a clean stop")
        lagging = cluster.config.nodes[0]
        kill_during_installation(cluster, lagging.id)
        name = f"{engine} node {lagging.id} while installing a snapshot"
        images.append(Image(name, engine, lagging.id, read_files(lagging.data_dir), latest[lagging.id]))
    return [*images, *(interrupt_checkpoint(image, rng) for image in images[:3])]


def interrupt_checkpoint(image: Image, rng: Random) -> Image:
    """Return what `kill -9` leaves during a checkpoint, which copies the latest version of each page in order."""
    data, database = image.files[WAL], bytearray(image.files[DATABASE])
    pages = sorted({page: offset + FRAME_HEADER_BYTES for offset, page, _ in list_frames(data)}.items())
    for page, offset in pages[: rng.choice([rng.randint(0, len(pages)), len(pages)])]:
        database.extend(bytes(max(page * BLOCK_BYTES - len(database), 0)))
        database[(page - 1) * BLOCK_BYTES : page * BLOCK_BYTES] = data[offset : offset + BLOCK_BYTES]
    return image._replace(name=f"{image.name} in a checkpoint", files=image.files | {DATABASE: bytes(database)})


# The oracle


class Contents(NamedTuple):
    """The durable state of a node, as MessagePack values."""

    last_seq: int
    records: list[Any]
    headers: list[Any]
    metadata: Any
    floor: int
    snapshot: tuple[list[bytes], Any]
    """The chunks, and the epoch transition that follows them, if any."""
    commit_no: int


def read_contents(path: Path, files: Files) -> Contents:
    """Decode an undamaged directory as docs/wire.md describes it."""
    write_files(path, files)
    with closing(sqlite3.connect(path / DATABASE)) as connection:
        meta = {name: row and decode(row[:-4]) for name, row in connection.execute("SELECT * FROM meta")}
        log = connection.execute("SELECT * FROM log ORDER BY seq").fetchall()
        seq, last_header, count, slot, _, commit_no, *_ = decode(log[-1][2][:-4]) if log else meta["end_marker"]
        chunks = [data for (data,) in connection.execute("SELECT data FROM chunks WHERE slot = ? ORDER BY idx", [slot])]
    rows = [decode(row[:-4]) for row_seq, row, _ in log if row_seq > seq - count]
    assert len(rows) == count
    headers = [*(row[1] for row in rows), last_header][1:]
    snapshot = chunks, meta.get("transition") or None
    return Contents(seq, [row[2] for row in rows], headers, meta["metadata"], slot, snapshot, commit_no)


def read_unreported_contents(path: Path, files: Files, contents: Contents) -> Contents | None:
    """Return the contents without the last transaction, if the node was killed before it could report that."""
    lag = contents.commit_no - int.from_bytes(files[LAST_COMMIT][:8], "big")
    assert lag in (0, 1), f"{LAST_COMMIT} is {lag} commits behind"
    return read_contents(path, files | {WAL: files[WAL][: list_commit_offsets(files[WAL])[-1]]}) if lag else None


def to_plain(value: object) -> Any:
    return decode(encode(value))


def accounts_for(recovered: RecoveryResult, expected: Contents) -> bool:
    """Return whether everything that is expected was either recovered or reported as lost."""
    records, lost_headers = to_plain(recovered.records)[::-1], to_plain(recovered.lost_headers)[::-1]
    for record, header in zip(expected.records, expected.headers, strict=True):
        if records and records[-1] == record:
            records.pop()
        elif not lost_headers or lost_headers.pop() != header:
            return False
    snapshot = [bytes(chunk) for chunk in recovered.chunks], to_plain(recovered.transition)
    return (
        not (records or lost_headers)
        and (recovered.last_seq, to_plain(recovered.metadata)) == (expected.last_seq, expected.metadata)
        and recovered.end_marker.snapshot == expected.floor
        and (snapshot == expected.snapshot or recovered.lost_snapshot_slot == recovered.floor)
    )


# Faults


class Fault(NamedTuple):
    """Damage to one file."""

    file: str
    kind: str
    offset: int
    bit: int

    def apply(self, image: Image) -> Files:
        files = dict(image.files)
        data, start = files.pop(self.file), self.offset
        if self.kind == "truncation":
            files[self.file] = data[:start]
        elif self.kind != "deletion":
            if self.kind == "bit flip":
                damage = bytes([data[start] ^ 1 << self.bit])
            else:
                older = image.older_files.get(self.file, b"") if self.kind == "stale block" else b""
                damage = older[start : start + BLOCK_BYTES].ljust(BLOCK_BYTES, b"\0")[: len(data) - start]
            files[self.file] = data[:start] + damage + data[start + len(damage) :]
        return files

    def is_known_exception(self, image: Image) -> bool:
        """Return whether this fault in the WAL may go unnoticed after a power loss."""
        if self.kind in ("truncation", "deletion") or (self.kind, self.offset) == ("stale block", 0):
            return True
        end = self.offset + (1 if self.kind == "bit flip" else BLOCK_BYTES)
        commit = [0, 0, *list_commit_offsets(image.files[WAL])][-2]
        # A commit flag in a split header may be stale, unless the previous frame's checksum confirms it.
        is_split = commit % SECTOR_BYTES + FRAME_HEADER_BYTES > SECTOR_BYTES
        checksum_end = commit - BLOCK_BYTES
        return end > commit or (is_split and self.offset < checksum_end < end + CHECKSUM_BYTES)


def list_regions(file: str, data: bytes) -> list[list[range]]:
    """Return groups of byte ranges that get equal shares of the faults, so that headers and tails get their part."""
    regions = [[range(len(data))]]
    if file == WAL:
        starts = [offset for offset, _, _ in list_frames(data)]
        regions.append([range(WAL_HEADER_BYTES)])
        for group in starts, starts[-4:]:
            regions += [[range(start, start + size) for start in group] for size in (FRAME_HEADER_BYTES, FRAME_BYTES)]
    elif file == DATABASE:
        # Most of the file is free space. The first five pages are the roots of the schema, the tables and the index.
        starts = [start for start in range(0, len(data), BLOCK_BYTES) if any(data[start + 4 : start + 100])]
        regions.append([range(100)])
        for group in starts, starts[:5]:
            regions += [[range(start, start + size) for start in group] for size in (32, BLOCK_BYTES)]
            regions.append([range(start + BLOCK_BYTES - 400, start + BLOCK_BYTES) for start in group])
    return [group for group in regions if group]


def generate_faults(image: Image, rng: Random) -> Iterator[Fault]:
    """Yield distinct faults that change the image."""
    regions = {file: list_regions(file, data) for file, data in sorted(image.files.items()) if data}
    seen = set()
    while True:
        (file,) = rng.choices(list(regions), [FILE_WEIGHTS.get(file, 1) for file in regions])
        (kind,) = rng.choices(list(KIND_WEIGHTS), list(KIND_WEIGHTS.values()))
        offset = 0 if kind == "deletion" else rng.choice(rng.choice(rng.choice(regions[file])))
        offset -= offset % BLOCK_BYTES if kind.endswith("block") else 0
        fault = Fault(file, kind, offset, rng.randrange(8) if kind == "bit flip" else 0)
        if fault not in seen and offset < len(image.files[file]) and fault.apply(image) != image.files:
            seen.add(fault)
            yield fault


# Trials


def start_store(path: Path, image: Image) -> RecoveryResult:
    """Read a data directory as a starting node does, append a promise, and stop."""
    assert not describe_obsolete_format(path)
    metadata = read_metadata(path)
    store = make_small_store(path, image.node, repairs_damage=ENGINES[image.engine].repairs_damage)
    recovered = store.open()
    with closing(store):
        store.write(PromiseRecord(1 << 40))
    assert metadata == recovered.metadata
    return recovered


def read_caches(path: Path) -> list[Any]:
    last_known = member_cache.load_last_known_members(path)
    return [
        member_cache.load_initial_members(path),
        member_cache.MemberJoinTimes(path).join_times_ms,
        last_known.members and last_known,
    ]


def run_trial(path: Path, image: Image, files: Files, expected: Contents, unreported: Contents | None) -> str:
    """Start a store twice on a damaged directory, and return the outcome."""
    write_files(path, files)
    try:
        recovered = start_store(path, image)
    except (StorageCorruptError, StoreMissingError) as error:
        message = str(error)
    else:
        restarted = start_store(path, image)  # The damage must not spread when the node writes.
        records = [*recovered.records, PromiseRecord(1 << 40)]
        for field in "lost_headers", "snapshot", "lost_snapshot_slot", "metadata", "transition":
            assert getattr(restarted, field) == getattr(recovered, field)
        assert restarted.records == records
        if accounts_for(recovered, expected):
            is_damaged = recovered.lost_headers or recovered.lost_snapshot_slot is not None
            assert (recovered.findings and image.engine == "multipaxos") or not is_damaged
            return REPAIRABLE if is_damaged else INTACT
        return TORN if unreported is not None and accounts_for(recovered, unreported) else LOST
    assert "paxosctl member apply" in message
    assert read_files(path) | {"lock": b""} == files | {"lock": b""}, "the damaged files were modified"
    return REFUSED


def run_trials(path: Path, image: Image, count: int, rng: Random) -> Iterator[tuple[str, str]]:
    """Apply `count` faults to an image. Yield a label for the report and the outcome of each trial."""
    expected = read_contents(path, image.files)
    unreported = read_unreported_contents(path, image.files, expected)
    assert run_trial(path, image, image.files, expected, None) == INTACT
    caches = read_caches(path)
    for fault in itertools.islice(generate_faults(image, rng), count):
        try:
            files = fault.apply(image)
            outcome = run_trial(path, image, files, expected, unreported)
            assert outcome != LOST, "durable state was lost without notice"
            if fault.kind != "stale block":  # A cache may be outdated or empty, but never wrong.
                assert all(
                    not cache or cache == intact for cache, intact in zip(read_caches(path), caches, strict=True)
                )
            if fault.file in (WAL, DATABASE):
                yield f"{fault.file}: {fault.kind}", outcome
            else:
                assert outcome == INTACT
                yield fault.file, outcome
            if fault.file == WAL:
                del files[LAST_COMMIT]
                outcome = run_trial(path, image, files, expected, unreported)
                assert outcome != LOST or fault.is_known_exception(image), f"state was lost without {LAST_COMMIT}"
                yield f"without {LAST_COMMIT}, {fault.file}: {fault.kind}", outcome
        except Exception as error:
            error.add_note(f"{fault} on {image.name}")
            raise


def main(faults: int, engines: tuple[str, ...] = tuple(ENGINES)) -> Counter[tuple[str, str]]:
    """Run the campaign, and print and return the number of trials by label and outcome."""
    rng, counts = Random(), Counter[tuple[str, str]]()
    with (
        TemporaryDirectory(prefix="disk-faults-") as name,
        TemporaryDirectory(prefix="disk-faults-", dir="/dev/shm" if Path("/dev/shm").is_dir() else None) as scratch,
        # Most trials share most frames, and checksumming them would dominate the run time.
        patch.object(wal, "_extend_checksum", functools.lru_cache(4096)(wal._extend_checksum)),
    ):
        for engine in engines:
            for image in record_images(Path(name, engine), engine, rng):
                count = math.ceil(faults / len(engines) / (6 if image.name.endswith("kill -9") else 24))
                try:
                    counts.update(run_trials(Path(scratch, "data"), image, count, rng))
                except Exception as error:
                    with NamedTemporaryFile(prefix="disk-faults-", suffix=".msgpack", delete=False) as file:
                        file.write(encode(image))
                    error.add_note(f"The undamaged image is saved in {file.name}.")
                    raise
    print(f"{'':48}", *(f"{outcome:>10}" for outcome in OUTCOMES))
    for label in sorted({label for label, _ in counts}):
        print(f"{label:48}", *(f"{counts[label, outcome]:10}" for outcome in OUTCOMES))
    total = sum(count for (label, _), count in counts.items() if not label.startswith("without"))
    print(f"None of {total:,} single faults lost a reported write without notice.")
    return counts


if __name__ == "__main__":
    main(int(sys.argv[1]))
