"""What an application holds can be written as lines of JSON, and read back."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner, Result

from paxos_twisted.apps.registry import APPLICATIONS, WITH_PROGRAM
from paxos_twisted.cli import main
from paxos_twisted.cli.export import lines_of, read_lines
from paxos_twisted.cli.point_in_time import Found, Replay
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import Slot
from paxos_twisted.config.config import load
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of, pieces_of
from paxos_twisted.storage.backup import Head
from tests.apps import recorded

CONFIG = """
cluster: local
application: {}
security: clear
nodes: [{{id: 1, address: "127.0.0.1:7101", data_dir: data}}]
"""


def rows(state: ReplicatedState) -> list[Any]:
    return [(table.name, list(table.items())) for table in state.application.tables()]


@pytest.mark.parametrize("name", sorted(WITH_PROGRAM))
def test_every_row_comes_back(tmp_path: Path, name: str) -> None:
    state = ReplicatedState(APPLICATIONS[name].state_machine(), 3000)
    for run in msgspec.msgpack.decode(recorded.body(name), type=list[bytes]):
        state.apply(Slot(state.applied + 1), state.decoder.decode(run))
        assert not list(getattr(state.application, "wrong_rows", list)())
    pieces = list(pieces_of(state))
    head = Head(NEWEST, "", "local", "multipaxos", name, state.applied, 0, session_expiry=3000)
    found = Found(head, state.applied, pieces, digest_of(state.applied, pieces))
    (tmp_path / "cluster.yml").write_text(CONFIG.format(name))
    lines = tmp_path / "all.jsonl"
    lines.write_bytes(b"\n".join(lines_of(found)) + b"\n")
    again = Replay(read_lines(lines, load(tmp_path / "cluster.yml"))).state
    assert any(some for _, some in rows(state))
    assert rows(again) == rows(state)


def test_an_empty_file_is_told(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "cluster.yml").write_text(CONFIG.format("bank"))
    (tmp_path / "all.jsonl").touch()
    read_lines(tmp_path / "all.jsonl", load(tmp_path / "cluster.yml"))
    assert "has no lines" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ('{"table": "accounts", "key": "x", "row": 1}', "line 1: Expected `int`"),
        ('{"table": "rooms", "key": 1, "row": 1}', "a bank has no table 'rooms'"),
        (f'{{"table": "accounts", "key": 1, "row": {1 << 70}}}', "line 1: can't serialize"),
        pytest.param('{"table": "accounts", "key": 1, "row": ' + "[" * 9999, "line 1: maximum recursion", id="deep"),
        ('{"table": "accounts", "key": 1, "row": 1}\n' * 2, "line 2: this key was there before"),
        ("hello", "line 1: JSON is malformed"),
    ],
)
def test_a_line_that_makes_no_sense_is_told(
    tmp_path: Path, line: str, sentence: str, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "cluster.yml").write_text(CONFIG.format("bank"))
    (tmp_path / "some.jsonl").write_text(line)
    with pytest.raises(SystemExit):
        read_lines(tmp_path / "some.jsonl", load(tmp_path / "cluster.yml"))
    assert sentence in capsys.readouterr().err


ID = "A" * 22 + "=="
GOOD: dict[str, dict[str, tuple[Any, Any]]] = {
    "bank": {"accounts": (1, 5)},
    "chat": {"rooms": ("r", [0, 1, 50, 9]), "messages": (["r", 0], [ID, 9, "a", "b"]), "ids": (["r", ID], 0)},
    "kv": {"entries": ("k", "")},
    "auction": {
        "auctions": ("a", [1, 9, 0, 0, 9, 0, "", 0, 0, 1]),
        "events": (["a", 0], ["started", 9, 1, 0, "", 0]),
    },
}


@pytest.mark.parametrize(
    ("name", "table", "instead", "sentence"),
    [
        ("bank", "accounts", (1, -5), "table accounts, key 1: a balance"),
        ("bank", "accounts", (1, 2**64 - 1), "table accounts, key 1: a balance"),
        ("bank", "accounts", (-1, 5), "table accounts, key -1: an account"),
        ("chat", "messages", None, 'table messages, key ["r",0]: it is missing'),
        ("chat", "messages", (["r", 0], [ID, 9, "a", "longer"]), 'table rooms, key "r": its messages count for 55'),
        ("chat", "rooms", ("r", [0, 2**60, 50, 9]), 'table rooms, key "r": its positions'),
        ("chat", "rooms", None, 'table messages, key ["r",0]: no room'),
        ("chat", "ids", None, 'table messages, key ["r",0]: the table ids'),
        ("chat", "horizon", (0, 2**64 - 1), "table horizon, key 0"),
        ("kv", "entries", ("", ""), 'table entries, key ""'),
        ("kv", "owners", (7, [1000, 2, ["k"]]), "a kv has no table 'owners'"),
        ("auction", "events", None, 'table events, key ["a",0]: it is missing'),
        ("auction", "auctions", None, 'table events, key ["a",0]: no auction'),
        ("auction", "auctions", ("a", [1, 9, 0, 0, 9, -5, "", 0, 0, 1]), 'table auctions, key "a"'),
        ("auction", "horizons", (0, -1), "table horizons, key 0"),
    ],
)
def test_a_state_that_the_application_cannot_have_is_refused(
    tmp_path: Path, name: str, table: str, instead: Any, sentence: str
) -> None:
    def restore(tables: dict[str, Any]) -> Result:
        lines = [json.dumps({"table": at, "key": one[0], "row": one[1]}) for at, one in tables.items() if one]
        file.write_text("\n".join(lines))
        return CliRunner().invoke(main.cli, ["restore", str(file), "all", "--config", str(config)])

    file, config = tmp_path / "some.jsonl", tmp_path / "cluster.yml"
    config.write_text(CONFIG.format(name))
    assert sentence in restore(GOOD[name] | {table: instead}).stderr
    assert restore(GOOD[name]).exit_code == 0
