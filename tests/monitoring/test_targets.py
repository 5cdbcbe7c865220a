"""A real Prometheus follows a change of members, with its own certificate and an old configuration."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from prometheus.servers import MissingProgram, program, prometheus

pytestmark = pytest.mark.integration


def test_the_targets_follow_the_members(tmp_path: Path) -> None:
    try:
        program("prometheus")
    except MissingProgram as missing:
        pytest.skip(str(missing))
    with LocalCluster.create(tmp_path / "cluster") as cluster:
        certs, one, two = cluster.config.certs, NodeId(1), NodeId(2)
        make_certificates(cluster.config, ["prometheus"])
        settings = yaml.safe_load(cluster.config_path.read_text())
        old = cluster.directory / "old.yml"
        old.write_text(yaml.safe_dump({**settings, "nodes": settings["nodes"][:1]}))
        cluster.start()
        cluster.wait_ready()
        maintenance.leave(cluster, [two, NodeId(3)])
        with prometheus(tmp_path, {}, certs=certs) as server:

            def scrapes(*nodes: str) -> bool:
                targets = server.get("targets?state=active")["activeTargets"]
                return sorted(target["labels"]["node"] for target in targets) == list(nodes)

            command = [Path(sys.executable).with_name("paxosctl"), "-c", old, "targets", "targets/paxosnode.yml"]
            env = {**os.environ, "PAXOS_IDENTITY": str(certs / "prometheus.crt")}
            with subprocess.Popen(command, cwd=tmp_path, env=env) as follower:
                try:
                    cluster.until(lambda: scrapes("1"), 60, "node 1 is not scraped")
                    cluster.start()
                    maintenance.join(cluster)
                    cluster.until(lambda: len(server.now("up == 1")) == 3, 60, "the new nodes are not scraped")
                    maintenance.leave(cluster, [one, two])
                    cluster.until(lambda: scrapes("3"), 60, "nodes that have left are scraped")
                finally:
                    follower.kill()


@pytest.mark.parametrize("text", [None, "my notes\n", "- a list\n", "{ no YAML\n"])
def test_another_file_is_not_overwritten(tmp_path: Path, text: str | None) -> None:
    """None: the cluster's own configuration."""
    with LocalCluster.create(tmp_path) as cluster:
        file, text = tmp_path / "other.yml", text or cluster.config_path.read_text()
        file.write_text(text)
        command = [Path(sys.executable).with_name("paxosctl"), "-c", cluster.config_path, "targets", file]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as program:
            assert program.stderr is not None
            said = program.stderr.readline()
            program.kill()
    assert "is no file of targets. Nothing was changed" in said
    assert file.read_text() == text
