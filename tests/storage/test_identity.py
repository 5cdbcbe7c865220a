"""The reader of a data directory's owner, which the playbooks run on the hosts."""

from pathlib import Path

import pytest

from paxos_twisted.storage.database import read_checkpointed_header
from paxos_twisted.storage.directory import create
from paxos_twisted.storage.identity import read_data_identity
from tests.golden import extract

RECORDED = sorted((Path(__file__).parents[1] / "golden/released").glob("*/data/bank.tar.xz"))


@pytest.mark.parametrize(("cluster", "node"), [("a", 1), ("x" * 31, 127), ("x" * 32, 128), ("x" * 63, 999)])
def test_owner_is_read_without_changing_the_directory(tmp_path, cluster, node):
    directory = tmp_path / "a ?b#c%20"
    create(directory, cluster, node)
    before = {path: path.read_bytes() for path in directory.iterdir()}
    assert read_data_identity(str(directory)) == {"cluster": cluster, "node": node}
    assert {path: path.read_bytes() for path in directory.iterdir()} == before


@pytest.mark.parametrize("recording", RECORDED, ids=lambda path: path.parts[-3])
def test_owner_of_released_data_is_read(tmp_path, recording):
    extract(recording, tmp_path)
    cluster = read_checkpointed_header(tmp_path / "data/2/node.db").cluster
    assert read_data_identity(str(tmp_path / "data/2")) == {"cluster": cluster, "node": 2}


@pytest.mark.parametrize("damage", ["missing", "empty", "text", "renamed"])
def test_damaged_directory_has_no_owner(tmp_path, damage):
    create(tmp_path, "shop", 1)
    file = tmp_path / "node.db"
    contents = {"empty": b"", "text": b"text" * 2000, "renamed": file.read_bytes().replace(b"shop", b"ship")}
    file.unlink()
    if damage in contents:
        file.write_bytes(contents[damage])
    assert read_data_identity(str(tmp_path)) is None
