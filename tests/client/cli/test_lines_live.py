"""Tests for what typed and piped lines mean, from the clients' input through a real node to their output."""

import itertools
import json
import os
import shlex
import signal
import subprocess
from collections.abc import Iterator
from typing import Any

import pexpect
import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from paxos_twisted.apps.kv.limits import KV_VALUE_BYTES_MAX
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv

pytestmark = pytest.mark.integration

TIMEOUT_S = 120
AWKWARD = [
    "#42 is fixed", r"C:\temp\new", "it's", '"quoted"', "two  spaces", " padded ", "user:id:42 :smile:", "[b]x[/b]",
    "/usr/bin is full", "// TODO", "/quit", "--help", "--", "$'x'", "10\u00a0kg", "word " * 60,
]  # fmt: skip
CHARACTERS = st.characters(codec="utf-8", exclude_characters="\0")  # Neither arguments nor text files can have NUL.
TEXT = st.sampled_from(AWKWARD) | st.text(CHARACTERS, min_size=1, max_size=60)
LINE = TEXT.filter(lambda text: not {"\r", "\n"} & set(text))
VALUE = TEXT.map(str.encode) | st.binary(max_size=60)

# Each example starts processes, so there are few, most carry many texts, and shrinking would take too long.
few_examples = settings(derandomize=True, max_examples=4, phases=[Phase.explicit, Phase.generate])
unique_numbers = itertools.count()


class Client:
    """The command-line client of a cluster with one node."""

    def __init__(self, cluster: LocalCluster, application: str) -> None:
        self.cluster = cluster
        self.argv = program_argv(f"{application}client")
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_")} | {
            "PAXOS_CONFIG": str(cluster.config_path),
            "PAXOS_NAME": "ann",
            "PAXOS_ID": "ann",
            "XDG_STATE_HOME": str(cluster.config_path.parent),
            "COLUMNS": "40",
            "FORCE_COLOR": "1",
        }

    def run(self, *args: str, stdin: str | bytes = b"", status: int = 0) -> subprocess.CompletedProcess[bytes]:
        data = stdin.encode() if isinstance(stdin, str) else stdin
        result = subprocess.run(
            [*self.argv, *args], input=data, capture_output=True, timeout=TIMEOUT_S, env=self.env, check=False
        )
        assert result.returncode == status, result.stderr
        return result

    def spawn(self, *args: str) -> Any:
        env = self.env | {"COLUMNS": "120", "TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1"}
        return pexpect.spawn(
            self.argv[0], [*self.argv[1:], *args], env=env, timeout=TIMEOUT_S, encoding="utf-8", dimensions=(24, 120)
        )


def start_client(tmp_path_factory: pytest.TempPathFactory, application: str) -> Iterator[Client]:
    directory = tmp_path_factory.mktemp(application) / "cluster"
    with LocalCluster.create(directory, nodes=1, application=application, extra_config=RELAXED_CONFIG) as cluster:
        cluster.start()
        cluster.wait_ready()
        cluster.leader()
        yield Client(cluster, application)


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    yield from start_client(tmp_path_factory, "kv")


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    yield from start_client(tmp_path_factory, "chat")


@pytest.fixture(scope="module")
def auction(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    yield from start_client(tmp_path_factory, "auction")


def spell_bytes(data: bytes) -> str:
    return "$'" + "".join(f"\\x{byte:02x}" for byte in data) + "'"


def quote(data: bytes) -> str:
    """Quote a word as a script would, and spell its bytes only if it does not fit on a line of text."""
    text = data.decode(errors="replace")
    return shlex.quote(text) if text.encode() == data and not set(text) & set("\0\r\n") else spell_bytes(data)


def retype(printed: str) -> str:
    return printed if printed.startswith("$'") else shlex.quote(printed)


def read_bodies(chat: Client, room: str) -> list[str]:
    return [message["body"] for message in json.loads(chat.run("history", room, "--json").stdout)["result"]["messages"]]


# The store


@few_examples
@given(st.dictionaries(TEXT, VALUE, min_size=10, max_size=30))
@example({text: text.encode() for text in [*AWKWARD, "a\nb", r"a\nb"]})
def test_piped_keys_and_values_survive_and_can_be_passed_back(kv: Client, pairs: dict[str, bytes]) -> None:
    prefix = f"piped{next(unique_numbers)}/"
    pairs = {prefix + key: value for key, value in pairs.items()}
    kv.run(stdin="".join(f"put -- {quote(key.encode())} {quote(value)}\n" for key, value in pairs.items()))
    with connect(kv.cluster.config_path, "kv", timeout=TIMEOUT_S) as store:
        assert {key: store.get(key) for key in pairs} == pairs
        listing = kv.run(stdin=f"list {prefix}\n").stdout
        assert listing == kv.run("list", prefix).stdout
        rows = [line.split("\t") for line in listing.decode().splitlines()]
        kv.run(stdin="".join(f"cas -- {retype(key)} {retype(value)} seen\n" for key, value in rows))
        assert {store.get(key) for key in pairs} == {b"seen"}


@few_examples
@given(TEXT, VALUE)
def test_keys_and_values_on_the_command_line_survive(kv: Client, key: str, value: bytes) -> None:
    if b"\0" in value:
        kv.run("put", "--", key, stdin=value)
    else:
        kv.run("put", "--", key, os.fsdecode(value))
    assert kv.run("get", "--", key).stdout == value


def test_piped_command_never_takes_the_next_line(kv: Client) -> None:
    result = kv.run(stdin="# sizes\nput note \nput size 3\nget size\n", status=2)
    assert result.stdout == b"done\n3\n"
    assert b"<stdin>:2: missing argument VALUE; usage: put KEY VALUE\n" in result.stderr
    kv.run("get", "note", status=1)


@pytest.mark.parametrize("line_end", ["\r\n", "\r", " \n\n"])
def test_script_from_another_editor_has_the_same_effect(kv: Client, line_end: str) -> None:
    lines = ["\ufeffput path C:\\temp\\new", "get path", "put owner Ann's", "get owner"]
    assert kv.run(stdin=line_end.join(lines)).stdout == b"done\nC:\\temp\\new\ndone\nAnn's\n"


def test_longest_command_fits_on_a_line(kv: Client) -> None:
    value = spell_bytes(b"\xff" * KV_VALUE_BYTES_MAX)
    assert kv.run(stdin=f"put big {value}\ncas big {value} {value}\n").stdout == b"done\ndone\n"


def test_endless_line_is_refused(kv: Client) -> None:
    script = f"(echo 'put first 1'; tr '\\0' x < /dev/zero) | {shlex.join(kv.argv)}"
    result = subprocess.run(["sh", "-c", script], capture_output=True, timeout=TIMEOUT_S, env=kv.env, check=False)
    assert (result.returncode, result.stdout) == (2, b"done\n")
    assert b"<stdin>:2: line exceeds the limit of 1048576 characters; stopped reading" in result.stderr


def test_client_that_waits_for_a_line_can_be_interrupted(kv: Client) -> None:
    pipe = subprocess.PIPE
    with subprocess.Popen(kv.argv, stdin=pipe, stdout=pipe, env=kv.env, bufsize=0) as process:
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(b"put waiting 1\n")
        assert process.stdout.readline() == b"done\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait(TIMEOUT_S) == 130


def test_input_is_utf8_in_any_locale(kv: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kv, "env", kv.env | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"})
    kv.run(stdin="put drink caf\u00e9\nget drink\n")
    assert kv.run("get", "drink").stdout == "caf\u00e9".encode()


def test_next_page_command_can_be_passed_back(kv: Client) -> None:
    kv.run(stdin="put -- $'-page\\n1' a\nput -- '-page 2' b\n")
    note = kv.run("list", "--", "-page", "", "1").stderr.decode().splitlines()[-1]
    assert kv.run(stdin=note.removeprefix("next page: ")).stdout == b"-page 2\tb\n"


def test_terminal_keeps_backslashes_and_separates_pasted_lines(kv: Client) -> None:
    with kv.spawn() as terminal:
        terminal.expect_exact("kv>")
        terminal.send("\x1b[200~put typed C:\\temp\\new\nput pasted\nstatus\x1b[201~\r")
        terminal.expect_exact("value:")
        terminal.send("it's  #1\r")
        terminal.expect_exact("reconnects")
    assert kv.run(stdin="get typed\nget pasted\n").stdout == b"C:\\temp\\new\nit's  #1\n"


# The chat


@few_examples
@given(st.lists(LINE, min_size=10, max_size=30))
@example(AWKWARD)
def test_piped_messages_survive(chat: Client, bodies: list[str]) -> None:
    room = f"piped{next(unique_numbers)}"
    lines = (f"/say {body}" if body.strip()[:1] in ("", "/") else body for body in bodies)
    chat.run("--room", room, stdin="\ufeff" + "\r\n".join(lines))
    assert read_bodies(chat, room) == bodies
    for line, body in zip(chat.run("history", room).stdout.decode().splitlines(), bodies, strict=True):
        assert line.endswith(f" ann: {body}") or not (body.isascii() and body.isprintable())


@few_examples
@given(TEXT)
def test_message_on_the_command_line_survives(chat: Client, body: str) -> None:
    room = f"argument{next(unique_numbers)}"
    chat.run("post", "--", room, body)
    assert read_bodies(chat, room) == [body]


def test_line_with_a_slash_is_posted_or_refused(chat: Client) -> None:
    lines = "/usr/bin is full\n// TODO\n/tmp is full\n/quit smoking\n/history \u00b2\n/say /tmp is full\n/quit\nlate\n"
    errors = chat.run("--room", "slashes", stdin=lines, status=2).stderr.decode()
    assert read_bodies(chat, "slashes") == ["/usr/bin is full", "// TODO", "/tmp is full"]
    assert "<stdin>:3: unknown command /tmp; see /help, or to post the line, put /say before it\n" in errors
    assert "<stdin>:4: /quit takes no argument" in errors
    assert "<stdin>:5: '\u00b2' is not a valid message count" in errors


def test_chat_screen_shows_text_as_it_was_typed(chat: Client) -> None:
    with chat.spawn("--room", "screen") as terminal:
        terminal.expect_exact("no messages yet")
        terminal.send("#1 [b]it's[/b] :smile:  C:\\new\r")
        terminal.expect_exact(": #1 [b]it's[/b] :smile:  C:\\new")


# The auction


def test_amount_that_is_no_integer_gets_the_status_and_fails(auction: Client) -> None:
    amounts = ["1,000", "10.50", "$5", "5 EUR", "EUR5", "1e3", "1 000", "2k", ".5", "\u20ac20", "bid 100", "/bid 100"]
    amounts += ["Rs100", "usd50", "bid100", "dollars5", "\u0440\u0443\u0431100"]
    result = auction.run("--auction", "amounts", stdin="\n".join(["/start open", "1", *amounts]), status=2)
    statuses = result.stdout.decode().splitlines()[2:]
    assert ["highest bid 1 by ann" in status for status in statuses] == [True] * len(amounts)
    for number, amount in enumerate(amounts, 3):
        assert f"<stdin>:{number}: no bid was placed: {amount!r}" in result.stderr.decode()


def test_other_text_only_gets_the_status(auction: Client) -> None:
    result = auction.run("--auction", "words", stdin="/start open\n# round 1\nresult\n?\nlot\n/status --all\n")
    assert result.stdout.count(b"words: live") == 5


def test_close_does_not_ignore_the_name_of_another_auction(auction: Client) -> None:
    result = auction.run("--auction", "lamp", stdin="/start open\n/close vase\nresult\n", status=2)
    assert b"<stdin>:2: /close takes no argument" in result.stderr
    assert result.stdout.splitlines()[-1].startswith(b"lamp: live")


def test_terminal_says_that_no_bid_was_placed(auction: Client) -> None:
    with auction.spawn() as terminal:
        terminal.expect_exact("auction>")
        terminal.send("10.50\r")
        terminal.expect_exact("no bid was placed: '10.50'")
