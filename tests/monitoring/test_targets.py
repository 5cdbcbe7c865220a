"""Tests for `paxosctl prometheus-sd`, using Prometheus's certificate and a stale configuration."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from prometheus.servers import MissingProgramError, find_program, run_prometheus

pytestmark = pytest.mark.integration


def test_targets_track_membership_changes(tmp_path: Path) -> None:
    try:
        find_program("prometheus")
    except MissingProgramError as error:
        pytest.skip(str(error))
    with LocalCluster.create(tmp_path / "cluster") as cluster:
        certs, node1, node2 = cluster.config.cert_dir, NodeId(1), NodeId(2)
        ensure_certificates(cluster.config, ["prometheus"])
        settings = yaml.safe_load(cluster.config_path.read_text())
        stale_config = cluster.directory / "old.yml"
        stale_config.write_text(yaml.safe_dump({**settings, "nodes": settings["nodes"][:1]}))
        cluster.start()
        cluster.wait_ready()
        maintenance.decommission(cluster, [node2, NodeId(3)])
        with run_prometheus(tmp_path, {}, cert_dir=certs) as server:

            def has_targets(*nodes: str) -> bool:
                targets = server.get("targets?state=active")["activeTargets"]
                return sorted(target["labels"]["node"] for target in targets) == list(nodes)

            command = [
                Path(sys.executable).with_name("paxosctl"),
                "-c",
                stale_config,
                "prometheus-sd",
                "targets/paxosnode.yml",
            ]
            env = {**os.environ, "PAXOS_IDENTITY": str(certs / "prometheus.crt")}
            with subprocess.Popen(command, cwd=tmp_path, env=env) as discovery:
                try:
                    cluster.wait_until(lambda: has_targets("1"), 60, "node 1 is not scraped")
                    cluster.start()
                    maintenance.add_members(cluster)
                    cluster.wait_until(lambda: len(server.query("up == 1")) == 3, 60, "the new nodes are not scraped")
                    maintenance.decommission(cluster, [node1, node2])
                    cluster.wait_until(lambda: has_targets("3"), 60, "nodes that have left are scraped")
                finally:
                    discovery.kill()


@pytest.mark.parametrize("text", [None, "my notes\n", "- a list\n", "{ no YAML\n"])
def test_unrelated_file_is_not_overwritten(tmp_path: Path, text: str | None) -> None:
    """A `text` of None stands for the cluster's own configuration."""
    with LocalCluster.create(tmp_path) as cluster:
        file, text = tmp_path / "other.yml", text or cluster.config_path.read_text()
        file.write_text(text)
        command = [Path(sys.executable).with_name("paxosctl"), "-c", cluster.config_path, "prometheus-sd", file]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            assert process.stderr is not None
            stderr = process.stderr.readline()
            process.kill()
    assert "is not a Prometheus target file. Nothing was changed" in stderr
    assert file.read_text() == text
