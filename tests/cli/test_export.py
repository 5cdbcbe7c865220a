"""Tests for JSON Lines export and import."""

import codecs
import gzip
import json
import os
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner, Result

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.apps.registry import APPLICATIONS, BUILTIN_APPS, load_class
from paxos_twisted.cli import main
from paxos_twisted.cli.export import export_rows, import_rows
from paxos_twisted.cli.point_in_time import ArchiveReplayer, RestoredState
from paxos_twisted.common.format_version import LATEST_FORMAT, OLDEST_FORMAT
from paxos_twisted.common.types import Slot
from paxos_twisted.config.config import load
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.storage.backup import BackupHeader, stream_backup
from tests.apps import recorded
from tests.indirect_table_application import Rates

CONFIG = """
cluster: local
application: {}
security: plaintext
nodes: [{{id: 1, address: "127.0.0.1:7101", data_dir: data}}]
"""


def rows(state: ReplicatedState) -> list[Any]:
    return [(table.name, list(table.items())) for table in state.application.tables()]


@pytest.mark.parametrize("name", sorted(BUILTIN_APPS))
def test_export_round_trips(tmp_path: Path, name: str) -> None:
    state = ReplicatedState(APPLICATIONS[name].state_machine(), 3000)
    for run in msgspec.msgpack.decode(recorded.read_log(name), type=list[bytes]):
        state.apply(Slot(state.applied + 1), state.decoder.decode(run))
        assert not list(getattr(state.application, "find_invalid_rows", list)())
    chunks = list(iter_snapshot_chunks(state))
    header = BackupHeader(LATEST_FORMAT, "", "local", "multipaxos", name, state.applied, 0, session_ttl_slots=3000)
    restored = RestoredState(header, state.applied, chunks, compute_snapshot_digest(state.applied, chunks))
    (tmp_path / "cluster.yml").write_text(CONFIG.format(name))
    lines = tmp_path / "all.jsonl"
    lines.write_bytes(b"\n".join(export_rows(restored)) + b"\n")
    imported = ArchiveReplayer(import_rows(lines, load(tmp_path / "cluster.yml"))).state
    assert any(table_rows for _, table_rows in rows(state))
    assert rows(imported) == rows(state)


def test_export_of_the_old_format_has_the_tables_that_an_import_empties(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(APPLICATIONS, "rates", load_class(Rates))
    state = ReplicatedState(APPLICATIONS["rates"].state_machine(), 3000)
    state.application.format = OLDEST_FORMAT
    chunks = list(iter_snapshot_chunks(state))
    header = BackupHeader(OLDEST_FORMAT, "", "local", "multipaxos", "rates", state.applied, 0)
    restored = RestoredState(header, state.applied, chunks, compute_snapshot_digest(state.applied, chunks))
    assert list(export_rows(restored))[1:-1] == [b'{"table":"rates","key":"eur","row":2}']


def test_infinity_is_not_exported_as_null(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(Bank, "__init__", lambda self: setattr(self, "accounts", Table("accounts", int, float | None)))
    state = ReplicatedState(Bank(), 3000)
    state.application.accounts.update({1: None, 2: float("inf")})
    chunks = list(iter_snapshot_chunks(state))
    header = BackupHeader(LATEST_FORMAT, "", "local", "multipaxos", "bank", Slot(0), 0)
    with pytest.raises(SystemExit):
        list(export_rows(RestoredState(header, Slot(0), chunks, compute_snapshot_digest(Slot(0), chunks))))
    assert "table accounts, key 2:" in capsys.readouterr().err


def test_empty_file_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "cluster.yml").write_text(CONFIG.format("bank"))
    (tmp_path / "all.jsonl").touch()
    with pytest.raises(SystemExit):
        import_rows(tmp_path / "all.jsonl", load(tmp_path / "cluster.yml"))
    assert "has no rows" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('{"table": "accounts", "key": "x", "row": 1}', "some.jsonl:1: Expected `int`"),
        ('{"table": "rooms", "key": 1, "row": 1}', "application bank has no table 'rooms'"),
        (f'{{"table": "accounts", "key": 1, "row": {1 << 70}}}', "some.jsonl:1: can't serialize"),
        pytest.param('{"table": "accounts", "key": 1, "row": ' + "[" * 10**6, "some.jsonl:1: ", id="deep"),
        ('{"table": "accounts", "key": 1, "row": 1}\n' * 2, "some.jsonl:2: duplicate key"),
        (
            '{"table": "paxos.revocations", "key": "node-x", "row": {"revoked_until_ms": 1}}',
            "some.jsonl:1: invalid user name",
        ),
        ('{"table": "paxos.export", "key": "middle", "row": {}}', "some.jsonl:1: table paxos.export has only the keys"),
        ('{"table": "accounts", "key": 1, "key": 2, "row": 1}', 'some.jsonl:1: the key "key" occurs twice'),
        ('{"table": "paxos.export", "key": "end", "row": {"rows": 1, "rows": 0}}', '1: the key "rows" occurs twice'),
        ("hello", "some.jsonl:1: JSON is malformed"),
    ],
)
def test_malformed_line_is_reported(
    tmp_path: Path, line: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "cluster.yml").write_text(CONFIG.format("bank"))
    (tmp_path / "some.jsonl").write_text(line)
    with pytest.raises(SystemExit):
        import_rows(tmp_path / "some.jsonl", load(tmp_path / "cluster.yml"))
    assert message in capsys.readouterr().err


MESSAGE_ID = "A" * 22 + "=="
VALID_ROWS: dict[str, dict[str, tuple[Any, Any]]] = {
    "bank": {"accounts": (1, 5)},
    "chat": {
        "rooms": ("r", 50),
        "messages.ranges": ("r", [0, 1]),
        "messages": (["r", 0], [MESSAGE_ID, 9, "a", "b"]),
        "ids": (["r", MESSAGE_ID], 0),
    },
    "kv": {"entries": ("k", "")},
    "auction": {
        "auctions": ("a", [1, 9, 0, 0, 9, 0, "", 0]),
        "events.ranges": ("a", [0, 1]),
        "events": (["a", 0], ["started", 9, 1, 0, "", 0]),
    },
}


@pytest.mark.parametrize(
    ("name", "table", "replacement", "message"),
    [
        ("bank", "accounts", (1, -5), "table accounts, key 1: balance must"),
        ("bank", "accounts", (1, 2**64 - 1), "table accounts, key 1: balance must"),
        ("bank", "accounts", (-1, 5), "table accounts, key -1: account number"),
        ("chat", "messages", None, 'table messages, key ["r",0]: the event is missing'),
        (
            "chat",
            "messages",
            (["r", 0], [MESSAGE_ID, 9, "a", "longer"]),
            """table rooms, key "r": the room's messages total 55 bytes""",
        ),
        ("chat", "messages.ranges", ("r", [0, 2**60]), 'table messages.ranges, key "r": the position range'),
        ("chat", "messages.ranges", None, 'table messages, key ["r",0]: the event is too large, or not in its topic'),
        ("chat", "rooms", None, 'table rooms, key "r": the room'),
        ("chat", "ids", None, f'table ids, key ["r","{MESSAGE_ID}"]: expected the ID'),
        ("chat", "messages.horizon", (0, 2**64 - 1), "table messages.horizon, key 0"),
        ("kv", "entries", ("", ""), 'table entries, key ""'),
        ("kv", "owners", (7, [1000, 2, ["k"]]), "application kv has no table 'owners'"),
        ("auction", "events", None, 'table events, key ["a",0]: the event is missing'),
        ("auction", "auctions", None, 'table auctions, key "a": the auction is missing'),
        ("auction", "auctions", ("a", [1, 9, 0, 0, 9, -5, "", 0]), "some.jsonl:1: Expected `int` >= 0"),
        ("auction", "events.horizon", (0, -1), "table events.horizon, key 0"),
    ],
)
def test_rows_violating_application_invariants_are_rejected(
    tmp_path: Path, name: str, table: str, replacement: Any, message: str
) -> None:
    def restore(tables: dict[str, Any]) -> Result:
        lines = [
            json.dumps({"table": table_name, "key": row[0], "row": row[1]}) for table_name, row in tables.items() if row
        ]
        file.write_text("\n".join(lines))
        return CliRunner().invoke(main.cli, ["restore", str(file), "all", "--config", str(config)])

    file, config = tmp_path / "some.jsonl", tmp_path / "cluster.yml"
    config.write_text(CONFIG.format(name))
    assert message in restore(VALID_ROWS[name] | {table: replacement}).stderr
    assert restore(VALID_ROWS[name]).exit_code == 0


def paxosctl(directory: Path, *args: object) -> Result:
    return CliRunner().invoke(main.cli, ["--config", str(directory / "cluster.yml"), *map(str, args)])


@pytest.fixture
def exported(tmp_path: Path) -> list[bytes]:
    """Return the lines of an export of three accounts."""
    (tmp_path / "cluster.yml").write_text(CONFIG.format("bank"))
    state = ReplicatedState(Bank(), 3000)
    state.application.accounts.update({1: 10, 2: 20, 3: 30})
    header = BackupHeader(LATEST_FORMAT, "", "local", "multipaxos", "bank", state.applied, 1_800_000_000_000)
    (tmp_path / "a.backup").write_bytes(gzip.compress(b"".join(stream_backup(header, state.begin_snapshot()))))
    return paxosctl(tmp_path, "export", tmp_path / "a.backup").stdout_bytes.splitlines(keepends=True)


def restore_lines(directory: Path, lines: list[bytes]) -> Result:
    (directory / "a.jsonl").write_bytes(b"".join(lines))
    return paxosctl(directory, "restore", directory / "a.jsonl", "all")


def test_export_is_refused_wherever_it_is_cut(tmp_path: Path, exported: list[bytes]) -> None:
    whole = b"".join(exported).rstrip()
    config = load(tmp_path / "cluster.yml")
    for size in range(len(whole)):
        (tmp_path / "a.jsonl").write_bytes(whole[:size])
        with pytest.raises(SystemExit):
            import_rows(tmp_path / "a.jsonl", config)


@pytest.mark.parametrize(
    ("omitted", "message"),
    [(0, "lacks the first line"), (2, "has 2 rows, but was exported with 3"), (-1, "lacks the last line")],
)
def test_missing_line_is_named(tmp_path: Path, exported: list[bytes], omitted: int, message: str) -> None:
    del exported[omitted]
    result = restore_lines(tmp_path, exported)
    assert (result.exit_code, (tmp_path / "data").exists()) == (1, False)
    assert message in result.stderr


@pytest.mark.parametrize("typo", [(b'"rows"', b'"rowz"'), (b'"row"', b'"rowz"'), (b":3", b":three")])
def test_typo_in_an_unterminated_last_line_is_named(tmp_path: Path, exported: list[bytes], typo: Any) -> None:
    result = restore_lines(tmp_path, [*exported[:-1], exported[-1].rstrip().replace(*typo)])
    assert (result.exit_code, "incomplete" in result.stderr) == (1, False)
    assert "a.jsonl:5: " in result.stderr


def test_cut_row_is_reported_as_incomplete(tmp_path: Path, exported: list[bytes]) -> None:
    for size in range(1, len(exported[1]) - 1):
        assert "is incomplete" in restore_lines(tmp_path, [exported[0], exported[1][:size]]).stderr


@pytest.mark.parametrize("indent", [None, 2])
@pytest.mark.parametrize("name", ["a.json", "a.jsonl"])
def test_array_of_rows_is_named(tmp_path: Path, exported: list[bytes], name: str, indent: int | None) -> None:
    (tmp_path / name).write_text(json.dumps(list(map(json.loads, exported)), indent=indent))
    result = paxosctl(tmp_path, "restore", tmp_path / name, "all")
    assert result.exit_code == 1
    assert f"{name}:1: expected one row per line, found a JSON array" in result.stderr


def test_whole_export_is_restored_and_its_omissions_are_named(tmp_path: Path, exported: list[bytes]) -> None:
    """An editor on Windows has saved it."""
    result = restore_lines(tmp_path, [codecs.BOM_UTF8, *(line.replace(b"\n", b"\r\n") for line in exported), b"\r\n"])
    assert result.exit_code == 0
    assert "could not be checked" not in result.stderr
    assert "no users, passwords, tokens, quotas or settings" in result.stderr
    printed = re.search(r"lacks the writes after (\S+)", result.stderr)
    assert datetime.fromisoformat(printed[1]) == datetime.fromtimestamp(1_800_000_000, UTC)


def test_older_export_is_restored_with_a_notice(tmp_path: Path, exported: list[bytes]) -> None:
    result = restore_lines(tmp_path, [line for line in exported if b'"accounts"' in line])
    assert result.exit_code == 0
    assert "whether it is complete could not be checked. Rows found: 3" in result.stderr


def reformat(text: bytes, **options: Any) -> bytes:
    return b"".join(json.dumps(json.loads(line), **options).encode() + b"\n" for line in text.splitlines())


VARIANTS = {
    "CR": lambda text: text.replace(b"\n", b"\r"),
    "blank lines and spaces": lambda text: b"\n" + text.replace(b"\n", b" \t\n\n"),
    "no final newline": bytes.rstrip,
    "sorted keys": lambda text: reformat(text, sort_keys=True),
    "jq": lambda text: reformat(text, indent=2),
    "jq on Windows": lambda text: codecs.BOM_UTF8 + reformat(text, indent="\t").replace(b"\n", b"\r\n").rstrip(),
}


@pytest.mark.parametrize("variant", VARIANTS)
def test_variant_of_an_export_gives_the_same_state(tmp_path: Path, exported: list[bytes], variant: str) -> None:
    (tmp_path / "a.jsonl").write_bytes(VARIANTS[variant](b"".join(exported)))
    restored = import_rows(tmp_path / "a.jsonl", load(tmp_path / "cluster.yml"))
    assert dict(ArchiveReplayer(restored).state.application.accounts.items()) == {1: 10, 2: 20, 3: 30}
    assert restored.time_ms == 1_800_000_000_000


def test_indented_export_is_refused_wherever_it_is_cut(tmp_path: Path, exported: list[bytes]) -> None:
    whole = reformat(b"".join(exported), indent=2).rstrip()
    config = load(tmp_path / "cluster.yml")
    for size in range(len(whole)):
        (tmp_path / "a.jsonl").write_bytes(whole[:size])
        with pytest.raises(SystemExit):
            import_rows(tmp_path / "a.jsonl", config)


@pytest.mark.parametrize("is_export", [True, False])
def test_pipe_is_restored(tmp_path: Path, exported: list[bytes], is_export: bool) -> None:
    reader, writer = os.pipe()
    with open(writer, "wb") as stream:
        stream.write(b"".join(exported) if is_export else (tmp_path / "a.backup").read_bytes())
    with open(reader, "rb"):
        result = paxosctl(tmp_path, "restore", f"/dev/fd/{reader}", "all")
    assert result.exit_code == 0, result.stderr
    assert ("an export has no users" in result.stderr) == is_export


def test_backup_is_exported_from_standard_input(tmp_path: Path, exported: list[bytes]) -> None:
    result = CliRunner().invoke(main.cli, ["export", "-"], input=(tmp_path / "a.backup").read_bytes())
    assert result.stdout_bytes == b"".join(exported)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"\n" + b"x" * 2000, "a.jsonl:2: line exceeds the limit"),
        (b"{\n" + b" 1,\n" * 2000, "a.jsonl:1: row exceeds the limit"),
        ("{}\n".encode("utf-16"), "a.jsonl:1: not UTF-8 text"),
        (b'{\n  "items": [\n' + b" 1,\n" * 2000, "a.jsonl:2: a row of an export has no field 'items'"),
    ],
    ids=["long line", "long row", "UTF-16", "other JSON"],
)
def test_wrong_file_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: bytes, message: str) -> None:
    monkeypatch.setattr("paxos_twisted.cli.export.ROW_CHARS_MAX", 1000, raising=False)
    (tmp_path / "cluster.yml").write_text(CONFIG.format("bank"))
    assert message in restore_lines(tmp_path, [content]).stderr
