"""Small clusters as a release leaves them behind: `python -m tests.golden.released`, once for each release.

For each engine one archive with the configuration, the data of node 1 (a snapshot, and commands behind it), a backup,
one message of each kind that nodes send, and the `conversations` that node 1 has from there on. Later versions have to
understand all that. [paxos_twisted/common/format_version.py] Each kind of frame of clients is in
`tests/protocol/test_message_encoding.py`.
"""

import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec

from paxos_twisted.admin.admin_client import who_leads
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.simulator.network import SimNetwork
from paxos_twisted_lab.simulator.swarm import World, run_seed
from tests.golden import HERE
from tests.golden.simulated import SEEDS
from tests.golden.transcripts import (
    ACCOUNT,
    ONE,
    Pages,
    Turn,
    balance,
    learn,
    rescued,
    running,
    talk_as_client,
    tapped,
    until,
)

RELEASES = HERE / "released"
VERSION = "0.2.0"
"""Of the archives that this program records."""

PAID = {17: 400, 18: 30}
"""Account -> what it holds."""


def messages(engine: str) -> dict[str, bytes]:
    """The first message of each kind that is sent in some simulated runs."""
    found: dict[str, bytes] = {}
    send = SimNetwork.send

    def noted(self: SimNetwork, src: NodeId, receivers: tuple[NodeId, ...], message: Any) -> None:
        found.setdefault(type(message).__name__, msgspec.msgpack.encode(message))
        send(self, src, receivers, message)

    with patch.object(SimNetwork, "send", noted):
        for seed in SEEDS:
            run_seed(seed, world=World(engine, "bank"))
    return found


def do(cluster: LocalCluster, program: str, *words: object) -> None:
    """Run one of our programs."""
    command = [Path(sys.executable).parent / program, "--config", cluster.config_path, *words]
    subprocess.run([str(word) for word in command], check=True)


def talk_with_peers(cluster: LocalCluster) -> list[Turn]:
    """Node 1 comes back to the others. One of them dies, and the other one takes a deposit of 5."""
    config, others = cluster.config, cluster.members[1:]
    cluster.start(*others)
    cluster.wait_ready(*others)
    serving = who_leads(cluster.statuses().values()) or others[0]
    with tapped(config) as turns, running(config) as node:
        until(lambda: node.ready() is None and node.parts and node.parts.driver.participation.speaks_with_all)
        cluster.kill(*(other for other in others if other != serving))
        where = ["--nodes", config.node(serving).address]
        do(cluster, "bankclient", *where, "deposit", ACCOUNT, 5)
        until(lambda: balance(node) == 5)
    return turns


def record(cluster: LocalCluster) -> dict[str, bytes]:
    """The files of an archive."""
    config, folder = cluster.config, cluster.directory
    cluster.start()
    cluster.wait_ready()
    do(cluster, "bankclient", "deposit", 17, 500)
    do(cluster, "paxosctl", "snapshot", "all")
    do(cluster, "bankclient", "transfer", 17, 18, 30)
    do(cluster, "bankclient", "withdraw", 17, 70)
    do(cluster, "paxosctl", "verify")
    do(cluster, "paxosctl", "backup", folder / "bank.backup")
    cluster.stop(*cluster.members)
    files = {name: (folder / name).read_bytes() for name in ("cluster.yml", "data/1/node.db", "bank.backup")}
    said: dict[str, Any] = {"messages": messages(config.shared.engine), "peers": talk_with_peers(cluster)}
    cluster.kill_all()
    shutil.rmtree(config.node(ONE).data_dir)
    config.node(ONE).data_dir.mkdir()
    (folder / "data/1/node.db").write_bytes(files["data/1/node.db"])
    with rescued(config):
        pages = Pages(config)
        learn(config, pages, lambda: said.update(client=talk_as_client(config)))
        said["learner"] = pages.asked
    return files | {name: msgspec.msgpack.encode(what) for name, what in said.items()}


def main() -> None:
    """Write the archives."""
    (RELEASES / VERSION).mkdir(parents=True, exist_ok=True)
    for engine in ENGINES:
        with tempfile.TemporaryDirectory() as folder:
            with LocalCluster.create(folder, engine=engine, more="security: clear\n") as cluster:
                files = record(cluster)
            with tarfile.open(RELEASES / VERSION / f"{engine}.tar.xz", "w:xz") as archive:
                for name, content in files.items():
                    (Path(folder) / name).write_bytes(content)
                    archive.add(Path(folder) / name, name)


if __name__ == "__main__":
    main()
