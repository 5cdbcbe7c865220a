"""Migration from 0.2.0, whose data directories are unsupported but whose JSON exports can be restored.

The 0.2.0 files in `unsupported` were written by commit 744a54e9. `0.2.0.tar.xz` has the database of a node that
stopped cleanly, and `0.2.0-killed.tar.xz` has the directory of one that received SIGKILL, without its ballast file.
The exports are the output of `paxosctl export` for backups of running nodes.

The exception is `0.2.0-format5.tar.xz`, from a later build that also reported version 0.2.0. Its database and backup
have SHA-256 state digests, which must not be mistaken for corruption.
"""

import hashlib
import json
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from paxos_twisted.cli import main
from paxos_twisted.cli.force_new_cluster import read_surviving_state
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted.storage import dump
from paxos_twisted.storage.directory import read_metadata
from paxos_twisted.storage.errors import StoreMismatchError
from paxos_twisted.storage.verify import open_log
from paxos_twisted_lab.local.ports import allocate_ports
from tests.golden import HERE

FIXTURES = HERE / "unsupported"

FORMATS = {"0.2.0": 4, "0.2.0-killed": 4, "0.2.0-format5": 5}


def write_config(directory: Path, application: str) -> Path:
    port, http_port = allocate_ports(2)
    path = directory / "cluster.yml"
    path.write_text(
        f"cluster: local\napplication: {application}\nsecurity: plaintext\nnodes:\n"
        f"  - {{id: 1, address: 127.0.0.1:{port}, http: 127.0.0.1:{http_port}, data_dir: data/1}}\n"
    )
    return path


def hash_files(directory: Path) -> dict[str, str]:
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.iterdir()}


def restore(config: Path, export: Path) -> Result:
    return CliRunner().invoke(main.cli, ["--config", str(config), "restore", str(export), "all"])


def assert_restores(config: Path, export: Path) -> None:
    """Restore `export`, and check that the new data directory holds exactly its rows."""
    result = restore(config, export)
    assert result.exit_code == 0, result.output
    application = read_surviving_state(load(config), NodeId(1), config.parent / "data/1").state.application
    rows = [
        {"table": table.name, "key": key, "row": row} for table in application.tables() for key, row in table.items()
    ]
    assert rows
    assert json.loads(msgspec.json.encode(rows)) == [json.loads(line) for line in export.read_bytes().splitlines()]


def extract(name: str, directory: Path) -> None:
    with tarfile.open(FIXTURES / f"{name}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(directory)


def assert_explains_migration(message: str, name: str) -> None:
    for text in (f"has format {FORMATS[name]}", "paxosctl backup", "paxosctl export", "paxosctl restore"):
        assert text in message


@pytest.fixture(params=FORMATS)
def old_release(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Extract an archive, yield its name and check that the test leaves the data directory unchanged."""
    extract(request.param, tmp_path)
    before = hash_files(tmp_path / "data/1")
    assert ("node.db-wal" in before) == (request.param == "0.2.0-killed")
    yield request.param
    assert hash_files(tmp_path / "data/1") == before


@pytest.mark.integration
@pytest.mark.stage("core")
def test_node_rejects_old_directory_without_modifying_it(tmp_path: Path, old_release: str) -> None:
    node = subprocess.run(
        [Path(sys.executable).with_name("paxosnode"), "--config", write_config(tmp_path, "bank"), "--node-id", "1"],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert node.returncode == 2
    assert_explains_migration(node.stderr, old_release)


@pytest.mark.parametrize(
    "command", [["force-new-cluster", "1", "--yes"], ["restore", str(FIXTURES / "0.2.0-bank.jsonl"), "1"]]
)
def test_paxosctl_rejects_old_directory(tmp_path: Path, old_release: str, command: list[str]) -> None:
    result = CliRunner().invoke(main.cli, ["--config", str(write_config(tmp_path, "bank")), *command])
    assert result.exit_code != 0
    assert_explains_migration(result.output, old_release)


def test_dump_rejects_old_directory(tmp_path: Path, old_release: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert dump.main([str(tmp_path / "data/1")]) != 0
    assert_explains_migration("".join(capsys.readouterr()), old_release)


@pytest.mark.parametrize("open_directory", [open_log, read_metadata])
def test_storage_rejects_old_directory(
    tmp_path: Path, old_release: str, open_directory: Callable[[Path], object]
) -> None:
    with pytest.raises(StoreMismatchError) as error:
        open_directory(tmp_path / "data/1")
    assert_explains_migration(str(error.value), old_release)


@pytest.mark.parametrize("name", ["0.2.0", "0.2.0-format5"])
def test_old_backup_is_rejected(tmp_path: Path, name: str) -> None:
    extract(name, tmp_path / "old")
    result = restore(write_config(tmp_path, "bank"), tmp_path / "old/bank.backup")
    assert result.exit_code != 0
    assert_explains_migration(result.output, name)


@pytest.mark.parametrize("application", ["bank", "kv", "chat", "auction"])
def test_old_export_is_restored(tmp_path: Path, application: str) -> None:
    assert_restores(write_config(tmp_path, application), FIXTURES / f"0.2.0-{application}.jsonl")


def test_old_export_with_leases_is_restored_only_after_filtering(tmp_path: Path) -> None:
    config, export = write_config(tmp_path, "kv"), FIXTURES / "0.2.0-kv-leases.jsonl"
    result = restore(config, export)
    assert result.exit_code != 0
    assert "application kv has no table 'held'" in result.output

    filtered = tmp_path / "entries.jsonl"
    rows = [json.loads(line) for line in export.read_bytes().splitlines()]
    held_keys = {row["key"] for row in rows if row["table"] == "held"}
    entries = [row for row in rows if row["table"] == "entries" and row["key"] not in held_keys]
    filtered.write_bytes(msgspec.json.Encoder().encode_lines(entries))
    assert_restores(config, filtered)
