"""Hostile text, fed through everything that prints some: it is shown, and steers nothing."""

import io
import json
import re
import types
import typing
import unicodedata
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any, Literal, get_args, get_origin

import msgspec
import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import Logger

from paxos_twisted.apps.auction.cli import AuctionSide
from paxos_twisted.apps.bank.cli import BANK
from paxos_twisted.apps.chat.cli import ChatSide
from paxos_twisted.apps.cli import ClientSide
from paxos_twisted.apps.kv.cli import KV
from paxos_twisted.apps.kv.state_machine import Delete
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.check_history import check_history_command
from paxos_twisted.cli.main import cli
from paxos_twisted.common.sanitize import on_page, printed, shown, visible
from paxos_twisted.common.stdio import _Printer
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.config.config import make_config
from paxos_twisted.observability.applied_log import AppliedLog, read_applied
from paxos_twisted.observability.logs import Lines, observer
from paxos_twisted.protocol.command import Command
from paxos_twisted.server.web.http import as_json as json_page
from paxos_twisted.server.web.http import sentence as http_sentence
from paxos_twisted_client.cli.auction_screen import Countdown
from paxos_twisted_client.renewing_session import sentence
from paxos_twisted_client.session import REFUSED, Request

ROOT = Path(__file__).parents[2]

HOSTILE = "\x1b]0;owned\x07\x1b[2J\x9b31m\nforged line\r\t\x7f\u202etxt\u2066\u200b\u2028\u2029\ufeff\u3164end"


def assert_tame(text: str, keep: str = "\n") -> None:
    """Nothing in it steers, and nobody's text has made a line of its own."""
    wrong = {letter for letter in text if unicodedata.category(letter)[0] == "C" or letter in "\u2028\u2029\u3164"}
    assert wrong <= set(keep)
    assert not any(line.startswith("forged") for line in text.splitlines())


def test_visible_text_says_what_was_hidden() -> None:
    assert visible("naïve 日本\u3000👍 [bold] \\x") == "naïve 日本\u3000👍 [bold] \\x"
    assert visible("a\nb\x1b[0m\x7f\x9b\u202e\U000e0001") == r"a\nb\u001b[0m\u007f\u009b\u202e\udb40\udc01"
    assert visible("a\nb\r", keep="\n") == "a\nb\\r"
    assert on_page("<b>\u202e") == r"&lt;b&gt;\u202e"
    assert shown(HOSTILE).startswith('"\\u001b]0;owned')


@given(st.text())
def test_visible_text_is_one_line_and_stays_as_it_is(text: str) -> None:
    once = visible(text)
    assert len(once.splitlines()) <= 1
    assert visible(once) == once


@given(st.recursive(st.text() | st.integers(), lambda each: st.lists(each) | st.dictionaries(st.text(), each)))
def test_json_stays_the_same_json(value: object) -> None:
    for text in json.dumps(value, indent=1, ensure_ascii=False), msgspec.json.encode(["\x7f\x9b\u202e"]).decode():
        assert json.loads(visible(text, keep="\n")) == json.loads(text)


def test_programs_keep_their_own_colours_and_nothing_else() -> None:
    own = "\x1b[1;31mred\x1b[0m\x1b[2K\x1b[?25l\x1b[1A\r\n"
    assert printed(own) == own
    assert printed(HOSTILE).startswith("\\u001b]0;owned\\u0007\x1b[2J\\u009b31m\n")
    written = io.BytesIO()
    stream = _Printer(written, encoding="utf-8")
    print(HOSTILE[:14], file=stream, flush=True)
    assert written.getvalue() == b"\\u001b]0;owned\\u0007\x1b[2J\n"


def test_no_program_reads_brackets_as_colours() -> None:
    """Else rich would leave out what stands in them: the host of [fd00::2]:7101."""
    for path in [*ROOT.glob("paxos_twisted/**/*.py"), *ROOT.glob("client/**/*.py"), *ROOT.glob("lab/**/*.py")]:
        for made in re.finditer(r"\b(Console|TextColumn)\((\s*.*)", path.read_text()):
            assert "markup=False" in made[2], f"{path.relative_to(ROOT)}: {made[0]}"


# Clients: every operation with every answer


def hostile(kind: Any) -> Any:
    """A value of a type, with hostile text wherever it has text."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is typing.Annotated:
        return hostile(arguments[0])
    if origin is Literal:
        return arguments[0]
    if origin in (typing.Union, types.UnionType):
        return hostile(arguments[0])
    if origin is tuple:
        return (hostile(arguments[0]),) if arguments[-1] is ... else tuple(map(hostile, arguments))
    if issubclass(kind, msgspec.Struct):
        return kind(**{name: hostile(each) for name, each in typing.get_type_hints(kind, include_extras=True).items()})
    return {str: HOSTILE, bytes: HOSTILE.encode(), int: 1, bool: True, type(None): None}[kind]


def members(kind: Any) -> tuple[Any, ...]:
    return get_args(kind) if get_origin(kind) in (typing.Union, types.UnionType) else (kind,)


@pytest.mark.parametrize("side", [BANK, KV, ChatSide(), AuctionSide()], ids=lambda side: side.application)
def test_clients_show_answers_and_do_not_obey_them(side: ClientSide) -> None:
    application = APPLICATIONS[side.application].state_machine()
    said = 0
    for op in map(hostile, members(application.op_type)):
        for result in map(hostile, members(application.result_type)):
            try:
                texts = [side.say(op, result), side.note(op, result)]
            except (AssertionError, AttributeError):  # no answer to that
                continue
            said += 1
            for text in texts:
                assert_tame(text, keep="\n\t")
        request = Request(1, 1, op, 0, lambda _: None)
        request.outcome = REFUSED
        request.text = visible(HOSTILE)  # as the session notes it
        assert_tame(sentence(side, request))
    assert said >= len(members(application.result_type))


def test_the_bottom_line_of_an_auction_is_tame() -> None:
    watch = Countdown(lambda: 0.0)
    watch.on_status(hostile(members(APPLICATIONS["auction"].state_machine().result_type)[1]))
    assert_tame(watch.sentence("ann"))


# Nodes


def test_logs_and_pages_of_a_node_are_tame() -> None:
    for as_json in False, True:
        written: list[str] = []
        log = Logger("test", observer=observer(Lines(1, as_json=as_json), written.append))
        log.warn("a peer says {text}", text=HOSTILE)
        try:
            raise ValueError(HOSTILE)
        except ValueError:
            log.failure(HOSTILE.replace("{", ""))
        assert_tame("".join(written))
        assert "owned" in written[0]
    assert_tame(http_sentence(503, f"not ready: {HOSTILE}").body.decode())
    assert_tame(json_page({"trouble": HOSTILE}).body.decode())


def test_lines_about_what_was_applied_are_tame(tmp_path: Path) -> None:
    log = AppliedLog(tmp_path / "applied")
    log.on_applied(Slot(0), [Command(ClientId(1), -1, 1, 1, Delete(HOSTILE))])
    log.output.finish()
    assert_tame((tmp_path / "applied").read_text())
    assert read_applied(tmp_path / "applied")[Slot(0)]["op"]["key"] == HOSTILE


# Tools


class Impostor(BaseHTTPRequestHandler):
    """Answers like a node, with hostile text wherever there is text."""

    code = 200

    def do_GET(self) -> None:
        peer = {"up": False, "suspected": True, "trouble": HOSTILE}
        happening = {"time_ns": 1, "event": HOSTILE, "peer": 1, "rnd": 1, "cause": HOSTILE}
        pages: dict[str, Any] = {
            "/status": {
                "cluster": HOSTILE, "node": self.server.server_port - BASE, "version": HOSTILE, "engine": HOSTILE,
                "application": HOSTILE, "role": HOSTILE, "leader_address": HOSTILE, "peers": {"2": peer},
                "disk": {"state": HOSTILE}, "state_hash": {"slot": 1, "digest": HOSTILE}, "faults": [HOSTILE],
                "findings": [HOSTILE],
            },
            "/events": {"events": [happening, {**happening, "event": "leader", "peer": -1}]},
            "/clock": {"unix_ns": 1},
        }  # fmt: skip
        page = pages.get(self.path)
        body = HOSTILE.encode() if page is None else json.dumps(page, ensure_ascii=False).encode()
        self.send_response(self.code)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        body = json.dumps({"rules": [HOSTILE], "seed": HOSTILE, "text": HOSTILE}, ensure_ascii=False).encode()
        self.send_response(self.code)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Nothing."""


BASE = 0


@pytest.fixture
def impostors(tmp_path: Path) -> Iterator[Path]:
    """The configuration of a cluster whose first node is one."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Impostor)
    Thread(target=server.serve_forever, daemon=True).start()
    Impostor.code = 200
    port = server.server_port
    path = tmp_path / "cluster.yml"
    config = make_config(0, ports=[(port - 1 or 2, port)]).replace("id: 1", f"id: {port % 900 + 1}")
    path.write_text(f"security: clear\n{config}")
    globals()["BASE"] = port - (port % 900 + 1)
    yield path
    server.shutdown()
    server.server_close()


@pytest.mark.integration
@pytest.mark.parametrize("output", ["table", "json"])
@pytest.mark.parametrize("code", [200, 500])
@pytest.mark.parametrize(
    "words", ["status", "events", "leader", "verify --wait 10ms", "metrics NODE", "fault NODE show", "snapshot NODE"]
)
def test_paxosctl_shows_what_nodes_say_and_does_not_obey_it(
    impostors: Path, words: str, code: int, output: str
) -> None:
    Impostor.code = code
    node = impostors.read_text().partition("id: ")[2].partition(",")[0]
    command = ["--config", str(impostors), "--output", output, *words.replace("NODE", node).split()]
    done = CliRunner().invoke(cli, command, env={"COLUMNS": "1000"})
    assert done.exit_code != 2, done.output
    assert done.exception is None or isinstance(done.exception, SystemExit), done.exception
    if words.startswith("metrics"):  # a page of many lines
        done.stdout_bytes = done.stdout_bytes.replace(b"\nforged", b"")
    assert_tame(done.stdout)
    assert_tame(done.stderr)


def test_checked_histories_are_tame(tmp_path: Path) -> None:
    key = f"{HOSTILE}"
    lines = [
        {"type": "invoke", "process": 0, "client": 1, "seq": 1, "time": 1, "op": {"kind": "get", "key": key}},
        {"type": "ok", "process": 0, "client": 1, "seq": 1, "time": 2, "result": {"value": HOSTILE}},
    ]
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    done = CliRunner().invoke(check_history_command, [str(path)])
    assert done.exit_code == 3, done.output
    assert "owned" in done.output
    assert_tame(done.output)
