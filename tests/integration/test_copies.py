"""End-to-end tests of piped backups, and of revocations in a restored cluster."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted.config.config import make_config
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import COMMAND_TIMEOUT_S, check_output, run

pytestmark = pytest.mark.integration


def test_piped_backup_is_restored_without_reviving_a_node_that_was_revoked_later(tmp_path):
    with LocalCluster.create(tmp_path / "cluster") as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config_path)}
        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "deposit", 17, 100, env=env)
        piped = subprocess.run(
            [Path(sys.executable).with_name("paxosctl"), "--timeout=60s", "backup", "-"],
            env=os.environ | env,
            cwd=tmp_path,
            capture_output=True,
            timeout=COMMAND_TIMEOUT_S,
            check=True,
        )
        assert piped.stderr.startswith(b"the backup was written")
        assert not (tmp_path / "-").exists()
        (backup := tmp_path / "piped.backup").write_bytes(piped.stdout)

        larger = cluster.config_path.with_name("larger.yml")
        larger.write_text(make_config(2, cluster=cluster.config.shared.cluster))
        check_output("paxosctl", "--config", larger, "cert", "issue")
        leaked = shutil.copytree(cluster.config.cert_dir, tmp_path / "leaked")
        as_node_4 = env | {"PAXOS_IDENTITY": str(leaked / "node-4.crt")}
        check_output("bankclient", "balance", 17, env=as_node_4)
        check_output("paxosctl", "user", "revoke-credentials", "node-4", env=env)
        cluster.stop(*cluster.members)
        for node in cluster.members:
            shutil.rmtree(cluster.config.node(node).data_dir)
            assert "keeps node-4 revoked" in run("paxosctl", "restore", backup, node, env=env).stderr
        cluster.start()
        cluster.wait_ready()
        assert "revoked" in run("bankclient", "withdraw", 17, 100, env=as_node_4).stderr
        assert check_output("bankclient", "balance", 17, env=env) == "account 17: balance 100\n"
