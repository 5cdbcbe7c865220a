"""Everything that a release has stored opens whole: data directories, backups, archives and exports.

The expected contents are those that the release itself reported. See `released_data.py`. The tests also record this
version once, which keeps the recorder working between releases.
"""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest
from click.testing import CliRunner

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli import main
from paxos_twisted.cli.force_new_cluster import read_surviving_state
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.config import load
from paxos_twisted.statemachine import rules
from paxos_twisted.statemachine.applications.fingerprint import is_custom
from paxos_twisted.storage.member_cache import INITIAL_MEMBERS_FILE
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.golden import extract
from tests.golden.released import OLDEST_VERSION, RELEASES, write_data
from tests.golden.released_data import (
    CUSTOM_DIRECTORY,
    RECORDINGS,
    Expected,
    Tables,
    Workload,
    load_tables,
    read_tables,
)
from tests.releases import Release

FILES = {f"{path.parts[-3]}/{path.name.partition('.')[0]}": path for path in sorted(RELEASES.glob("*/data/*.tar.xz"))}

WITH_FIXED_ADDRESSES = [name for name in FILES if name.endswith("upgraded")]
"""A reconfiguration has stored the addresses in these directories. Their ports may be another program's by now."""

ACCESS_TABLES = "users", "tokens"

FORMAT_9_RULES = [flag for flag, is_set in rules.STRICT_RULES._asdict().items() if is_set]

pytestmark = pytest.mark.stage("checks")


def omit(tables: Tables, *names: str) -> Tables:
    return {name: rows for name, rows in tables.items() if name not in names}


class RecordedCluster:
    """The extracted files of a recording, moved to free ports."""

    def __init__(self, file: Path, directory: Path, *, installs_version_2: bool = False) -> None:
        extract(file, directory)
        self.directory = directory
        self.expected = msgspec.json.decode((directory / "expected.json").read_bytes(), type=Expected)
        path = directory / "cluster.yml"
        text = re.sub(r"\w+_rules\w*\.py", lambda file: f"{CUSTOM_DIRECTORY}/{file[0]}", path.read_text())
        if installs_version_2:
            text = text.replace("all_rules.py", "all_rules_v2.py")
        address = re.compile(r"127\.0\.0\.1:\d+")
        ports = iter(allocate_ports(len(address.findall(text))))
        path.write_text(address.sub(lambda _: f"127.0.0.1:{next(ports)}", text))
        for cache in directory.glob(f"data/*/{INITIAL_MEMBERS_FILE}"):
            cache.unlink()  # It has the recorded ports.
        self.config = load(path)

    def paxosctl(self, *args: object) -> str:
        result = CliRunner().invoke(main.cli, ["--config", str(self.config.path), *map(str, args)])
        assert result.exit_code == 0, result.output
        return result.stdout

    def read_directory(self, node: int) -> Tables:
        """Replay a data directory. This also compares the commands' effects with the release's checksums."""
        surviving = read_surviving_state(self.config, NodeId(node), self.directory / f"data/{node}")
        assert (surviving.findings, surviving.unusable_commands) == ([], 0)
        state = surviving.state
        # This version must describe the application as the release did, or a mixed cluster could not reconfigure.
        if (recorded := surviving.metadata.application_version) is not None:
            assert state.installed_versions.add_schema(recorded, state.application.format) == recorded
        return read_tables(state)

    def restore(self, name: str, *options: object) -> Tables:
        shutil.rmtree(self.directory / "data")
        self.paxosctl("restore", self.directory / name, "all", "--exact", *options)
        return self.read_directory(1)

    def check_directories(self) -> None:
        for node in self.config.members:
            assert self.read_directory(node) == self.expected.final


@pytest.fixture(autouse=True)
def _unregister_applications() -> Iterator[None]:
    """Let each test load another version of the custom application."""
    with patch.dict(APPLICATIONS):
        yield


@pytest.fixture(params=FILES)
def recorded(request: pytest.FixtureRequest, tmp_path: Path) -> RecordedCluster:
    return RecordedCluster(FILES[request.param], tmp_path)


def test_every_release_is_recorded_with_every_application() -> None:
    releases = [path.parent.name for path in RELEASES.glob("*/multipaxos.tar.xz")]
    names = [name.partition("/")[2] for name in FILES if name.startswith(OLDEST_VERSION)]
    assert names
    assert {f"{release}/{name}" for release in releases for name in names} <= set(FILES)
    built_in = {name for name, app in APPLICATIONS.items() if not is_custom(type(app.state_machine()))}
    assert built_in <= {recording.application for recording in RECORDINGS.values()}


def test_data_directories_open_whole(recorded: RecordedCluster) -> None:
    assert {"sessions", "paxos.idempotency_keys", "owners", "settings", *ACCESS_TABLES} < set(recorded.expected.final)
    recorded.check_directories()


def test_backup_restores_whole(recorded: RecordedCluster) -> None:
    recorded.paxosctl("backup", "--verify", recorded.directory / "final.backup")
    assert recorded.restore("final.backup") == recorded.expected.final


def test_archive_restores_whole_and_to_an_earlier_slot(recorded: RecordedCluster) -> None:
    expected = recorded.expected
    recorded.paxosctl("archive", "--verify", recorded.directory / "archive")
    assert recorded.restore("archive") == expected.final
    # A restore also applies the revocations that follow its target.
    halfway = recorded.restore("archive", "--until", expected.halfway_slot)
    assert omit(halfway, *ACCESS_TABLES) == omit(expected.halfway, *ACCESS_TABLES)


def test_export_imports_whole(recorded: RecordedCluster) -> None:
    assert recorded.restore("final.jsonl") == recorded.expected.imported


def test_backup_exports_whole(recorded: RecordedCluster) -> None:
    (recorded.directory / "new.jsonl").write_text(recorded.paxosctl("export", recorded.directory / "final.backup"))
    # Only newer exports have revocations, and format 8 does not replicate the custom application's rates.
    ignored = "users", "rates"
    assert omit(recorded.restore("new.jsonl"), *ignored) == omit(recorded.expected.imported, *ignored)


@pytest.mark.parametrize("name", [name for name in FILES if name not in WITH_FIXED_ADDRESSES])
def test_forced_recovery_keeps_everything(name: str, tmp_path: Path) -> None:
    recorded = RecordedCluster(FILES[name], tmp_path)
    ensure_certificates(recorded.config)
    recorded.paxosctl("force-new-cluster", 1, "--yes")
    # A recovery resets the agreed time, advances etcd's revision and renews its leases.
    adjusted = "paxos.clock", "counters", "renewals"
    assert omit(recorded.read_directory(1), *adjusted) == omit(recorded.expected.final, *adjusted)


@pytest.mark.parametrize("flag", FORMAT_9_RULES)
def test_recordings_need_each_old_rule(flag: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    recorded = RecordedCluster(FILES["0.5.0/custom-multipaxos"], tmp_path)
    recorded.check_directories()
    monkeypatch.setattr(rules, "LENIENT_RULES", rules.LENIENT_RULES._replace(**{flag: True}))
    with pytest.raises(AssertionError):
        recorded.check_directories()


@pytest.mark.parametrize("flag", FORMAT_9_RULES)
def test_recordings_need_each_new_rule(flag: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    recorded = RecordedCluster(FILES["0.6.0/custom-multipaxos"], tmp_path)
    recorded.check_directories()
    monkeypatch.setattr(rules, "STRICT_RULES", rules.STRICT_RULES._replace(**{flag: False}))
    with pytest.raises(AssertionError):
        recorded.check_directories()


@pytest.mark.parametrize("flag", [flag for flag in rules.Rules._fields if flag not in FORMAT_9_RULES])
def test_recordings_need_each_rule_that_format_9_lacks(
    flag: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A flag that is added later fails here, until a recording has a command that depends on it."""
    recorded = RecordedCluster(FILES["0.6.0/custom-format-9"], tmp_path)
    recorded.check_directories()
    monkeypatch.setattr(rules, "STRICT_RULES", rules.STRICT_RULES._replace(**{flag: True}))
    with pytest.raises((AssertionError, ImportError)):
        recorded.check_directories()


@pytest.mark.integration
@pytest.mark.stage("core")
@pytest.mark.parametrize("name", [name for name in FILES if not name.endswith("auction")])  # Auctions end in time.
def test_nodes_serve_and_finalize_the_data(name: str, tmp_path: Path, new_release: Release) -> None:
    # The custom application's indirect table requires a new version before format 8 can be left.
    recorded = RecordedCluster(FILES[name], tmp_path, installs_version_2=True)
    expected = recorded.expected.final
    if name in WITH_FIXED_ADDRESSES:
        recorded.restore("archive")
    ensure_certificates(recorded.config)
    with LocalCluster(tmp_path) as cluster:
        cluster.options = {node: ["--unsafe-trust-copy"] for node in cluster.members}
        cluster.start()
        cluster.wait_ready()
        workload = Workload(cluster)
        assert load_tables(workload.back_up("served.backup")) == expected
        workload.paxosctl("upgrade", "finalize")
        backup = workload.back_up("finalized.backup")
        assert backup.header.format == new_release.format
        finalized = load_tables(backup)
        upgraded = "rates", "totals"  # Version 2 adds one table, and its hook adds a row to the other.
        assert omit(finalized, *upgraded) == omit(expected, *upgraded)
        assert all(row in finalized[table] for table in upgraded for row in expected.get(table, ()))
        assert cluster.take_failures() == []


@pytest.mark.integration
@pytest.mark.stage("core")
def test_this_version_can_be_recorded(new_release: Release, tmp_path: Path) -> None:
    recorded = RecordedCluster(write_data(new_release, "custom-upgraded", tmp_path / "tar.xz"), tmp_path)
    assert recorded.expected.format == new_release.format
    recorded.check_directories()
    assert recorded.restore("archive") == recorded.expected.final
