"""Damage to the files of real nodes."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.records import PromiseRecord
from paxos_twisted.storage.directory import create
from paxos_twisted_client import connect
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import EXITED, LocalCluster
from tests.cluster_tools import run
from tests.integration import disk_faults
from tests.integration.disk_faults import DATABASE, FRAME_BYTES, LAST_COMMIT, TIMEOUT_S, WAL, read_files
from tests.relaxed_timeouts import RELAXED_CONFIG
from tests.storage.stores import CLUSTER, NODE, make_small_store

pytestmark = pytest.mark.integration

INTACT, DAMAGED, BEHIND = map(NodeId, (1, 2, 3))


@pytest.mark.stage("core")
def test_single_faults_are_recovered_or_detected() -> None:
    """A short run of `make disk-faults`."""
    outcomes = {outcome for _, outcome in disk_faults.main(120, ("multipaxos",))}
    assert outcomes >= {disk_faults.INTACT, disk_faults.REFUSED}


@pytest.mark.parametrize("sector_offset", [488, 496, 504])
def test_known_exceptions_are_exactly_the_faults_that_go_unnoticed(tmp_path: Path, sector_offset: int) -> None:
    """The second-to-last commit frame starts at `sector_offset`. Beyond 488, its header spans two sectors."""
    path = tmp_path / "data"
    create(path, CLUSTER, NODE)
    with closing(make_small_store(path)) as store:
        store.open()
        commits: list[int] = []
        while len(commits) < 3 or commits[-2] % 512 != sector_offset:
            store.write(PromiseRecord(len(commits)))
            commits = disk_faults.list_commit_offsets((path / WAL).read_bytes())
        files = read_files(path)
    del files[LAST_COMMIT]
    image, expected = disk_faults.Image("killed", "multipaxos", NODE, files, {}), disk_faults.read_contents(path, files)
    offsets = [start + field for start in (commits[-2] - FRAME_BYTES, commits[-2]) for field in (4, 15, 16, 23)]
    faults = [disk_faults.Fault(WAL, "bit flip", offset, 0) for offset in [*offsets, commits[-2] - 1]]
    for fault in faults:
        outcome = disk_faults.run_trial(path, image, fault.apply(image), expected, None)
        assert outcome in (disk_faults.REFUSED, disk_faults.LOST)
        assert outcome == disk_faults.REFUSED or fault.is_known_exception(image), fault
        if fault.offset < commits[-2]:
            assert outcome == disk_faults.LOST or not fault.is_known_exception(image), fault


@pytest.mark.parametrize(
    ("engine", "fault"),
    [
        pytest.param("multipaxos", "bit flip", marks=pytest.mark.stage("core")),
        ("multipaxos", "deletion"),
        pytest.param("epaxos", "record", marks=pytest.mark.stage("core")),
        ("primary-backup", "record"),
    ],
)
def test_damaged_node_forms_no_quorum_with_a_node_that_is_behind(tmp_path: Path, engine: str, fault: str) -> None:
    """Only the intact node still has the writes, so the cluster must wait for it. Then follow the node's advice."""
    orders = {f"order/{number}": b"payload-%03d" % number for number in range(40)}
    with LocalCluster.create(tmp_path, engine=engine, application="kv", extra_config=RELAXED_CONFIG) as cluster:

        def read_orders() -> dict[str, bytes]:
            with connect(cluster.config_path, timeout=TIMEOUT_S) as kv:
                return dict(kv.items())

        cluster.start()
        cluster.wait_ready()
        cluster.kill(BEHIND)
        with connect(cluster.config_path, timeout=TIMEOUT_S) as kv:
            for key, value in orders.items():
                kv.put(key, value)
        cluster.kill(INTACT, DAMAGED)
        path = cluster.config.node(DAMAGED).data_dir
        if fault == "deletion":
            (path / WAL).unlink()
        elif fault == "record":
            with closing(sqlite3.connect(path / DATABASE)) as database, database:
                (seq,) = database.execute("SELECT seq FROM log WHERE instr(row, ?)", [b"payload-005"]).fetchone()
                database.execute("UPDATE log SET row = x'00' WHERE seq = ?", [seq])
        else:
            (path / WAL).write_bytes((path / WAL).read_bytes().replace(b"payload-005", b"qayload-005", 1))
        evidence = read_files(path) | {"lock": b""}

        cluster.start(DAMAGED, BEHIND)
        cluster.wait_until(lambda: cluster.state(DAMAGED) == EXITED, TIMEOUT_S, "the damaged node is running")
        assert "start the node with --init" in "".join(cluster.take_failures())
        maintenance.wait_responsive(cluster, BEHIND)
        assert cluster.apis[BEHIND].readiness_error() is not None
        config = f"--config={cluster.config_path}"
        assert "cannot use --init" in run("paxosnode", config, f"--node-id={DAMAGED}", "--init").stderr
        cluster.start(INTACT)
        assert read_orders() == orders
        assert read_files(path) | {"lock": b""} == evidence

        path.rename(tmp_path / "damaged")
        cluster.options[DAMAGED] = ["--init"]
        cluster.start(DAMAGED)
        maintenance.add_members(cluster)
        cluster.wait_ready()
        cluster.kill(INTACT)
        assert read_orders() == orders
