"""Record the fixtures of `test_migration.py`, with the interpreter of an old checkout and from its root directory.

Commit 24c79339 writes `0.3.0/`, in format 6. Commit 624f905a writes `0.4.0/` and `obsolete/`, in format 7.
"""

import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any, get_args
from unittest.mock import patch

from paxos_twisted import __version__
from paxos_twisted.apps.auction.state_machine import Bid, Start
from paxos_twisted.apps.bank.state_machine import DEPOSIT, TRANSFER, BankOp
from paxos_twisted.apps.chat.state_machine import Post
from paxos_twisted.apps.etcd import operations as etcd
from paxos_twisted.apps.kv.state_machine import Increment, Put
from paxos_twisted.apps.registry import find_application
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster

FIXTURES = Path(__file__).with_name(__version__)
OBSOLETE = FIXTURES.with_name("obsolete")
PERMISSIONS = ("account 17", "read *", "write a*", "speak-as ann")
ETCD_OPS = [etcd.LeaseGrant(5, 3600), etcd.Put(b"leased", b"x", 5), etcd.Put(b"a", b"1"), etcd.Put(b"a", b"2")]


def make_argv(cluster: LocalCluster, *args: str | Path) -> list[str | Path]:
    return [Path(sys.executable).with_name("paxosctl"), "--config", cluster.config_path, "--timeout=60s", *args]


def populate(cluster: LocalCluster, ops: list[Any]) -> None:
    """Add the user Ann and execute `ops`. She executes the last one, with an idempotency key."""
    permissions = ("all",) if cluster.config.shared.application == "counter" else PERMISSIONS
    for args in (
        ["user", "add", "ann", *(f"--permission={permission}" for permission in permissions)],
        ["cert", "issue", "ann"],
        ["user", "passwd", "ann"],
        ["user", "set-quota", "ann", "--mib=3"],
        ["settings", "set", "--state-quota-mib=77"],
    ):
        subprocess.run(make_argv(cluster, *args), input=b"not a real secret\n" * 2, check=True, start_new_session=True)
    target = cluster.config_path, cluster.config.shared.application
    with connect(*target, timeout=60) as operator:
        for op in ops[:-1]:
            operator.execute(op)
    with connect(*target, timeout=60, identity=cluster.directory / "certs/ann.crt") as ann:
        ann.execute(ops[-1], idempotency_key="once")


def record_files(cluster: LocalCluster) -> None:
    """Save an archive, and the data directory both after a crash and after a clean stop."""
    archive, data_dir = cluster.directory / "archive", cluster.config.nodes[0].data_dir
    with subprocess.Popen(make_argv(cluster, "archive", archive)) as archiver:
        try:
            cluster.wait_until(lambda: any(archive.glob("*.backup")), 60, "the archive has no base backup")
        finally:
            archiver.terminate()
    shutil.copytree(archive, OBSOLETE / "archive", ignore=shutil.ignore_patterns("*lock"))
    for name, stop in ("killed", cluster.kill), ("stopped", cluster.stop):
        stop(*cluster.members)
        (data_dir / "ballast").unlink(missing_ok=True)
        with tarfile.open(OBSOLETE / f"{name}.tar.xz", "w:xz") as tar:
            tar.add(data_dir, "data/1")
        cluster.start()
        cluster.wait_ready()


def record(name: str, application: str, engine: str, ops: list[Any], format_version: int = LATEST_FORMAT) -> None:
    with tempfile.TemporaryDirectory() as directory:
        with patch("paxos_twisted.storage.directory.LATEST_FORMAT", format_version):
            cluster = LocalCluster.create(directory, nodes=1, application=application, engine=engine)
        with cluster:
            cluster.start()
            cluster.wait_ready()
            populate(cluster, ops)
            subprocess.run(make_argv(cluster, "backup", backup := FIXTURES / f"{name}.backup"), check=True)
            backup.with_suffix(".jsonl").write_bytes(subprocess.check_output(make_argv(cluster, "export", backup)))
            if name == "bank" and LATEST_FORMAT == 7:
                record_files(cluster)


def main() -> None:
    FIXTURES.mkdir(exist_ok=True)
    counter = find_application(str(Path("examples/counter.py").resolve()))
    add_type, _ = get_args(counter.state_machine().op_type)
    record("counter", counter.name, "multipaxos", [add_type("a", 4), add_type("a", 1)])
    record("chat", "chat", "epaxos", [Post("lobby", bytes([n]) * 16, "ann", f"message {n}") for n in range(3)])
    record("bank", "bank", "multipaxos", [BankOp(DEPOSIT, 17, 500), BankOp(TRANSFER, 17, 30, 18)])
    record("kv", "kv", "epaxos", [Put("greeting", b"hello"), Increment("a", 5)])
    record("auction", "auction", "primary-backup", [Start("vase", 3_600_000), Bid("vase", "ann", 10)])
    record("etcd", "etcd", "multipaxos", ETCD_OPS)
    if LATEST_FORMAT == 7:
        record("etcd-format6", "etcd", "primary-backup", ETCD_OPS, 6)
    else:
        deletions = [etcd.Put(b"gone", b"x"), etcd.DeleteRange(b"gone")]
        record("etcd-deleted", "etcd", "multipaxos", [*ETCD_OPS[:-1], *deletions, ETCD_OPS[-1]])


if __name__ == "__main__":
    main()
