"""Record what a release stores. Usage: released_data.py NAME OUTPUT [BACKUP], with NAME from `RECORDINGS`.

`released.py` runs this program in the release's own environment, so it may use only what every release since 0.5.0
has. The output is a tar file:

    cluster.yml      the configuration, without its certificates
    data/1, data/2   nodes that have all commands in their logs
    data/3           a node that took a snapshot halfway
    final.backup     a backup of the same state
    final.jsonl      its export
    archive/         an archive with a base backup from before the commands
    expected.json    an `Expected`, with the contents that the release itself reported
"""

import io
import itertools
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from paxos_twisted.apps.etcd import operations as etcd
from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.cli.export import import_rows
from paxos_twisted.cli.point_in_time import ArchiveReplayer, RestoredState, read_backup
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted_client import RejectedError, connect
from paxos_twisted_lab.local.cluster import LocalCluster

CUSTOM_DIRECTORY = Path(__file__).with_name("released")
"""The directory of the custom application. Recorded configurations name its files without this path."""

CONFIG = "failure_detector: {timeout: 10s}\ntimeouts: {disk_slow: 60s}\n"
"""Settings that keep a busy host from causing elections."""

TIMEOUT_S = 60

YEAR_S = 365 * 24 * 3600


class Recording(NamedTuple):
    engine: str
    application: str
    next_version: str = ""
    """The application to which the cluster is upgraded halfway. That also finalizes the release's format."""
    is_killed: bool = False
    """Whether node 2 is killed instead of stopped. It then leaves a write-ahead log, which doubles the file's size."""


RECORDINGS = {
    "auction": Recording("epaxos", "auction"),
    "bank": Recording("multipaxos", "bank"),
    "chat": Recording("primary-backup", "chat"),
    "etcd": Recording("multipaxos", "etcd"),
    "kv": Recording("epaxos", "kv"),
    "custom-epaxos": Recording("epaxos", "all_rules.py"),
    "custom-format-9": Recording("multipaxos", "format_9_rules.py"),
    "custom-multipaxos": Recording("multipaxos", "all_rules.py", is_killed=True),
    "custom-primary-backup": Recording("primary-backup", "all_rules.py"),
    "custom-upgraded": Recording("multipaxos", "all_rules.py", "all_rules_v2.py"),
}

Tables = dict[str, list[Any]]
"""The rows of each table that has any, as JSON values."""


class Expected(msgspec.Struct):
    """What a release reported about its own files."""

    format: int
    final: Tables
    halfway_slot: int
    halfway: Tables
    imported: Tables
    """The result of importing the export."""


def read_tables(state: Any) -> Tables:
    """Return everything in a `ReplicatedState`: the application's rows, sessions, users, settings and so on."""
    tables = {}
    for table in state.tables().values():
        # These are the rows as a snapshot has them, which does not depend on how a release keeps them in memory.
        groups = [b"\xdd" + count.to_bytes(4, "big") + body for count, body in table.freeze()]
        if rows := [row for group in groups for row in msgspec.msgpack.decode(group)]:
            assert table.name not in tables
            tables[table.name] = msgspec.json.decode(msgspec.json.encode(rows))
    return tables


def load_tables(restored: RestoredState) -> Tables:
    return read_tables(ArchiveReplayer(restored).state)


class Workload:
    """Commands for a running cluster. Each round has another `number`, so that it adds rows of its own."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster

    def make_command(self, *args: object) -> list[str]:
        program = Path(sys.executable).with_name("paxosctl")
        return list(map(str, (program, "--config", self._cluster.config_path, f"--timeout={TIMEOUT_S}s", *args)))

    def paxosctl(self, *args: object) -> bytes:
        result = subprocess.run(self.make_command(*args), capture_output=True, check=False)
        assert result.returncode == 0, result
        return result.stdout

    def back_up(self, name: str) -> RestoredState:
        """Take a backup once all nodes have the same state."""
        self.paxosctl("verify", f"--wait={TIMEOUT_S}s")
        self.paxosctl("backup", self._cluster.directory / name)
        return read_backup(self._cluster.directory / name)

    @contextmanager
    def archiving(self) -> Iterator[None]:
        directory = self._cluster.directory / "archive"
        with subprocess.Popen(self.make_command("archive", directory), stdout=subprocess.DEVNULL) as process:
            try:
                self._cluster.wait_until(lambda: any(directory.glob("*.backup")), TIMEOUT_S, "no base backup")
                yield
            finally:
                process.terminate()

    def wait_until_archived(self, slot: int) -> None:
        command = self.make_command("export", self._cluster.directory / "archive", "--until", slot)

        def has_slot() -> bool:
            return subprocess.run(command, capture_output=True, check=False).returncode == 0

        self._cluster.wait_until(has_slot, TIMEOUT_S, f"the archive lacks slot {slot}")

    def connect(self, user: str = "operator") -> Any:
        cluster = self._cluster
        identity = cluster.directory / f"certs/{user}.crt"
        return connect(cluster.config_path, cluster.config.shared.application, identity=identity, timeout=TIMEOUT_S)

    def run(self, number: int) -> None:
        """Change the users and the settings, and write as the operator and as a user."""
        application = self._cluster.config.shared.application
        user, former = f"user{number}", f"former{number}"
        permissions = ["timers", "doc red/*"] if application == "all_rules" else ["all"]
        self.paxosctl("user", "add", user, *(f"--permission={permission}" for permission in permissions))
        self.paxosctl("cert", "issue", user)
        self.paxosctl("user", "token", user)
        self.paxosctl("user", "set-quota", user, "--mib=5")
        with self.connect() as operator, self.connect(user) as client:
            getattr(self, f"_write_to_{application}")(operator, client, number)
        self.paxosctl("settings", "set", f"--state-quota-mib={100 + number}")
        self.paxosctl("user", "add", former)
        self.paxosctl("user", "delete", former)
        self.paxosctl("user", "revoke-credentials", user)
        self.paxosctl("user", "token", user)
        self.paxosctl("user", "revoke-credentials", f"node-{10 + number}")

    def _write_to_bank(self, operator: Any, client: Any, number: int) -> None:
        operator.deposit(17, 500, idempotency_key=f"deposit {number}")
        client.transfer(17, 2000 + number, 30)
        client.withdraw(17, 70, idempotency_key=f"withdrawal {number}")
        with suppress(RejectedError):
            client.withdraw(17, 10**9)

    def _write_to_kv(self, operator: Any, client: Any, number: int) -> None:
        operator.put(f"ключ {number}", b"\0\xff", idempotency_key=f"put {number}")
        client.create(f"created {number}", "first")
        client.compare_and_set(f"created {number}", "first", "second")
        client.increment("counter", 5)
        client.put("deleted", "soon")
        operator.delete("deleted")

    def _write_to_chat(self, operator: Any, client: Any, number: int) -> None:
        operator.post("lobby", "ann", f"Grüße {number}", idempotency_key=f"post {number}")
        client.post("lobby", "bob", "hello")
        client.post(f"room {number}", "bob", "anyone?")

    def _write_to_auction(self, operator: Any, client: Any, number: int) -> None:
        for name in f"open {number}", f"closed {number}":
            operator.start(name, YEAR_S)
            client.bid(name, "ann", 10, idempotency_key=f"bid in {name}")
            client.bid(name, "bob", 20)
            with suppress(RejectedError):
                client.bid(name, "ann", 15)
        operator.close_auction(f"closed {number}")

    def _write_to_etcd(self, operator: Any, client: Any, number: int) -> None:
        kept, revoked = 10 * number, 10 * number + 1
        for lease in kept, revoked:
            client.execute(etcd.LeaseGrant(lease, 200 * YEAR_S))
            client.execute(etcd.Put(b"leased %d" % lease, b"value", lease))
        client.execute(etcd.LeaseKeepAlive(kept))
        client.execute(etcd.LeaseRevoke(revoked))
        revision = operator.execute(etcd.Put(b"key", b"\0\xff"), idempotency_key=f"put {number}").revision
        operator.execute(etcd.Compact(revision))
        client.execute(etcd.Txn(success=(etcd.Put(b"key", b"second"), etcd.Put(b"deleted", b"soon"))))
        client.execute(etcd.DeleteRange(b"deleted"))

    def _write_to_all_rules(self, operator: Any, client: Any, number: int) -> None:
        rules = sys.modules["all_rules"].AllRules
        operator.with_options(idempotency_key=f"hook {number}").call(rules.call_hook)
        operator.call(rules.store_inexactly)
        operator.call(rules.write_to_local_table)
        operator.call(rules.use_indirect_table)
        operator.call(rules.reverse)
        operator.call(rules.call_rejected_command)
        operator.call(rules.read_empty_topic)
        client.call(rules.set_timers, number)
        self._cluster.wait_until(lambda: client.call(rules.has_remembered, number), TIMEOUT_S, "no timer has run")
        client.call(rules.edit, "red", "plan")
        with suppress(RejectedError):
            client.call(rules.edit, "red/ops", "plan")
        operator.call(rules.pad)
        self.paxosctl("settings", "set", "--state-quota-mib=1")
        with suppress(RejectedError):
            operator.call(rules.grow)
        operator.call(rules.remove_padding)

    def _write_to_format_9_rules(self, operator: Any, client: Any, number: int) -> None:
        rules = sys.modules["format_9_rules"].Format9Rules
        client.with_options(idempotency_key=f"store {number}").call(rules.store_another_class)
        client.call(rules.store_euro, number)
        with suppress(RejectedError):
            operator.call(rules.catch_depth_limit)
        if LATEST_FORMAT == 9:  # It stops the nodes of later formats.
            with suppress(RejectedError):
                operator.call(rules.import_missing_module)


def upgrade(cluster: LocalCluster, workload: Workload, recording: Recording) -> None:
    """Install the next version of the application, and finalize it."""
    text = cluster.config_path.read_text(encoding="utf-8")
    cluster.config_path.write_text(text.replace(recording.application, recording.next_version), encoding="utf-8")
    for node in cluster.members:
        cluster.restart(node)
        cluster.wait_ready()
    workload.paxosctl("upgrade", "finalize")
    # A process can have only one class for the application's name, and the backups now need the later one.
    del APPLICATIONS[cluster.config.shared.application]
    find_application(recording.next_version, CUSTOM_DIRECTORY)


def record(cluster: LocalCluster, recording: Recording, backup: Path | None) -> Expected:
    """Run the cluster, and leave its files in its directory. It starts from `backup`, if there is one."""
    workload = Workload(cluster)
    numbers = itertools.count(1 if backup is None else 3)  # The backup has two rounds already.
    if backup is not None:
        shutil.rmtree(cluster.directory / "data")
        workload.paxosctl("restore", backup, "all")
    cluster.start()
    cluster.wait_ready()
    with workload.archiving():
        workload.run(next(numbers))
        halfway = workload.back_up("halfway.backup")
        workload.paxosctl("snapshot", 3)
        cluster.wait_until(lambda: cluster.apis[3].status().snapshot is not None, TIMEOUT_S, "no snapshot")
        if recording.next_version:
            workload.wait_until_archived(halfway.slot)
            upgrade(cluster, workload, recording)
        workload.run(next(numbers))
        final = workload.back_up("final.backup")
        workload.wait_until_archived(final.slot)
    if recording.is_killed:
        cluster.kill(2)
    cluster.stop(*cluster.members)
    export = cluster.directory / "final.jsonl"
    export.write_bytes(workload.paxosctl("export", cluster.directory / "final.backup"))
    imported = import_rows(export, cluster.config)
    return Expected(final.header.format, load_tables(final), halfway.slot, load_tables(halfway), load_tables(imported))


def pack(directory: Path, output: Path) -> None:
    """Write the recorded files to a tar file, without any trace of this host."""
    stored = [path for pattern in ("data/*/*", "archive/*") for path in sorted(directory.glob(pattern))]
    files = {
        str(path.relative_to(directory)): path.read_bytes()
        for path in (*stored, *map(directory.joinpath, ("cluster.yml", "final.backup", "final.jsonl", "expected.json")))
        if path.name not in ("ballast", "lock", "node.db-shm")  # They have no data.
    }
    files["cluster.yml"] = files["cluster.yml"].replace(bytes(CUSTOM_DIRECTORY) + b"/", b"")
    private = bytes(directory), bytes(CUSTOM_DIRECTORY), sys.prefix.encode(), b"PRIVATE KEY"
    assert not [name for name, content in files.items() if any(text in content for text in private)]
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:xz") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            entry.mode = 0o600
            archive.addfile(entry, io.BytesIO(content))
    output.write_bytes(buffer.getvalue())


def main(name: str, output: str, backup: str = "") -> None:
    recording = RECORDINGS[name]
    application = find_application(recording.application, CUSTOM_DIRECTORY).name
    with tempfile.TemporaryDirectory() as directory:
        options = {"engine": recording.engine, "application": application, "extra_config": CONFIG}
        with LocalCluster.create(directory, **options) as cluster:
            expected = record(cluster, recording, Path(backup) if backup else None)
        (cluster.directory / "expected.json").write_bytes(msgspec.json.encode(expected))
        pack(cluster.directory, Path(output))


if __name__ == "__main__":
    main(*sys.argv[1:])
