"""The backup role's jobs, run against a real node."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output
from tests.playbooks.backup_files import EARLIER, FUTURE, catalog, run_job, truncate, write_backup

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    with LocalCluster.create(tmp_path_factory.mktemp("cluster") / "local", nodes=1) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster.config_path


@pytest.fixture
def take(config, tmp_path):
    return partial(run_job, "paxos-backup", tmp_path, PAXOS_CONFIG=config)


def list_names(directory):
    return {path.name for path in directory.glob("[!.]*")}


def test_backups_from_a_fast_clock_do_not_displace_the_new_one(take, config, tmp_path):
    check_output("paxosctl", "--config", config, "backup", tmp_path / "2099-01-01T000000Z.backup")
    write_backup(tmp_path / "2099-01-02T000000Z.backup", slot=10**9, incarnation=FUTURE, time_ms=4_070_908_800_000)
    check_output("bankclient", "--config", config, "deposit", 17, 100)
    output = take(1)
    (kept,) = tmp_path.glob("*.backup")
    assert '"key":17' in check_output("paxosctl", "export", kept)
    assert f"deleted {tmp_path}/2099-01-01T000000Z.backup" in output
    assert f"deleted {tmp_path}/2099-01-02T000000Z.backup" in output


def test_only_the_files_of_this_job_are_deleted(take, tmp_path):
    write_backup(tmp_path / "before-upgrade.backup")
    write_backup(tmp_path / "2001-01-01T000000Z.backup", cluster="shop")
    write_backup(tmp_path / "2001-01-02T000000Z.backup.unfinished", cluster="shop")
    write_backup(tmp_path / "2001-01-03T000000Z.node2.backup")
    write_backup(tmp_path / "2001-01-04T000000Z.backup").with_suffix(".log").touch()
    (tmp_path / "2001-01-05T000000Z.backup").write_text("Nothing shows whose this is.")
    (tmp_path / "2001-01-06T000000Z.backup").symlink_to("before-upgrade.backup")
    (tmp_path / "shop.backup.unfinished").touch()
    others = list_names(tmp_path)
    write_backup(tmp_path / "2001-01-07T000000Z.backup")
    (tmp_path / "2001-01-08T000000Z.backup.unfinished").touch()
    assert "2001-01-05T000000Z.backup is not a readable backup" in take(1)
    assert others < list_names(tmp_path)
    assert [name > "2002" for name in list_names(tmp_path) - others] == [True]


def test_damaged_backups_do_not_count_toward_the_retention(take, tmp_path):
    truncate(write_backup(tmp_path / "2001-01-01T000000Z.backup", slot=1))
    good = write_backup(tmp_path / "2001-01-02T000000Z.backup", slot=2)
    damaged = truncate(write_backup(tmp_path / "2001-01-03T000000Z.backup", slot=3))
    assert f"{damaged} is damaged" in take(2)
    assert {name for name in list_names(tmp_path) if name < "2002"} == {good.name, damaged.name}


def test_concurrent_runs_succeed_although_their_names_are_taken(take, tmp_path):
    now = datetime.now(UTC)
    for second in range(30):
        write_backup(tmp_path / f"{now + timedelta(seconds=second):%Y-%m-%dT%H%M%SZ}.backup")
    with ThreadPoolExecutor() as threads:
        list(threads.map(take, [2, 2]))
    assert [catalog.read_backup(path).incarnation > EARLIER for path in tmp_path.glob("*.backup")] == [True, True]


@pytest.mark.parametrize(("count", "code"), [(1, 4), (0, 2)], ids=["no node answers", "nothing is to be kept"])
def test_failed_run_deletes_and_publishes_nothing(config, tmp_path, count, code):
    shutil.copy(config, tmp_path / "cluster.yml")  # It has no certificates here.
    for day in 1, 2:
        write_backup(tmp_path / f"2001-01-0{day}T000000Z.backup")
    before = list_names(tmp_path)
    run_job("paxos-backup", tmp_path, count, code=code, PAXOS_CONFIG=tmp_path / "cluster.yml", METRICS_DIR=tmp_path)
    assert list_names(tmp_path) == before


def test_next_run_is_published(take, tmp_path):
    started = time.time()
    take(1, METRICS_DIR=tmp_path, BACKUP_SCHEDULE="@hourly")
    metrics = {
        name: int(value) for name, value in map(str.split, (tmp_path / "paxos_backup.prom").read_text().splitlines())
    }
    assert int(started) <= metrics["paxos_backup_timestamp_seconds"] <= time.time()
    assert started < metrics["paxos_backup_due_timestamp_seconds"] <= time.time() + 3600
    assert metrics["paxos_backup_interval_seconds"] == 3600


def test_newest_intact_backup_is_restored_and_a_newer_damaged_one_fails_the_test(take, config, tmp_path):
    write_backup(tmp_path / "2099-01-01T000000Z.backup", slot=10**9, incarnation=FUTURE)
    take(2)
    good = min(tmp_path.glob("*.backup"))
    check_output("bankclient", "--config", config, "deposit", 18, 1)
    damaged = tmp_path / "2001-01-01T000000Z.backup"
    check_output("paxosctl", "--config", config, "backup", damaged)
    truncate(damaged)
    output = run_job("paxos-backup-verify", tmp_path, code=1, PAXOS_CONFIG=config, METRICS_DIR=tmp_path)
    assert f"{good} was restored: the second cluster has the same state" in output
    assert f"{damaged} is newer, but damaged" in output
    assert "--init" not in output
    assert not list(tmp_path.glob("*.prom"))
