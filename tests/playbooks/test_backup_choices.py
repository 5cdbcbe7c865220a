"""Which backup is the newest, when the next one is due, and which hosts and settings the backup role chooses."""

import gzip
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from paxos_twisted.common.format_version import CONVERTIBLE_FORMATS
from paxos_twisted.storage.backup import BackupReader
from tests.playbooks.backup_files import EARLIER, FUTURE, LATER, catalog, schedule, truncate, write_backup
from tests.playbooks.test_inventory_checks import ANSIBLE, load_module

backups = load_module(ANSIBLE / "plugins/filter/backups.py")

GOLDEN = Path(__file__).parents[1] / "golden"


@pytest.fixture(scope="module")
def module():
    """The paxos_backups module, without Ansible, and with the catalog that the tests write backups with."""
    bundled = {
        "ansible.module_utils.basic": SimpleNamespace(AnsibleModule=None),
        "ansible_collections.paxos.twisted.plugins.module_utils": SimpleNamespace(backup_catalog=catalog),
    }
    with mock.patch.dict(sys.modules, bundled):
        return load_module(ANSIBLE / "plugins/modules/paxos_backups.py")


@pytest.fixture
def layout(tmp_path):
    return {
        "manager": "system",
        "unit_dir": str(tmp_path),
        "client_dir": "/client",
        "backup_dir": str(tmp_path / "default"),
        "units": {job: f"{job}@local.service" for job in ("paxos-backup", "paxos-backup-verify")},
    }


def test_catalog_reads_what_the_product_reads(tmp_path):
    new = [write_backup(tmp_path / f"{slot}.backup", slot, cluster="c" * 63) for slot in (-1, 0, 200, 70_000, 2**40)]
    for path in *GOLDEN.rglob("*.backup"), *new:
        with gzip.open(path) as file:
            header = BackupReader(file, CONVERTIBLE_FORMATS).header
        backup = catalog.read_backup(path)
        assert backup.cluster == header.cluster
        assert backup.position == (header.incarnation, header.epoch, header.slot, header.wall_time_ms)
        assert catalog.is_intact(backup)


def test_no_damaged_file_is_intact(tmp_path):
    path = write_backup(tmp_path / "a.backup")
    packed = path.read_bytes()
    stream = gzip.decompress(packed)
    damaged = [packed[:size] for size in range(len(packed))] + [packed + b"more"]
    # An interrupted pipe leaves a valid gzip file.
    damaged += [gzip.compress(stream[:size]) for size in range(len(stream))]
    damaged.append(gzip.compress(stream.replace(b"bank", b"bonk")))
    for data in damaged:
        path.write_bytes(data)
        backup = catalog.read_backup(path)
        assert backup is None or not catalog.is_intact(backup), data


@pytest.mark.parametrize(
    ("older", "newer"),
    [
        pytest.param({"slot": 1, "time_ms": 9000}, {"slot": 2, "time_ms": 1000}, id="clock stepped back"),
        pytest.param({"slot": 900}, {"slot": 2, "incarnation": LATER}, id="restored"),
        pytest.param({"time_ms": 4_070_908_800_000}, {}, id="idle, with a clock that was ahead"),
        pytest.param({"time_ms": 1000}, {"time_ms": 1001}, id="idle"),
        pytest.param({"slot": 900, "cluster": "shop"}, {}, id="another cluster"),
    ],
)
def test_newest_backup_is_found_on_one_host_and_among_hosts(module, layout, tmp_path, older, newer):
    def find(directory):
        return {"host": directory.name, **module.inspect("local", layout, str(directory), "", True, "")}

    for name in "both", "a", "b":
        (tmp_path / name).mkdir()
    for name in "both", "a":
        write_backup(tmp_path / name / "2099-01-01T000000Z.backup", **older)
    for name in "both", "b":
        write_backup(tmp_path / name / "2001-01-01T000000Z.backup", **newer)
    assert find(tmp_path / "both")["newest"]["path"] == f"{tmp_path}/both/2001-01-01T000000Z.backup"
    assert backups.newest_backup([find(tmp_path / name) for name in ("a", "missing", "b")])["host"] == "b"


def test_host_that_missed_a_restore_does_not_have_the_newest_backup(module, tmp_path):
    found = []
    for host, incarnation in ("was-down", FUTURE), ("was-up", LATER):
        (directory := tmp_path / host).mkdir()
        write_backup(directory / "a.backup", incarnation=incarnation)
        if host == "was-up":
            catalog.superseded_file(directory, "local").write_text(f"{EARLIER}\n{FUTURE}\n")
        found.append({"host": host, "newest": module.find_candidate({directory}, "local")[0]})
    assert backups.newest_backup(found)["host"] == "was-up"
    assert backups.newest_backup([{"host": "empty", "newest": None}]) == {}


def test_damaged_backup_is_passed_over_and_named(module, tmp_path):
    good = write_backup(tmp_path / "good.backup", slot=1)
    damaged = truncate(write_backup(tmp_path / "damaged.backup", slot=2))
    newest, passed_over = module.find_candidate({tmp_path}, "local")
    assert (newest["path"], newest["time"], passed_over) == (str(good), "2020-09-13T12:26:40+00:00", [str(damaged)])


@pytest.mark.parametrize(
    ("manager", "entry", "expected"),
    [
        ("system", "", {"schedule": "Mon *-*-* 03:30"}),
        ("daemon", "@hourly cd /x", {"schedule": "hourly"}),
        ("daemon", "30 3 * * * cd /x", {"schedule": "30 3 * * *"}),
        ("daemon", "#@hourly cd /x", {}),
    ],
)
def test_settings_are_read_from_the_units_of_0_6_0(module, layout, tmp_path, manager, entry, expected):
    unit = '[Service]\nExecStartPre=+/bin/check /a\nExecStart=/client/paxos-backup "/mnt/100%% mine" 48\n'
    (tmp_path / "paxos-backup@local.service").write_text(unit + "Environment=METRICS_DIR=\n")
    (tmp_path / "paxos-backup@local.timer").write_text("[Timer]\nOnCalendar=Mon *-*-* 03:30\n")
    crontab = f"#Ansible: /client/paxos-backup-verify\n@weekly cd /x\n#Ansible: /client/paxos-backup\n{entry}\n"
    installed = module.read_installed(layout | {"manager": manager}, "paxos-backup", crontab)
    assert installed == {"dir": "/mnt/100% mine", "retention_count": 48, "tag": "", **expected}


@pytest.mark.parametrize(
    ("clients", "with_job", "expected"),
    [
        (["monitor", "n1", "n2"], [], ["monitor", "n1"]),
        (["monitor", "n1", "laptop"], [], ["monitor", "laptop"]),
        (["n1"], [], ["n1", "n2"]),
        (["monitor"], ["monitor"], ["monitor", "n1"]),
        (["monitor", "n1", "n2"], ["n2"], ["n2", "monitor"]),
        (["monitor", "n1", "n2"], ["n1", "n2"], ["n1", "n2"]),
    ],
)
def test_two_hosts_take_backups(clients, with_job, expected):
    assert backups.choose_backup_hosts({"clients": clients, "paxosnodes": ["n1", "n2"]}, with_job) == expected


def test_host_that_is_down_is_not_replaced_by_a_third():
    groups = {"clients": ["monitor"], "paxosnodes": ["n1", "n2", "n3"]}
    assert backups.choose_backup_hosts(groups, ["n2"], ["n3"]) == ["n2", "n3"]
    assert backups.choose_backup_hosts(groups, ["n1", "n2"], ["n3"]) == ["n1", "n2"]


def make_host(count=0, named=None, **installed):
    return {"backup_state": {"installed": installed, "directory": installed.get("dir", ""), "count": count}} | (
        named or {}
    )


HOURLY = {"schedule": "hourly", "retention_count": 48}


@pytest.mark.parametrize(
    ("other", "host", "expected"),
    [
        pytest.param(make_host(**HOURLY), make_host(retention_count=3), {"retention_count": 3}, id="installed"),
        pytest.param(make_host(dir="/mnt", **HOURLY), make_host(), HOURLY, id="second host"),
        pytest.param(make_host(named={"backup_retention_count": 5}), make_host(), {"retention_count": 5}, id="named"),
        pytest.param(make_host(), make_host(count=30), {"retention_count": 30}, id="after destroy.yml"),
    ],
)
def test_settings_that_are_not_named(other, host, expected):
    assert backups.unnamed_backup_settings({"other": other, "host": host}, "host", ["other", "host"]) == expected


@pytest.fixture
def india(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "IST-5:30")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("india")
@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("@hourly", ["01-06T12:30", "01-06T13:30"]),
        ("@daily", ["01-06T18:30", "01-07T18:30"]),
        ("@weekly", ["01-09T18:30", "01-16T18:30"]),
        ("@monthly", ["01-31T18:30", "02-28T18:30"]),
        ("", []),
    ],
)
def test_runs_of_cron_are_predicted_in_local_time(name, expected):
    runs = schedule.predict_runs(name, datetime(2027, 1, 6, 12, tzinfo=UTC).timestamp())
    assert [f"{datetime.fromtimestamp(run, UTC):%m-%dT%H:%M}" for run in runs] == expected


@pytest.mark.requires("systemd-analyze")
@pytest.mark.parametrize(("zone", "offset_s"), [("UTC", 0), ("IST-5:30", 1800)])
def test_runs_of_systemd_are_predicted(monkeypatch, zone, offset_s):
    monkeypatch.setenv("TZ", zone)
    now = time.time()
    first, second = schedule.predict_runs("hourly", now)
    assert now < first <= time.time() + 3600
    assert (first % 3600, second - first) == (offset_s, 3600)
