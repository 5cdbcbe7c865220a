"""Takes and verifies a backup, and then deletes the oldest ones."""

import contextlib
import fcntl
import os
import time
from itertools import count
from pathlib import Path

from . import catalog
from .host import lock_backups, publish, read_cluster_settings, replace_file, run
from .schedule import predict_runs


def take_backup(directory: Path, retention_count: int, tag: str) -> None:
    """Run the job. It deletes no backup and publishes nothing unless the new one is valid."""
    cluster = read_cluster_settings()["cluster"]
    directory.mkdir(parents=True, exist_ok=True)
    directory.chmod(0o700)
    with lock_backups(directory, tag):
        _remove_unfinished(directory, cluster, tag)
        path = _choose_name(directory, tag)
        print(run("paxosctl", "backup", path), end="")
        print(run("paxosctl", "backup", "--verify", path), end="")
        os.nice(10)  # Pruning reads every backup that it keeps, and the host may run a node.
        _prune(path, cluster, retention_count, tag)
        now = time.time()
        metrics = {"paxos_backup_timestamp_seconds": now}
        if len(runs := predict_runs(os.environ.get("BACKUP_SCHEDULE", ""), now)) == 2:
            metrics["paxos_backup_due_timestamp_seconds"] = runs[0]
            metrics["paxos_backup_interval_seconds"] = runs[1] - runs[0]
        publish("paxos_backup", metrics)


def _choose_name(directory: Path, tag: str) -> Path:
    """Return a path that has the current time or, if that is taken, the next free second."""
    stems = (time.strftime("%Y-%m-%dT%H%M%SZ", time.gmtime(second)) for second in count(int(time.time())))
    paths = (directory / (stem + catalog.name_suffix(tag)) for stem in stems)
    return next(path for path in paths if not os.path.lexists(path))


def _remove_unfinished(directory: Path, cluster: str, tag: str) -> None:
    """Delete what interrupted runs have left. This comes first, because it may be what fills the disk."""
    for path in sorted(directory.glob("*.backup.unfinished")):
        if path.is_symlink() or not catalog.is_written_by_job(path.with_suffix(""), tag):
            continue
        if (backup := catalog.read_backup(path)) and backup.cluster != cluster:
            continue
        # paxosctl holds this lock while it writes the file.
        with contextlib.suppress(BlockingIOError, FileNotFoundError), open(path, "r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            _delete(path, "an interrupted run left it")


def _prune(new_path: Path, cluster: str, retention_count: int, tag: str) -> None:
    """Keep the new backup and the newest intact ones, and delete the job's files that are older than all of those."""
    directory = new_path.parent
    backups, unreadable = catalog.list_backups(directory, cluster)
    (new,) = (backup for backup in backups if backup.path == new_path)
    known = catalog.read_superseded(directory, cluster)
    superseded = (known | {backup.incarnation for backup in backups}) - {new.incarnation}
    if superseded != known:
        text = "".join(f"{incarnation}\n" for incarnation in sorted(superseded))
        replace_file(catalog.superseded_file(directory, cluster), text, 0o600)

    for path in unreadable:
        if catalog.is_written_by_job(path, tag):
            print(f"warning: {path} is not a readable backup. It was kept, because nothing shows whose it is")
    own = (backup for backup in backups if backup != new and catalog.is_written_by_job(backup.path, tag))
    kept = [new]
    for backup in catalog.sort_newest_first(own, superseded):
        # The memory of a node that has lost its files is backed up without a quorum, and may lack the latest writes.
        is_ahead = backup.incarnation == new.incarnation and all(_progress(backup) > _progress(each) for each in kept)
        if len(kept) >= retention_count and not is_ahead:
            _delete(backup.path, f"backup_retention_count is {retention_count}")
        elif catalog.is_intact(backup):
            kept.append(backup)
        else:
            print(f"warning: {backup.path} is damaged, and does not count as a backup. Check the disk")


def _progress(backup: catalog.Backup) -> tuple[int, int]:
    return backup.epoch, backup.slot


def _delete(path: Path, reason: str) -> None:
    path.unlink(missing_ok=True)
    print(f"deleted {path}, because {reason}")
