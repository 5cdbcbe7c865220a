"""Tests for how `paxosctl check-history` reads files as people save them, and as killed clients leave them."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted.cli.check_history import check_history_command

PUT = '{"type":"invoke","process":0,"op":{"kind":"put","key":"city","value":"Tromsø"}}\n'
STORED = '{"type":"ok","process":0,"result":{"done":true}}\n'
GET = '{"type":"invoke","process":1,"op":{"kind":"get","key":"city"}}\n'
MISSING = '{"type":"ok","process":1,"result":{"value":null}}\n'
STALE = PUT + STORED + GET + MISSING
CORRECT = STALE.replace("null", '"Tromsø"')


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(check_history_command, list(map(str, arguments)), catch_exceptions=False)


def check(directory: Path, content: str | bytes, *arguments: str | Path) -> Result:
    path = directory / "h.jsonl"
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return run(path, *arguments)


def add_times(text: str) -> str:
    return "".join(line.replace("{", f'{{"time":{n},', 1) for n, line in enumerate(text.splitlines(True), 1))


VARIANTS = {
    "BOM": lambda text: "\ufeff" + text,
    "CR": lambda text: text.replace("\n", "\r"),
    "CRLF": lambda text: text.replace("\n", "\r\n"),
    "blank lines": lambda text: "\n \n" + text.replace("\n", "\n\n") + "\t",
    "trailing spaces": lambda text: text.replace("\n", " \t\xa0\n"),
    "indentation": lambda text: text.replace('{"type"', '  {"type"'),
    "no final newline": str.rstrip,
}


@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize(("text", "code"), [(STALE, 3), (CORRECT, 0)], ids=["stale", "correct"])
def test_ordinary_variant_gives_the_clean_result(tmp_path: Path, variant: str, text: str, code: int) -> None:
    result = check(tmp_path, VARIANTS[variant](text), "--json")
    assert result.exit_code == code, result.output
    assert json.loads(result.stdout)["answered"] == 2


@pytest.mark.parametrize(("text", "code"), [(STALE, 3), (CORRECT, 0)], ids=["stale", "correct"])
def test_pipe_is_read_in_full(text: str, code: int) -> None:
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb") as file:
            file.write(text.encode())
        result = run(f"/dev/fd/{reader}", "--json")
    assert (result.exit_code, json.loads(result.stdout)["answered"]) == (code, 2)


WRONG = {
    "typo in an unterminated line": (STALE.replace("null", "None").rstrip(), "4: JSON is malformed"),
    "plain text": ("no route to host", "1: expected a JSON object, found 'no route to host'"),
    "array": (json.dumps([json.loads(PUT)]), "1: expected a JSON object"),
    "no line ends": (STALE.replace("\n", ""), "1: text follows the JSON object"),
    "pretty-printed": (json.dumps(json.loads(PUT), indent=2), "1: the line ends inside a JSON object"),
    "UTF-16": (STALE.encode("utf-16"), "1: not UTF-8"),
    "Latin-1": ((GET + PUT).encode("latin-1"), "2: not UTF-8"),
    "stray last byte": (CORRECT.rstrip().encode() + b"\xc3", "4: text follows the JSON object"),
    "deep nesting": (PUT + '{"type":"ok","process":0,"result":' + "[" * 400_000, "2: JSON is nested more than 200"),
    "long line": (PUT + "x" * 2_000_000, "2: line exceeds the limit of 1048576"),
    "one line without a time": (add_times(STALE).replace('"time":3,', ""), '3: "time" must be on every line'),
    "one line with a time": (STALE.replace('"ok",', '"ok","time":9,', 1), '2: "time" must be on every line'),
    "huge time": (add_times(STALE).replace(":4,", f":{10**400},"), "4: Expected `int` <="),
    "misspelled field": (STALE.replace('"get","key"', '"get","kye"'), "3: Object contains unknown field `kye`"),
    "no key": (STALE.replace('"get","key":"city"', '"get"'), "3: the operation 'get' requires a \"key\""),
    "misspelled amount": (
        '{"type":"invoke","process":0,"op":{"kind":"deposit","account":1,"amuont":5}}',
        "1: no model recognizes the operation",
    ),
    "two results": (STALE.replace("null}", 'null},"result":{"value":"Tromsø"}'), '4: the key "result" occurs twice'),
    "two values": (STALE.replace("null", 'null,"value":"Tromsø"'), '4: the key "value" occurs twice'),
    "result of a failure": (PUT + STORED + GET + MISSING.replace("ok", "fail"), '4: only an "ok" event has a "result"'),
    "result of an unknown": (PUT + STORED.replace("ok", "unknown"), '2: only an "ok" event has a "result"'),
    "result of an invocation": (GET.replace("}}", '},"result":{"value":null}}'), '1: only an "ok" event has a'),
    "completion first": (STORED, "1: request 0 of client 0 completes (ok) but was never invoked"),
}


@pytest.mark.parametrize("name", WRONG)
def test_error_names_file_line_and_cause(tmp_path: Path, name: str) -> None:
    content, expected = WRONG[name]
    result = check(tmp_path, content)
    assert (result.exit_code, result.stdout) == (2, "")
    assert f"h.jsonl:{expected}" in result.stderr


def test_null_result_is_no_result(tmp_path: Path) -> None:
    assert check(tmp_path, CORRECT + GET + '{"type":"fail","process":1,"result": null }\n').exit_code == 0


def test_brackets_in_a_string_are_not_nesting(tmp_path: Path) -> None:
    assert check(tmp_path, CORRECT.replace("Tromsø", '\\"' + "[{" * 500)).exit_code == 0


def test_first_of_several_files_needs_times_too(tmp_path: Path) -> None:
    (other := tmp_path / "other.jsonl").write_text(add_times(PUT + STORED), encoding="utf-8")
    result = check(tmp_path, GET + MISSING, other)
    assert result.exit_code == 2
    assert 'h.jsonl:1: merging several files requires a "time"' in result.stderr


@pytest.mark.parametrize(("whole", "code"), [(CORRECT, 4), (STALE, 3)], ids=["correct", "stale"])
def test_last_line_torn_at_any_byte_is_never_ok(tmp_path: Path, whole: str, code: int) -> None:
    last = (
        r'{"type":"invoke","process":12,"op":{"a":"ø€😀\u001b\ud83d\ude00\n","b":[-1.5e-7,null,true,false]}}'.encode()
    )
    for size in range(1, len(last)):
        result = check(tmp_path, whole.encode() + last[:size])
        assert result.exit_code == code, (last[:size], result.output)
        assert "h.jsonl:5: skipped truncated last line" in result.stdout


@pytest.mark.parametrize(
    "text",
    ["", "\ufeff\n\n", PUT, PUT + '{"type":"fail","process":0}\n', PUT + '{"type":"unknown","process":0}\n'],
    ids=["empty", "blank", "open", "failed", "unknown"],
)
def test_history_without_a_result_is_not_ok(tmp_path: Path, text: str) -> None:
    result = check(tmp_path, text)
    assert result.exit_code == 4
    assert "no operation returned a result" in result.stdout


def test_history_beyond_the_memory_limit_is_refused(tmp_path: Path) -> None:
    text = (PUT + STORED) * 2000
    result = check(tmp_path, text, "--max-memory", "1")
    assert result.exit_code == 2
    assert "the history exceeds the limit of 1 MiB of memory; raise --max-memory" in result.stderr
    assert check(tmp_path, text, "--max-memory", "2").exit_code == 0


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="needs an enforced limit on the address space")
@pytest.mark.parametrize(("options", "cause"), [("", "exceeds the limit"), ("--max-memory 9999", "out of memory")])
def test_endless_history_is_refused_within_one_gigabyte(options: str, cause: str) -> None:
    script = f'ulimit -v 1048576; yes "$1" | "$2" check-history {options} /dev/stdin'
    arguments = [PUT.replace("Tromsø", "x" * 60_000), str(Path(sys.executable).with_name("paxosctl"))]
    result = subprocess.run(["sh", "-c", script, "sh", *arguments], capture_output=True, text=True, check=False)
    assert result.returncode == 2, result.stderr
    assert cause in result.stderr
