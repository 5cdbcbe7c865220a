"""Restores the newest backup into a temporary local cluster, and compares the state hashes."""

import contextlib
import hashlib
import json
import random
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from . import catalog
from .host import lock_backups, publish, read_cluster_settings, run

START_TIMEOUT_S = 600


def verify_backup(directory: Path, tag: str) -> None:
    """Run the job. It fails if a newer backup is damaged, but only after testing the one that a restore would use."""
    settings = read_cluster_settings()
    cluster = settings["cluster"]
    missing = f"there is no intact backup of cluster {cluster} in {directory}: run backup.yml, or set backup_dir"
    if not directory.is_dir():
        sys.exit(missing)
    # The host may run a node. If the temporary cluster exhausts the memory, the kernel must not choose that one.
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        copy = Path(name, "original.backup")
        with lock_backups(directory, tag):  # A backup that is taken meanwhile could delete this one.
            backups, unreadable = catalog.list_backups(directory, cluster)
            newest, damaged = catalog.find_newest(backups, catalog.read_superseded(directory, cluster))
            for path in unreadable:
                print(f"warning: {path} is not a readable backup")
            if newest is None:
                sys.exit(missing)
            shutil.copyfile(newest.path, copy)
        print(f"testing {newest.path}")
        # Naming an application imports its code, so the name must not come from the backup.
        restored = _restore(copy, newest.engine, settings["application"])
        digest = _compare(copy, restored)
    if digest is None:
        sys.exit(f"the state restored from {newest.path} does not match the backup")
    print(f"{newest.path} was restored: the second cluster has the same state, hash {digest}")
    if damaged:
        sys.exit(f"{damaged[0].path} is newer, but damaged. Check the disk, and take a new backup with backup.yml")
    publish("paxos_backup_verify", {"paxos_backup_verified_timestamp_seconds": time.time()})


def _restore(backup: Path, engine: str, application: str) -> Path:
    """Start a cluster from a backup in the same directory, and return a backup of that cluster."""
    directory = backup.parent
    config = directory / "cluster.yml"
    restored = directory / "restored.backup"
    # The ports are random, because other clusters on this host run this job at the same time.
    options = [f"--base-port={random.randint(10000, 19000)}", f"--engine={engine}", f"--application={application}"]
    run("paxosctl", "config", "generate", "--cluster=restore-test", "--out", config, *options, cwd=directory)
    # Without --exact, the application may change the restored state, as etcd does to advance its revision.
    run("paxosctl", "--config", config, "restore", "--exact", backup, "all", cwd=directory)
    _back_up_one_node(config, restored)
    try:
        run("paxoscluster", "up", "--detach", "--dir", directory, cwd=directory)
    finally:
        subprocess.run(["paxoscluster", "down", "--dir", directory], cwd=directory, capture_output=True, check=False)
    return restored


def _back_up_one_node(config: Path, backup: Path) -> None:
    """Save the state of a node that runs alone, so that it cannot change. With a quorum, auctions would close."""
    directory = config.parent
    log_path = directory / "node.log"
    deadline = time.monotonic() + START_TIMEOUT_S
    start: list[str | Path] = ["paxosnode", "--config", config, "--node-id", "1"]
    save: list[str | Path] = ["paxosctl", "--config", config, "backup", "--stale", backup]
    with log_path.open("ab") as log, subprocess.Popen(start, cwd=directory, stdout=log, stderr=log) as node:
        try:
            while subprocess.call(save, cwd=directory, stdout=log, stderr=log):
                if node.poll() is not None or time.monotonic() > deadline:
                    sys.exit("\n".join(log_path.read_text(errors="replace").splitlines()[-4:]))
                time.sleep(1)
        finally:
            node.terminate()


def _compare(original: Path, restored: Path) -> str | None:
    """Return the hash of the restored state, or None if it differs from the original."""
    before, after = (
        json.loads(run("paxosctl", "--output=json", "backup", "--verify", path)) for path in (original, restored)
    )
    if before["format"] == after["format"]:
        is_same = before["digest"] == after["digest"]
    else:  # The restore has converted an old format, which changes the hash.
        is_same = _hash_rows(original) == _hash_rows(restored)
    return str(after["digest"]) if is_same else None


def _hash_rows(backup: Path) -> bytes:
    with subprocess.Popen(["paxosctl", "export", str(backup)], stdout=subprocess.PIPE) as export:
        assert export.stdout is not None
        export.stdout.readline()  # The first line describes the source.
        digest = hashlib.sha256()
        for line in export.stdout:
            digest.update(line)
    if export.returncode:
        sys.exit(export.returncode)
    return digest.digest()
