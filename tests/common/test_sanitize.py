"""Tests that every output path escapes untrusted text."""

import ast
import io
import json
import typing
import unicodedata
from base64 import urlsafe_b64encode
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

from paxos_twisted.apps.auction.cli import AuctionCli
from paxos_twisted.apps.auction.state_machine import AuctionStatus
from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.chat.cli import ChatCli
from paxos_twisted.apps.cli import AppCli
from paxos_twisted.apps.kv.cli import KV_CLI
from paxos_twisted.apps.kv.state_machine import Delete
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.check_history import check_history_command
from paxos_twisted.cli.main import cli
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.sanitize import (
    escape_control_chars,
    escape_html,
    escape_terminal_output,
    quote_value,
    redact_tokens,
)
from paxos_twisted.common.stdio import _SanitizingWriter
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.config.config import make_config
from paxos_twisted.observability.applied_log import AppliedLog, read_applied
from paxos_twisted.observability.logs import LogFormatter, make_log_observer
from paxos_twisted.observability.recording.page import render_player
from paxos_twisted.protocol.command import Command
from paxos_twisted.server.web.responses import json_response as json_page
from paxos_twisted.server.web.responses import text_response as http_sentence
from paxos_twisted.statemachine.applications.adapter import TimerFired
from paxos_twisted.statemachine.optional import get_client_operations
from paxos_twisted_client.cli.auction.screen import Countdown
from paxos_twisted_client.cli.outcomes import format_outcome
from paxos_twisted_client.core.session import FAILED, Request

ROOT = Path(__file__).parents[2]

HOSTILE = "\x1b]0;owned\x07\x1b[2J\x9b31m\nforged line\r\t\x7f\u202etxt\u2066\u200b\u2028\u2029\ufeff\u3164end"


def assert_escaped(text: str, keep: str = "\n") -> None:
    """Assert that `text` has no control characters other than `keep`, and no forged line."""
    control_chars = {char for char in text if unicodedata.category(char)[0] == "C" or char in "\u2028\u2029\u3164"}
    assert control_chars <= set(keep)
    assert not any(line.startswith("forged") for line in text.splitlines())


def test_control_characters_are_escaped() -> None:
    assert escape_control_chars("naïve 日本\u3000👍 [bold] \\x") == "naïve 日本\u3000👍 [bold] \\x"
    assert escape_control_chars("a\nb\x1b[0m\x7f\x9b\u202e\U000e0001") == r"a\nb\u001b[0m\u007f\u009b\u202e\udb40\udc01"
    assert escape_control_chars("a\nb\r", keep="\n") == "a\nb\\r"
    assert escape_html("<b>\u202e") == r"&lt;b&gt;\u202e"
    assert quote_value(HOSTILE).startswith('"\\u001b]0;owned')


@given(st.text())
def test_escaping_yields_one_line_and_is_idempotent(text: str) -> None:
    escaped = escape_control_chars(text)
    assert len(escaped.splitlines()) <= 1
    assert escape_control_chars(escaped) == escaped


@given(st.recursive(st.text() | st.integers(), lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner)))
def test_escaping_preserves_json_value(value: object) -> None:
    for text in json.dumps(value, indent=1, ensure_ascii=False), msgspec.json.encode(["\x7f\x9b\u202e"]).decode():
        assert json.loads(escape_control_chars(text, keep="\n")) == json.loads(text)


def test_terminal_output_preserves_only_csi_sequences() -> None:
    styled = "\x1b[1;31mred\x1b[0m\x1b[2K\x1b[?25l\x1b[1A\r\n"
    assert escape_terminal_output(styled) == styled
    assert escape_terminal_output(HOSTILE).startswith("\\u001b]0;owned\\u0007\x1b[2J\\u009b31m\n")
    written = io.BytesIO()
    stream = _SanitizingWriter(written, encoding="utf-8")
    print(HOSTILE[:14], file=stream, flush=True)
    assert written.getvalue() == b"\\u001b]0;owned\\u0007\x1b[2J\n"


def find_markup_hazards(source: str) -> list[str]:
    """Return the code in `source` that lets Rich interpret a string, as it would the host in [fd00::2]:7101."""
    tree = ast.parse(source)
    original_names = {node.asname: node.name for node in ast.walk(tree) if isinstance(node, ast.alias)}
    hazards = []
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module == "rich":
            hazards += [alias.name for alias in node.names if alias.name in ("print", "get_console")]
        if not isinstance(node, ast.Call):
            continue
        name = getattr(node.func, "attr", None) or getattr(node.func, "id", "")
        name = original_names.get(name, name)
        options = {keyword.arg: ast.unparse(keyword.value) for keyword in node.keywords}
        # These ignore the console's settings, unless they get a Text.
        labels = [options.get("title"), options.get("subtitle")] if name == "Panel" else []
        if name in ("Status", "status") and "spinner" in options:
            labels = [ast.unparse(node.args[0])]
        if (
            name in ("Console", "get_console", "from_markup")
            or "True" in (options.get("markup"), options.get("emoji"))
            or (name == "TextColumn" and options.get("markup") != "False")
            or (name == "Live" and "console" not in options)
            or any(label and not label.startswith("Text") for label in labels)
        ):
            hazards.append(ast.unparse(node))
    return hazards


@pytest.mark.parametrize(
    "source",
    [
        "Console(markup=False)",
        "rich.console.Console()",
        "from rich.console import Console as Screen; Screen()",
        "from rich import print",
        "Text.from_markup(key)",
        "console.print(key, emoji=True)",
        "TextColumn('{task.description}')",
        "Panel(body, title=key)",
        "console.status(key, spinner='dots')",
        "Live()",
    ],
)
def test_markup_hazard_is_found(source: str) -> None:
    assert find_markup_hazards(source)


def test_consoles_are_created_in_one_place_and_never_interpret_text() -> None:
    directories = "paxos_twisted", "client", "lab", "benchmarks", "docs", "docker", "examples", "grafana", "prometheus"
    sources = {path: path.read_text() for directory in directories for path in (ROOT / directory).rglob("*.py")}
    files = {
        path.relative_to(ROOT).as_posix()
        for path, source in sources.items()
        if ("rich" in source or "make_console" in source) and find_markup_hazards(source)
    }
    assert files == {"paxos_twisted/common/console.py"}


# Clients: every combination of operation and result


def make_hostile(value_type: Any) -> Any:
    """Build a value of the given type with `HOSTILE` in every string field."""
    origin, arguments = get_origin(value_type), get_args(value_type)
    if origin is typing.Annotated:
        return make_hostile(arguments[0])
    if origin is Literal:
        return arguments[0]
    if origin is typing.Union:
        return make_hostile(arguments[0])
    if origin is tuple:
        return (make_hostile(arguments[0]),) if arguments[-1] is ... else tuple(map(make_hostile, arguments))
    if issubclass(value_type, msgspec.Struct):
        return value_type(
            **{
                name: make_hostile(inner)
                for name, inner in typing.get_type_hints(value_type, include_extras=True).items()
            }
        )
    return {str: HOSTILE, bytes: HOSTILE.encode(), int: 1, bool: True, type(None): None}[value_type]


def union_members(value_type: Any) -> tuple[Any, ...]:
    return get_args(value_type) if get_origin(value_type) is typing.Union else (value_type,)


@pytest.mark.parametrize(
    "app_cli", [BANK_CLI, KV_CLI, ChatCli(), AuctionCli()], ids=lambda app_cli: app_cli.application
)
def test_client_output_is_escaped(app_cli: AppCli) -> None:
    application = APPLICATIONS[app_cli.application].state_machine()
    result_types = [member for member in union_members(application.result_type) if member is not TimerFired]
    formatted_count = 0
    for op in (make_hostile(op_types[-1]) for op_types in get_client_operations(application).values()):
        for result in map(make_hostile, result_types):
            try:
                texts = [app_cli.format_result(op, result), app_cli.format_note(op, result)]
            except AssertionError, AttributeError:  # This operation cannot produce this result.
                continue
            formatted_count += 1
            for text in texts:
                assert_escaped(text, keep="\n\t")
        request = Request(1, 1, op, 0, lambda _: None)
        request.outcome = FAILED
        request.text = escape_control_chars(HOSTILE)  # The session escapes the text on receipt.
        assert_escaped(format_outcome(app_cli, request))
    assert formatted_count >= len(result_types)


def test_auction_status_line_is_escaped() -> None:
    countdown = Countdown(lambda: 0.0)
    countdown.on_status(make_hostile(AuctionStatus))
    assert_escaped(countdown.format_status("ann"))


# Nodes


def test_node_logs_and_http_responses_are_escaped() -> None:
    for as_json in False, True:
        written: list[str] = []
        log = Logger("test", observer=make_log_observer(LogFormatter(1, as_json=as_json), written.append))
        log.warn("a peer says {text}", text=HOSTILE)
        try:
            raise ValueError(HOSTILE)
        except ValueError:
            log.failure(HOSTILE.replace("{", ""))
        assert_escaped("".join(written))
        assert "owned" in written[0]
    assert_escaped(http_sentence(503, f"not ready: {HOSTILE}").body.decode())
    assert_escaped(json_page({"error": HOSTILE}).body.decode())


def test_applied_log_is_escaped(tmp_path: Path) -> None:
    log = AppliedLog(tmp_path / "applied")
    log.on_applied(Slot(0), [Command(ClientId(1), -1, 1, 1, Delete(HOSTILE))])
    log.output.finish()
    assert_escaped((tmp_path / "applied").read_text())
    assert read_applied(tmp_path / "applied")[Slot(0)]["op"]["key"] == HOSTILE


# Tools


class MaliciousNodeHandler(BaseHTTPRequestHandler):
    """Fake node that returns `HOSTILE` in every string field."""

    code = 200

    def do_GET(self) -> None:
        peer = {"up": False, "suspected": True, "error": HOSTILE}
        event = {"time_ns": 1, "event": HOSTILE, "peer": 1, "rnd": 1, "cause": HOSTILE}
        responses: dict[str, Any] = {
            "/status": {
                "cluster": HOSTILE,
                "node": self.server.server_port - PORT_OFFSET,
                "version": HOSTILE,
                "engine": HOSTILE,
                "application": HOSTILE,
                "role": "follower",
                "leader_address": HOSTILE,
                "peers": {"2": peer},
                "state_hash": {"slot": 1, "digest": HOSTILE},
                "faults": [HOSTILE],
                "findings": [HOSTILE],
            },
            "/events": {"events": [event, {**event, "event": "leader", "peer": -1}]},
            "/clock": {"unix_ns": 1},
        }
        response = responses.get(self.path)
        body = HOSTILE.encode() if response is None else json.dumps(response, ensure_ascii=False).encode()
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
        """Suppress request logging."""


PORT_OFFSET = 0


@pytest.fixture
def malicious_config(tmp_path: Path) -> Iterator[Path]:
    """Start a malicious node and yield the path of a configuration that points to it."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), MaliciousNodeHandler)
    Thread(target=server.serve_forever, daemon=True).start()
    MaliciousNodeHandler.code = 200
    port = server.server_port
    path = tmp_path / "cluster.yml"
    config = make_config(0, ports=[(port - 1 or 2, port)]).replace("id: 1", f"id: {port % 900 + 1}")
    path.write_text(f"security: plaintext\n{config}")
    globals()["PORT_OFFSET"] = port - (port % 900 + 1)
    yield path
    server.shutdown()
    server.server_close()


@pytest.mark.integration
@pytest.mark.parametrize("output", ["table", "json"])
@pytest.mark.parametrize("code", [200, 500])
@pytest.mark.parametrize(
    "command_line",
    ["status", "events", "leader", "verify --wait 10ms", "metrics NODE", "fault NODE show", "snapshot NODE"],
)
def test_paxosctl_escapes_node_responses(malicious_config: Path, command_line: str, code: int, output: str) -> None:
    MaliciousNodeHandler.code = code
    node = malicious_config.read_text().partition("id: ")[2].partition(",")[0]
    command = ["--config", str(malicious_config), "--output", output, *command_line.replace("NODE", node).split()]
    result = CliRunner().invoke(cli, command, env={"COLUMNS": "1000"})
    assert result.exit_code != 2, result.output
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    if command_line.startswith("metrics"):  # Metrics output legitimately spans several lines.
        result.stdout_bytes = result.stdout_bytes.replace(b"\nforged", b"")
    assert_escaped(result.stdout)
    assert_escaped(result.stderr)


def test_history_checker_output_is_escaped(tmp_path: Path) -> None:
    key = f"{HOSTILE}"
    lines = [
        {"type": "invoke", "process": 0, "client": 1, "seq": 1, "time": 1, "op": {"kind": "get", "key": key}},
        {"type": "ok", "process": 0, "client": 1, "seq": 1, "time": 2, "result": {"value": HOSTILE}},
    ]
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    result = CliRunner().invoke(check_history_command, [str(path)])
    assert result.exit_code == 3, result.output
    assert "owned" in result.output
    assert_escaped(result.output)


def test_player_embeds_data_without_markup() -> None:
    data = {"<!--<script>": "\\</script>"}
    embedded = render_player(data).partition('id="recording">')[2].partition("<")[0]
    assert json.loads(embedded) == data


@given(st.binary(min_size=31, max_size=31), st.booleans())
def test_log_redacts_tokens_but_not_hashes(key: bytes, as_json: bool) -> None:
    secret = urlsafe_b64encode(b"\0" + key).decode().rstrip("=")
    line = LogFormatter(1, as_json=as_json).format({"log_format": "{text}", "text": f"ann:{secret} {key.hex()}"})
    assert f"ann:REDACTED {key.hex()}" in line
    assert secret not in line


@pytest.mark.parametrize("prefix", ["ann%3A", "ann\\n"])
def test_token_is_redacted_after_an_escape(prefix: str) -> None:
    assert redact_tokens(prefix + "aB" * 21 + "A") == prefix + "REDACTED"


def test_address_with_credentials_is_not_quoted() -> None:
    with pytest.raises(ValueError, match=r"^an address cannot contain credentials; expected host:port$"):
        parse_address("https://ann:hunter2@host:1")
