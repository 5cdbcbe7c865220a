"""Migration from 0.2.0, whose data directories are unsupported but whose JSON exports can be restored.

The files in `unsupported` were written by 0.2.0 (commit 744a54e9). `0.2.0.tar.xz` has the database of a node that
stopped cleanly, and `0.2.0-killed.tar.xz` has the directory of one that received SIGKILL, without its ballast file.
The exports are the output of `paxosctl export` for backups of running nodes.
"""

import hashlib
import json
import subprocess
import sys
import tarfile
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from paxos_twisted.cli import main
from paxos_twisted.cli.force_new_cluster import read_surviving_state
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted_lab.local.ports import allocate_ports
from tests.golden import HERE

FIXTURES = HERE / "unsupported"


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


@pytest.mark.integration
@pytest.mark.parametrize(("name", "has_wal"), [("0.2.0", False), ("0.2.0-killed", True)])
def test_node_rejects_old_directory_without_modifying_it(tmp_path: Path, name: str, has_wal: bool) -> None:
    with tarfile.open(FIXTURES / f"{name}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    before = hash_files(tmp_path / "data/1")
    assert ("node.db-wal" in before) == has_wal

    node = subprocess.run(
        [Path(sys.executable).with_name("paxosnode"), "--config", write_config(tmp_path, "bank"), "--node-id", "1"],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert hash_files(tmp_path / "data/1") == before
    assert node.returncode == 2
    for text in ("has format 4", "paxosctl backup", "paxosctl export", "paxosctl restore"):
        assert text in node.stderr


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
