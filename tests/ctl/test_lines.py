"""What an application holds can be written as lines of JSON, and read back."""

import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.config.config import load
from paxos_twisted.core.replicated import ReplicatedState, digest_of, pieces_of
from paxos_twisted.ctl.lines import lines_of, read_lines
from paxos_twisted.ctl.replay import Found, Replay
from paxos_twisted.formats import NEWEST
from paxos_twisted.storage.backup import Head
from paxos_twisted.types import Slot

sys.path.insert(0, str(Path(__file__).parents[1] / "apps"))
import recorded

CONFIG = """
cluster: local
application: {}
security: clear
nodes: [{{id: 1, address: "127.0.0.1:7101", data_dir: data}}]
"""


def rows(state: ReplicatedState) -> list[Any]:
    return [(table.name, list(table.items())) for table in state.application.tables()]


@pytest.mark.parametrize("name", sorted(APPLICATIONS))
def test_every_row_comes_back(tmp_path: Path, name: str) -> None:
    state = ReplicatedState(APPLICATIONS[name].state_machine(), 3000)
    for run in msgspec.msgpack.decode(recorded.body(name), type=list[bytes]):
        state.apply(Slot(state.applied + 1), state.decoder.decode(run))
    pieces = list(pieces_of(state))
    head = Head(NEWEST, "", "local", "multipaxos", name, state.applied, 0, session_expiry=3000)
    found = Found(head, state.applied, pieces, digest_of(state.applied, pieces))
    (tmp_path / "cluster.yml").write_text(CONFIG.format(name))
    lines = tmp_path / "all.jsonl"
    lines.write_bytes(b"\n".join(lines_of(found)) + b"\n")
    again = Replay(read_lines(lines, load(tmp_path / "cluster.yml"))).state
    assert any(some for _, some in rows(state))
    assert rows(again) == rows(state)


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
