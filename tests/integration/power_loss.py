"""Power losses on a real cluster: `make power-loss LOSSES=N`.

Three nodes keep their data on one loop-mounted ext4 image. Each round runs a maintenance operation under load, kills
all processes, and shuts the file system down without flushing anything, as xfstests does. It then remounts the image,
restarts the nodes and reads back every write that the cluster has ever acknowledged.

All programs are forked from this process to save their import time, so it must not keep threads or install a reactor.
ext4 hides most missing directory syncs; `tests.storage.test_durability` covers those.
"""

import asyncio
import fcntl
import gc
import itertools
import multiprocessing
import os
import random
import secrets
import shutil
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from multiprocessing.process import BaseProcess
from pathlib import Path

import twisted.internet.epollreactor  # noqa: F401 - preloaded for the nodes and clients
import yaml

import paxos_twisted.server.service  # noqa: F401 - preloaded for the nodes
from paxos_twisted.admin.admin_client import fetch_statuses, make_admin_clients
from paxos_twisted.admin.consistency_check import wait_until_quiescent
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.cli.main import cli as paxosctl
from paxos_twisted.cli.point_in_time import ArchiveReplayer, read_backup
from paxos_twisted.common.portability import die_with_parent
from paxos_twisted.config.config import load, make_config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.server.options import main as paxosnode
from paxos_twisted_client import connect
from paxos_twisted_lab.local.ports import allocate_ports
from tests.integration.lagging_node import has_snapshot, outrun_log_retention, request_snapshots

EXT4_IOC_SHUTDOWN = 0x8004_587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2

TIMEOUT_S = 120
WRITERS = 8
WRITE_PAUSE_MAX_S = 0.02
"""Maximum pause between one writer's requests. It keeps the state small enough to read back in every round."""

EXTRA_CONFIG = "security: plaintext\nsnapshot_interval_slots: 300\ntimeouts: {disk_slow: 60s}\n"


class Disk:
    """A loop-mounted ext4 image that writes as little as possible unless it is synced."""

    def __init__(self, image: Path, mount_point: Path) -> None:
        self._image = image
        self.path = mount_point
        mount_point.mkdir()
        subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_journal_init", image, "1G"], check=True, stdout=subprocess.PIPE)
        self._mount()

    def _mount(self) -> None:
        options = "loop,commit=600,noauto_da_alloc,noinit_itable"
        subprocess.run(["mount", "-t", "ext4", "-o", options, self._image, self.path], check=True)

    def unmount(self) -> None:
        subprocess.run(["umount", self.path], check=True)

    def power_off(self) -> None:
        """Stop all I/O, and discard the dirty pages and the uncommitted part of the journal."""
        if not self.path.is_mount():
            raise RuntimeError(f"{self.path} is not mounted; refusing to shut down the host's file system")
        with (self.path / "canary").open("wb", buffering=0) as canary:
            canary.write(b"unsynced")
            fcntl.ioctl(canary, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))

    def power_on(self) -> None:
        self.unmount()
        self._mount()
        canary = self.path / "canary"
        assert not canary.exists() or canary.read_bytes() != b"unsynced", "the disk kept unsynced data"


class ProcessGroup:
    """Named child processes, each with a log file in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._processes: dict[str, BaseProcess] = {}

    def start(self, name: str, function: Callable[..., object], *arguments: object) -> BaseProcess:
        parent_pid = os.getpid()

        def run() -> None:
            die_with_parent(parent_pid)
            os.setsid()  # As in `LocalCluster`, so that Ctrl-C reaches only the parent.
            with (self._directory / f"{name}.log").open("ab") as log:
                os.dup2(log.fileno(), 1)
                os.dup2(log.fileno(), 2)
            function(*arguments)

        process = self._processes[name] = multiprocessing.get_context("fork").Process(target=run, name=name)
        process.start()
        return process

    def wait_until(self, condition: Callable[[], object], description: str, interval_s: float = 0.02) -> None:
        """Poll a condition. Fail if any process exits with an error."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            is_met = condition()
            for name, process in self._processes.items():
                assert not process.exitcode, f"{name} failed:\n{(self._directory / f'{name}.log').read_text()[-2000:]}"
            if is_met:
                return
            assert time.monotonic() < deadline, f"timed out waiting for {description}"
            time.sleep(interval_s)

    def wait(self, process: BaseProcess) -> None:
        self.wait_until(lambda: not process.is_alive(), process.name)

    def kill(self, *names: str, on_signaled: Callable[[], None] = lambda: None) -> None:
        """Kill the named processes, or all of them, and wait for them to exit."""
        processes = [self._processes.pop(name) for name in names or list(self._processes)]
        for process in processes:
            process.kill()
        on_signaled()
        for process in processes:
            process.join()


def make_value(key: str) -> bytes:
    return key.encode() * 8


def write_forever(config: Path, acknowledged: Path) -> None:
    """Write unique keys, and append each to a file once the cluster has acknowledged it."""

    async def run() -> None:
        async def write_keys() -> None:
            while True:
                key = secrets.token_hex(8)
                await kv.put(key, make_value(key))
                file.write(f"{key}\n".encode())
                await asyncio.sleep(random.uniform(0, WRITE_PAUSE_MAX_S))

        async with connect(config, timeout=TIMEOUT_S) as kv:
            await asyncio.gather(*(write_keys() for _ in range(WRITERS)))

    with acknowledged.open("ab", buffering=0) as file:
        asyncio.run(run())


def check_keys(entries: dict[str, bytes], keys: list[str]) -> None:
    lost = [key for key in keys if entries.get(key) != make_value(key)]
    assert not lost, f"lost {len(lost)} of {len(keys)} acknowledged writes, including {lost[:3]}"


def read_back(config: Path, keys: list[str]) -> None:
    with connect(config, timeout=TIMEOUT_S) as kv:
        check_keys(dict(kv.items()), keys)


def get_snapshot_slot(status: NodeStatus) -> int:
    return -1 if status.snapshot is None else status.snapshot.slot


class Experiment:
    """One cluster, and a record of everything that it has acknowledged. Only `data/` is subject to power loss."""

    def __init__(self, directory: Path, engine: str) -> None:
        ports = allocate_ports(6)
        pairs = list(zip(ports[:3], ports[3:], strict=True))
        text = make_config(1, engine=engine, application="kv", ports=pairs, extra_config=EXTRA_CONFIG)
        self._config_path, self._one_node_path = directory / "cluster.yml", directory / "one-node.yml"
        self._config_path.write_text(text)
        document = yaml.safe_load(text)
        self._one_node_path.write_text(yaml.safe_dump(document | {"nodes": document["nodes"][:1]}))
        self._config = load(self._config_path)
        self._apis = make_admin_clients(self._config, TIMEOUT_S)
        self._processes = ProcessGroup(directory)
        self._disk = Disk(directory / "disk.img", directory / "data")
        assert all(node.data_dir.is_relative_to(self._disk.path) for node in self._config.nodes)
        self._acknowledged = directory / "acknowledged"
        self._acknowledged.touch()
        self._durations_s: dict[tuple[object, ...], float] = {}

    def close(self) -> None:
        self._processes.kill()
        self._disk.unmount()

    def read_acknowledged_keys(self) -> list[str]:
        *keys, _ = self._acknowledged.read_text().split("\n")
        return keys

    # Rounds. Each includes one power loss under load.

    def bootstrap(self) -> None:
        self._start_nodes("--init")
        self._start_load(1)
        self._cut_power()
        self._recover()

    def append(self) -> None:
        self._start_load(random.randrange(1, 400))
        self._cut_power()
        self._recover()

    def snapshot(self) -> None:
        self._start_load()
        before = self._fetch_statuses()
        is_done = self._cut_power_around("snapshot", "all", f"--wait={TIMEOUT_S}s")
        for node, status in self._recover().items():
            durable_slot = before[node].applied if is_done else get_snapshot_slot(before[node])
            assert get_snapshot_slot(status) >= durable_slot, f"node {node} lost its snapshot of slot {durable_slot}"

    def install_snapshot(self) -> None:
        """Cut the power as soon as a lagging node has committed a snapshot, and in later runs at a random point."""
        lagging, *others = self._config.members
        self._processes.kill(f"node-{lagging}")
        self._processes.wait(self._processes.start("filler", outrun_log_retention, self._config_path))
        slot = request_snapshots(self._apis[node] for node in others)
        self._processes.wait_until(lambda: all(has_snapshot(self._apis[node], slot) for node in others), "snapshots")
        self._start_load()
        self._start_node(lagging)
        self._fetch_statuses()
        started, key = time.monotonic(), ("install",)
        if key in self._durations_s:
            time.sleep(random.uniform(0, self._durations_s[key]))
        else:
            self._processes.wait_until(lambda: has_snapshot(self._apis[lagging], slot), "the download", 0.001)
            self._durations_s[key] = time.monotonic() - started
        was_committed = has_snapshot(self._apis[lagging], slot)
        self._cut_power()
        status = self._recover()[lagging]
        assert get_snapshot_slot(status) >= slot or not was_committed, f"node {lagging} lost the installed snapshot"
        self._wait_until_quiescent()  # This compares the states.

    def remove_members(self) -> None:
        self._reconfigure(self._one_node_path)

    def add_members(self) -> None:
        for node in self._config.nodes[1:]:
            self._processes.kill(f"node-{node.id}")
            shutil.rmtree(node.data_dir)
            self._start_node(node.id, "--init")
        self._reconfigure(self._config_path)

    def back_up(self) -> None:
        file = self._disk.path / "periodic.backup"
        # An EPaxos backup may omit recent writes, so only those that all nodes have applied are required.
        self._wait_until_quiescent()
        keys = self.read_acknowledged_keys()
        self._start_load()
        if ENGINES[self._config.shared.engine].is_totally_ordered:
            keys = self.read_acknowledged_keys()
        if self._cut_power_around("backup", file) or file.exists():
            check_keys(dict(ArchiveReplayer(read_backup(file)).state.application.entries.items()), keys)
            file.unlink()
        self._recover()

    def restore(self) -> None:
        file = self._disk.path / "final.backup"
        self._wait_until_quiescent()
        self._processes.wait(self._start_paxosctl("backup", file))
        self._processes.kill()
        for node in self._config.nodes:
            shutil.rmtree(node.data_dir)
        self._processes.wait(self._start_paxosctl("restore", file, "all"))
        self._cut_power()  # An extra power loss, before the nodes can sync the restored files.
        self._start_nodes()
        self.append()

    def _reconfigure(self, config: Path) -> None:
        command = f"--config={config}", "member", "apply", f"--wait={TIMEOUT_S}s"
        epoch = max(status.epoch for status in self._fetch_statuses().values())
        self._start_load()
        is_done = self._cut_power_around(*command)
        self._recover()
        if not is_done:
            self._processes.wait(self._start_paxosctl(*command))
        members = load(config).members

        def has_new_epoch() -> bool:
            return all(
                status.ready and status.epoch > epoch and len(status.members) == len(members)
                for node, status in self._fetch_statuses().items()
                if node in members
            )

        self._processes.wait_until(has_new_epoch, "the new membership", 0.1)

    # Steps

    def _start_node(self, node: int, *options: str) -> None:
        self._processes.start(
            f"node-{node}", paxosnode, [f"--config={self._config_path}", f"--node-id={node}", *options]
        )

    def _start_nodes(self, *options: str) -> None:
        for node in self._config.members:
            self._start_node(node, *options)

    def _start_paxosctl(self, *command: object) -> BaseProcess:
        arguments = [f"--config={self._config_path}", f"--timeout={TIMEOUT_S}s", *map(str, command)]
        return self._processes.start("paxosctl", paxosctl, arguments)

    def _start_load(self, writes: int = 30) -> None:
        """Start the writers, and wait for `writes` acknowledgments."""
        keys = self.read_acknowledged_keys()
        self._acknowledged.write_text("".join(f"{key}\n" for key in keys))  # A killed writer may leave a partial line.
        self._processes.start("writer", write_forever, self._config_path, self._acknowledged)
        self._processes.wait_until(lambda: self._acknowledged.read_bytes().count(b"\n") >= len(keys) + writes, "writes")

    def _cut_power(self) -> None:
        self._processes.kill(on_signaled=self._disk.power_off)
        self._disk.power_on()

    def _cut_power_around(self, *command: object) -> bool:
        """Run a `paxosctl` command, cut the power, and return whether the command had succeeded.

        The power fails right after a command's first run, which is timed, and at a random point of its later runs.
        """
        started, process = time.monotonic(), self._start_paxosctl(*command)
        if command in self._durations_s:
            process.join(random.uniform(0, self._durations_s[command]))
        else:
            self._processes.wait(process)
            self._durations_s[command] = time.monotonic() - started
        self._cut_power()
        return process.exitcode == 0

    def _recover(self) -> dict[int, NodeStatus]:
        """Restart the nodes and check all acknowledged writes. Return the nodes' first statuses."""
        self._start_nodes()
        statuses = self._fetch_statuses()
        self._processes.wait(
            self._processes.start("reader", read_back, self._config_path, self.read_acknowledged_keys())
        )
        return statuses

    def _fetch_statuses(self) -> dict[int, NodeStatus]:
        statuses = {}

        def poll() -> bool:
            statuses.update(fetch_statuses(self._apis))
            return all(isinstance(status, NodeStatus) and not status.is_starting for status in statuses.values())

        self._processes.wait_until(poll, "the nodes to start", 0.1)
        return statuses

    def _wait_until_quiescent(self) -> None:
        statuses, is_quiescent = wait_until_quiescent(self._apis, TIMEOUT_S)
        assert is_quiescent, f"the nodes did not converge: {statuses}"


MAINTENANCE = (
    Experiment.snapshot,
    Experiment.install_snapshot,
    Experiment.remove_members,
    Experiment.add_members,
    Experiment.back_up,
)
ROUNDS = (Experiment.bootstrap, *MAINTENANCE, Experiment.restore, *MAINTENANCE, Experiment.append, *MAINTENANCE)
"""The life of one cluster. The next cluster uses the next engine."""


def main(losses: int) -> None:
    gc.freeze()
    total_writes = 0
    for first, engine in zip(range(0, losses, len(ROUNDS)), itertools.cycle(ENGINES)):
        directory = Path(tempfile.mkdtemp(prefix="power-loss-"))
        print(f"Testing {engine} in {directory}, which is kept on failure.", flush=True)
        experiment = Experiment(directory, engine)
        try:
            for number, run_round in enumerate(ROUNDS[: losses - first], first + 1):
                run_round(experiment)
                writes = len(experiment.read_acknowledged_keys())
                print(f"{number:4}  {run_round.__name__:14} all {writes:,} writes survived", flush=True)
        finally:
            experiment.close()
        total_writes += writes
        shutil.rmtree(directory)
    print(f"All {total_writes:,} acknowledged writes survived {losses} power losses.")


if __name__ == "__main__":
    main(int(sys.argv[1]))
