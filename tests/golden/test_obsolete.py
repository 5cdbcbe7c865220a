"""Data directories and archives from before 0.5.0 are refused and left unchanged.

The fixtures are real files in format 7: the data directories of a stopped node and of a killed one, and an archive.
"""

import hashlib
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted.cli import main
from paxos_twisted.storage import dump
from paxos_twisted.storage.directory import read_metadata
from paxos_twisted.storage.errors import StoreMismatchError
from paxos_twisted.storage.verify import open_log
from paxos_twisted_lab.local.ports import allocate_ports
from tests.golden import HERE, extract

FIXTURES = HERE / "obsolete"
BACKUP = "archive/2027-01-03T022820Z.backup"


def write_config(directory: Path, application: str = "bank", engine: str = "multipaxos") -> Path:
    port, http_port = allocate_ports(2)
    path = directory / "cluster.yml"
    path.write_text(
        f"cluster: local\napplication: {application}\nengine: {engine}\nsecurity: plaintext\nnodes:\n"
        f"  - {{id: 1, address: 127.0.0.1:{port}, http: 127.0.0.1:{http_port}, data_dir: data/1}}\n"
    )
    return path


def hash_files(directory: Path) -> dict[str, str]:
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.iterdir()}


def paxosctl(config: Path, *args: object) -> Result:
    return CliRunner().invoke(main.cli, ["--config", str(config), *map(str, args)])


def assert_explains_migration(message: str) -> None:
    assert "has format 7" in message
    assert "`paxosctl guide operations migrate-from-040`" in message


@pytest.fixture(params=["stopped", "killed"])
def old_directory(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[None]:
    """Extract a data directory, and check that the test leaves it unchanged."""
    extract(FIXTURES / f"{request.param}.tar.xz", tmp_path)
    before = hash_files(tmp_path / "data/1")
    assert ("node.db-wal" in before) == (request.param == "killed")
    yield
    assert hash_files(tmp_path / "data/1") == before


@pytest.mark.integration
@pytest.mark.stage("core")
def test_node_rejects_old_directory_without_modifying_it(tmp_path: Path, old_directory: None) -> None:
    node = subprocess.run(
        [Path(sys.executable).with_name("paxosnode"), "--config", write_config(tmp_path), "--node-id", "1"],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert node.returncode == 2
    assert_explains_migration(node.stderr)


@pytest.mark.parametrize("command", [["force-new-cluster", "1", "--yes"], ["restore", str(FIXTURES / BACKUP), "1"]])
def test_paxosctl_rejects_old_directory(tmp_path: Path, old_directory: None, command: list[str]) -> None:
    result = paxosctl(write_config(tmp_path), *command)
    assert result.exit_code != 0
    assert_explains_migration(result.output)


def test_dump_rejects_old_directory(tmp_path: Path, old_directory: None, capsys: pytest.CaptureFixture[str]) -> None:
    assert dump.main([str(tmp_path / "data/1")]) != 0
    assert_explains_migration("".join(capsys.readouterr()))


@pytest.mark.parametrize("open_directory", [open_log, read_metadata])
def test_storage_rejects_old_directory(
    tmp_path: Path, old_directory: None, open_directory: Callable[[Path], object]
) -> None:
    with pytest.raises(StoreMismatchError) as error:
        open_directory(tmp_path / "data/1")
    assert_explains_migration(str(error.value))


@pytest.mark.parametrize(
    "command",
    [
        "restore archive 1",
        "export archive",
        "archive archive --verify",
    ],
)
def test_old_archive_is_rejected(tmp_path: Path, command: str) -> None:
    archive = shutil.copytree(FIXTURES / "archive", tmp_path / "archive")
    action, name, *args = command.split()
    result = paxosctl(write_config(tmp_path), action, tmp_path / name, *args)
    assert result.exit_code != 0
    assert_explains_migration(result.output)
    assert hash_files(archive) == hash_files(FIXTURES / "archive")
    assert not (tmp_path / "data").exists()


def test_base_backup_of_old_archive_is_restored(tmp_path: Path) -> None:
    assert paxosctl(write_config(tmp_path), "restore", FIXTURES / BACKUP, "1").exit_code == 0
