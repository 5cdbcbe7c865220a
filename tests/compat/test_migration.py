"""The commands in docs/etcd.md copy keys and later changes from etcd and back."""

import os
import re
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from benchmarks.clusters import run_system
from benchmarks.large_operations import SPAN, Client
from benchmarks.systems.etcd import Etcd
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.compat.helpers import TIMEOUT_S, require_pinned
from tests.server.etcd import clients

pytestmark = [pytest.mark.stage("compat"), pytest.mark.requires("etcdctl")]

GUIDE: Final = Path(__file__).parents[2] / "docs" / "etcd.md"


def test_keys_are_mirrored_in_both_directions(cluster: LocalCluster, tmp_path: Path) -> None:
    require_pinned("etcd")
    commands = re.findall(r"(?m)^\$ (etcdctl make-mirror (?:.*\\\n)*.*)", GUIDE.read_text())
    with (
        run_system(etcd := Etcd(nodes=1, tls=False), tmp_path),
        closing(Client("{}:{}".format(*etcd.addresses()[1]))) as theirs,
        closing(clients.Client(cluster, 1)) as ours,
    ):
        variables = {"ETCD": theirs.address, "NODE": f"https://{cluster.config.nodes[0].etcd}"}
        variables["CERTS"] = str(cluster.config.cert_dir)

        def is_mirrored() -> bool:
            left, right = (client.start("Range", **SPAN).result().kvs for client in (ours, theirs))
            return [(kv.key, kv.value) for kv in left] == [(kv.key, kv.value) for kv in right]

        theirs.fill(400, 12_000)
        for number, (command, source) in enumerate(zip(commands, (theirs, ours), strict=True)):
            with subprocess.Popen(f"exec {command}", shell=True, env=os.environ | variables) as mirror:
                try:
                    cluster.wait_until(is_mirrored, TIMEOUT_S, "the keys were not copied")
                    source.start("DeleteRange", key=b"large/%06d" % number).result()
                    source.start("Put", key=b"large/new%d" % number).result()
                    cluster.wait_until(is_mirrored, TIMEOUT_S, "the changes were not copied")
                finally:
                    mirror.kill()
            assert source.start("DeleteRange", **SPAN).result().deleted == 400
