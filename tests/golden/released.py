"""Record compatibility fixtures. Run `python -m tests.golden.released` once per release.

Later versions must be able to read all of them; see paxos_twisted/common/format_version.py. Existing files are kept.

- `released/VERSION/ENGINE.tar.xz` holds the configuration, node 1's data (a snapshot and later commands), a backup, one
  peer message of each type, and node 1's protocol transcripts. Client frames are covered by
  tests/protocol/test_message_encoding.py.
- `released/VERSION/data/` holds the stored files of every application. See `released_data.py`.

To add the latter for an earlier release, pass the directory of its source tree, in which `make setup` has run.
"""

import shutil
import subprocess
import sys
import tarfile
import tempfile
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec

from paxos_twisted.admin.admin_client import find_leader
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.simulator.swarm import SimConfig, run_seed
from paxos_twisted_lab.simulator.world.network import SimNetwork
from tests.golden import HERE, extract
from tests.golden.released_data import RECORDINGS
from tests.golden.transcripts import (
    ACCOUNT,
    NODE_1,
    RecordedFrame,
    RecordingAdminClient,
    capture_frames,
    read_balance,
    record_client_transcript,
    run_learner,
    running_node,
    single_member_node,
    wait_until,
)
from tests.lab.simulator.digests import SEEDS
from tests.releases import Release

RELEASES = HERE / "released"

OLDEST_VERSION = "0.5.0"
"""The first release whose data directories later versions open."""

EXPECTED_BALANCES = {17: 400, 18: 30}


def sample_messages(engine: str) -> dict[str, bytes]:
    """Return the first encoded message of each type from several simulated runs."""
    samples: dict[str, bytes] = {}
    send = SimNetwork.send

    def recording_send(self: SimNetwork, src: NodeId, receivers: tuple[NodeId, ...], message: Any) -> None:
        samples.setdefault(type(message).__name__, msgspec.msgpack.encode(message))
        send(self, src, receivers, message)

    with patch.object(SimNetwork, "send", recording_send):
        for seed in SEEDS:
            run_seed(seed, config=SimConfig(engine, "bank"))
    return samples


def run_program(cluster: LocalCluster, program: str, *args: object) -> None:
    """Run a console script against `cluster`."""
    command = [Path(sys.executable).parent / program, "--config", cluster.config_path, *args]
    subprocess.run([str(arg) for arg in command], check=True)


def record_peer_transcript(cluster: LocalCluster) -> list[RecordedFrame]:
    """Record node 1 rejoining, one peer crashing and the other peer committing a deposit of 5."""
    config, others = cluster.config, cluster.members[1:]
    cluster.start(*others)
    cluster.wait_ready(*others)
    serving = find_leader(cluster.statuses().values()) or others[0]
    with capture_frames(config) as frames, running_node(config) as node:
        wait_until(
            lambda: (
                node.status.not_ready_reason() is None
                and node.replica.components
                and node.replica.components.driver.status.is_fully_connected
            )
        )
        cluster.kill(*(other for other in others if other != serving))
        endpoint_args = ["--endpoints", config.node(serving).address]
        run_program(cluster, "bankclient", *endpoint_args, "deposit", ACCOUNT, 5)
        wait_until(lambda: read_balance(node) == 5)
    return frames


def record(cluster: LocalCluster) -> dict[str, bytes]:
    """Exercise the cluster and return the archive's contents by file name."""
    config, directory = cluster.config, cluster.directory
    cluster.start()
    cluster.wait_ready()
    run_program(cluster, "bankclient", "deposit", 17, 500)
    run_program(cluster, "paxosctl", "snapshot", "all")
    run_program(cluster, "bankclient", "transfer", 17, 18, 30)
    run_program(cluster, "bankclient", "withdraw", 17, 70)
    run_program(cluster, "paxosctl", "verify")
    run_program(cluster, "paxosctl", "backup", directory / "bank.backup")
    cluster.stop(*cluster.members)
    files = {name: (directory / name).read_bytes() for name in ("cluster.yml", "data/1/node.db", "bank.backup")}
    transcripts: dict[str, Any] = {
        "messages": sample_messages(config.shared.engine),
        "peers": record_peer_transcript(cluster),
    }
    cluster.kill_all()
    shutil.rmtree(config.node(NODE_1).data_dir)
    config.node(NODE_1).data_dir.mkdir()
    (directory / "data/1/node.db").write_bytes(files["data/1/node.db"])
    with single_member_node(config):
        admin_client = RecordingAdminClient(config)
        run_learner(config, admin_client, lambda: transcripts.update(client=record_client_transcript(config)))
        transcripts["learner"] = admin_client.transcript
    return files | {name: msgspec.msgpack.encode(transcript) for name, transcript in transcripts.items()}


def write_archive(engine: str, path: Path) -> Path:
    """Record this version on an engine into the file `path`, and return that path."""
    with tempfile.TemporaryDirectory() as directory:
        with LocalCluster.create(directory, engine=engine, extra_config="security: plaintext\n") as cluster:
            files = record(cluster)
        with tarfile.open(path, "w:xz") as archive:
            for name, content in files.items():
                (Path(directory) / name).write_bytes(content)
                archive.add(Path(directory) / name, name)
    return path


def write_data(release: Release, name: str, path: Path) -> Path:
    """Have a release record one of `RECORDINGS` into the file `path`, and return that path."""
    with tempfile.TemporaryDirectory() as directory:
        arguments = [name, path]
        oldest = RELEASES / OLDEST_VERSION / "data/custom-multipaxos.tar.xz"
        if RECORDINGS[name].next_version and release.version != OLDEST_VERSION:
            # The restored cluster has the oldest format, so the release's files also span a change of the format.
            extract(oldest, Path(directory))
            arguments.append(Path(directory) / "final.backup")
        release.run("python", "-I", HERE / "released_data.py", *arguments)
    return path


def main() -> None:
    """Write the files that the release does not have yet."""
    match sys.argv[1:]:
        case []:
            release = Release(HERE.parents[1], Path(sys.executable))
            recorders = {f"{engine}.tar.xz": partial(write_archive, engine) for engine in ENGINES}
        case [root] if (python := Path(root, ".venv/bin/python").absolute()).exists():
            release = Release(Path(root), python)
            recorders = {}  # The transcripts are recorded inside this process, so only for this version.
        case _:
            sys.exit("usage: python -m tests.golden.released [SOURCE_TREE], where SOURCE_TREE has a .venv")
    recorders |= {f"data/{name}.tar.xz": partial(write_data, release, name) for name in RECORDINGS}
    for name, write in recorders.items():
        path = RELEASES / release.version / name
        if path.exists():
            print(f"kept {path}")
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            print(f"recorded {write(path)}")


if __name__ == "__main__":
    main()
