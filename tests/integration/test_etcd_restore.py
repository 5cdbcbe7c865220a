"""Tests of etcd revisions across restores and forced recovery, with real nodes."""

import shutil
from pathlib import Path

import pytest

from paxos_twisted.apps.etcd.operations import Put, Range
from paxos_twisted_client import CompactedError, connect
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.maintenance import back_up, paxosctl

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]


def test_revisions_never_repeat_unless_the_restore_is_exact(tmp_path: Path) -> None:
    backup = tmp_path / "state.backup"
    with LocalCluster.create(tmp_path / "cluster", application="etcd") as cluster:

        def recover(*args: str | Path) -> None:
            cluster.kill_all()
            if args[0] == "restore":
                shutil.rmtree(tmp_path / "cluster/data")
            paxosctl(cluster.config_path, *args)
            nodes = cluster.members if args[0] == "restore" else cluster.members[:1]
            cluster.start(*nodes)
            cluster.wait_ready(*nodes)

        cluster.start()
        cluster.wait_ready()
        with connect(cluster.config_path, "etcd", timeout=60) as client:
            revision = client.execute(Put(b"a", b"saved")).revision
        digest = back_up(cluster.config_path, backup)

        recover("restore", "--exact", backup, "all")
        assert back_up(cluster.config_path, tmp_path / "second.backup") == digest
        for args in ("restore", backup, "all"), ("restore", backup, "all"), ("force-new-cluster", "1", "--yes"):
            recover(*args)
            with connect(cluster.config_path, "etcd", timeout=60) as client:
                with pytest.raises(CompactedError):
                    client.execute(Range(b"a", revision=revision + 1))
                assert client.execute(Range(b"a")).kvs[0].value == b"saved"
                previous, revision = revision, client.execute(Put(b"b")).revision
            assert previous < revision < 10**14
