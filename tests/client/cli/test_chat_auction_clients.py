"""Tests for the parsing, formatting and screens of `chatclient` and `auctionclient`."""

import io
import json
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest
from click.testing import CliRunner
from rich.console import Console
from rich.text import Text

from paxos_twisted.api import Declined
from paxos_twisted.apps.auction.cli import AuctionCli, format_status, parse_amount, parse_duration_ms
from paxos_twisted.apps.auction.model import AuctionModel
from paxos_twisted.apps.auction.operations import AuctionOp, AuctionResult, Auctions, Bid, Close, Remove, Start, Status
from paxos_twisted.apps.auction.state_machine import AuctionEvent, AuctionList, AuctionStatus, BidResult
from paxos_twisted.apps.chat.cli import ChatCli, ChatWorkload, format_message, generate_body
from paxos_twisted.apps.chat.model import ChatModel
from paxos_twisted.apps.chat.operations import ChatResult, History, Post, Rooms
from paxos_twisted.apps.chat.operations import Remove as RemoveRoom
from paxos_twisted.apps.chat.state_machine import ChatMessage, Page, Posted, RoomList, RoomSummary
from paxos_twisted.apps.cli import InputError
from paxos_twisted.config.option_aliases import OptionAlias, expand_aliases
from paxos_twisted_client.cli.auction.bidders import BidAttempt, build_report
from paxos_twisted_client.cli.auction.screen import Countdown
from paxos_twisted_client.cli.auctionclient import AUCTION_CLI
from paxos_twisted_client.cli.auctionclient import OPTION_ALIASES as AUCTION_ALIASES
from paxos_twisted_client.cli.auctionclient import cli as auction_cli
from paxos_twisted_client.cli.chatclient import OPTION_ALIASES as CHAT_ALIASES
from paxos_twisted_client.cli.chatclient import cli as chat_cli
from paxos_twisted_client.cli.command_parser import CommandBuilder
from paxos_twisted_client.cli.manual.mode import format_toolbar
from paxos_twisted_client.cli.manual.terminal import print_line

MESSAGE = ChatMessage(bytes(16), 1_700_000_000_000, "ann", "hello")
STATUS = AuctionStatus("vase", 1, True, 120, "ann", True, 3, 1_700_000_000_000, 1_700_000_045_000, 0, 30_500)
CLOSED_STATUS = msgspec.structs.replace(STATUS, is_live=False, ended=1_700_000_045_000, remaining_ms=None)


def parse_chat_op(*tokens: str) -> Any:
    return CommandBuilder.from_tokens(ChatCli(), list(tokens)).build_op()


def parse_auction_op(*tokens: str) -> Any:
    app_cli = AuctionCli()
    app_cli.bidder = "ann"
    return CommandBuilder.from_tokens(app_cli, list(tokens)).build_op()


# Chat


def test_message_ids_are_unique() -> None:
    ids = {parse_chat_op("post", "hall", "hi").id for _ in range(1000)}
    assert len(ids) == 1000
    assert all(len(message_id) == 16 for message_id in ids)


def test_chat_commands_are_parsed() -> None:
    post = parse_chat_op("post", "hall", "hello there")
    assert isinstance(post, Post)
    assert (post.room, post.body) == ("hall", "hello there")
    assert parse_chat_op("history", "hall") == History("hall", -50, 50)
    assert parse_chat_op("history", "hall", "10") == History("hall", -10, 10)
    assert parse_chat_op("history", "hall", "10", "700") == History("hall", 700, 10)
    assert parse_chat_op("rooms") == Rooms()
    assert parse_chat_op("rooms", "m") == Rooms("m")
    assert parse_chat_op("remove", "hall") == RemoveRoom("hall")


@pytest.mark.parametrize(
    ("tokens", "message"),
    [
        (("post", "", "hi"), "room"),
        (("post", "x" * 65, "hi"), "1 to 64"),
        (("post", "hall", "x" * 2001), "1 to 2000 characters, got 2001"),
        (("history", "hall", "0"), "number from 1 to 100"),
        (("history", "hall", "5", "-1"), "position"),
        (("history", "a\x1b[2J"), "printable characters"),
    ],
)
def test_invalid_chat_command_is_rejected(tokens: tuple[str, ...], message: str) -> None:
    with pytest.raises(InputError, match=message):
        parse_chat_op(*tokens)


@pytest.mark.parametrize(
    ("result", "text", "succeeded"),
    [
        (Posted(4), "message 4", True),
        (Page(0, (), 0, 0), "no messages", True),
        (RoomList((), True), "no rooms", True),
        (Declined("new", "try later"), "rejected: try later", False),
    ],
)
def test_chat_result_formatting(result: ChatResult, text: str, succeeded: bool) -> None:
    app_cli = ChatCli()
    assert app_cli.format_result(Rooms(), result) == text
    assert app_cli.succeeded(Rooms(), result) is succeeded


def test_control_characters_in_messages_are_escaped() -> None:
    malicious = msgspec.structs.replace(MESSAGE, author="ev\x1b[31mil", body="\x1b]0;owned\x07hi\nthere")
    line = format_message(malicious)
    assert "\x1b" not in line and "\n" not in line and "\x07" not in line


def test_notes_describe_pagination_and_eviction() -> None:
    app_cli = ChatCli()
    page = Page(5, (MESSAGE,), 5, 9)
    assert app_cli.format_note(History("hall"), page) == "next page: history hall 100 6"
    assert "first 5 messages" in app_cli.format_note(History("hall"), Page(8, (MESSAGE,), 5, 9))
    assert app_cli.format_note(Rooms(), RoomList((RoomSummary("a", 0, 1, 0),), False)) == "next page: rooms a"
    assert app_cli.format_note(History("my room"), page) == "next page: history 'my room' 100 6"


def test_workload_is_reproducible_except_for_ids() -> None:
    options = {"room": "hall", "rooms": 3, "words": 4}
    first, second = ChatWorkload(1, 0, options), ChatWorkload(1, 0, options)
    pairs = [(first.next(), second.next()) for _ in range(50)]
    assert all((a.room, a.author, a.body) == (b.room, b.author, b.body) for a, b in pairs)
    assert len({op.id for pair in pairs for op in pair}) == 100
    assert {a.room for a, _ in pairs} == {"hall", "hall-1", "hall-2"}
    assert len(generate_body(Random(1), 5).split()) == 5


@pytest.mark.parametrize("op", [Post("hall", bytes(16), "ann", "hi"), History("hall"), Rooms("x")], ids=str)
def test_checker_decodes_chat_history(op: Any) -> None:
    app_cli, model = ChatCli(), ChatModel()
    assert model.decode_op(json.dumps(app_cli.op_to_json(op)).encode()) == op
    for result in (
        Posted(4),
        Page(0, (MESSAGE,), 0, 1),
        RoomList((RoomSummary("a", 0, 1, 5),), True),
        Declined("no", ""),
    ):
        assert model.decode_result(json.dumps(app_cli.result_to_json(result)).encode()) == result


# Auctions


def test_auction_commands_are_parsed() -> None:
    assert parse_auction_op("bid", "120") == Bid("auction", "ann", 120)
    assert parse_auction_op("bid", "1'000", "vase") == Bid("vase", "ann", 1000)
    assert parse_auction_op("bid", "-5") == Bid("auction", "ann", -5)
    assert parse_auction_op("status") == Status("auction", "ann")
    assert parse_auction_op("start") == Start("auction", 45_000)
    assert parse_auction_op("start", "vase", "2m") == Start("vase", 120_000)
    assert parse_auction_op("start", "vase", "open") == Start("vase", 0)
    assert parse_auction_op("close", "vase") == Close("vase")
    assert parse_auction_op("auctions") == Auctions()
    assert parse_auction_op("remove", "vase") == Remove("vase")


@pytest.mark.parametrize(
    ("tokens", "message"),
    [
        (("bid", "much"), "not an integer"),
        (("bid", "9" * 30), "out of range"),
        (("start", "vase", "45"), "duration"),
        (("start", "vase", "0s"), "greater than zero"),
        (("start", "x" * 65), "1 to 64"),
    ],
)
def test_invalid_auction_command_is_rejected(tokens: tuple[str, ...], message: str) -> None:
    with pytest.raises(InputError, match=message):
        parse_auction_op(*tokens)


@pytest.mark.parametrize(
    ("op", "result", "text", "succeeded"),
    [
        (Bid("a", "ann", 5), BidResult("success", 5, "ann", True), "success: 5 is the highest bid", True),
        (Bid("a", "ann", 5), BidResult("fail", 9, "", True, "low"), "fail: 5 is not above the highest bid, 9", False),
        (Bid("a", "ann", 5), BidResult("fail", 9, "", False, "over"), "fail: auction 'a' is closed", False),
        (Status("a"), Declined("unknown", "auction 'a' does not exist"), "rejected: auction 'a' does not exist", False),
        (Auctions(), AuctionList((), True), "no auctions", True),
    ],
)
def test_auction_result_formatting(op: AuctionOp, result: AuctionResult, text: str, succeeded: bool) -> None:
    app_cli = AuctionCli()
    assert app_cli.format_result(op, result) == text
    assert app_cli.succeeded(op, result) is succeeded


def test_status_includes_all_required_fields() -> None:
    text = format_status(STATUS)
    assert "vase: live, 30.5 s left, highest bid 120 by ann - you lead; started 1700000000" in text
    assert "vase: finished, won by ann with 120 - you have won; started 1700000000" in format_status(CLOSED_STATUS)
    no_bids = msgspec.structs.replace(CLOSED_STATUS, highest=0, bidder="", is_yours=False, bids=0)
    assert "finished, no bids; started" in format_status(no_bids)
    no_deadline = msgspec.structs.replace(STATUS, deadline=0, remaining_ms=None, is_yours=False)
    assert "live, no deadline, highest bid 120 by ann; started" in format_status(no_deadline)


@pytest.mark.parametrize(
    "op", [Start("a", 0), Bid("a", "b", 3), Status("a"), Close("a"), Auctions(), Remove("a")], ids=str
)
def test_checker_decodes_auction_history(op: AuctionOp) -> None:
    app_cli, model = AuctionCli(), AuctionModel()
    assert model.decode_op(json.dumps(app_cli.op_to_json(op)).encode()) == op
    for result in (
        BidResult("fail", 3, "b", True, "no"),
        STATUS,
        CLOSED_STATUS,
        AuctionList((STATUS,), True),
        Declined("no", ""),
    ):
        assert model.decode_result(json.dumps(app_cli.result_to_json(result)).encode()) == result


def test_amount_and_duration_parsing() -> None:
    assert parse_amount(" 1_000 ") == 1000
    assert parse_duration_ms("1.5s") == 1500
    with pytest.raises(ValueError, match="too long"):
        parse_duration_ms("99999999m")


class FakeClock:
    now = 1_700_000_020.0

    def __call__(self) -> float:
        return self.now


def test_countdown_uses_cluster_clock() -> None:
    clock = FakeClock()
    countdown = Countdown(clock)
    assert countdown.format_status("ann") == "not open yet"
    countdown.on_status(STATUS)  # The cluster reports 30.5 s remaining, while the local clock implies 25 s.
    assert countdown.get_remaining_s() == pytest.approx(30.5)
    clock.now += 10
    assert countdown.format_status("ann") == "open, 00:20.5 left, 120 by you"
    countdown.on_event(AuctionEvent("bid", 0, 1, 200, "bob", STATUS.deadline))
    assert countdown.format_status("ann") == "open, 00:20.5 left, 200 by bob"
    clock.now += 60
    assert countdown.format_status("ann") == "open, 00:00.0 left, 200 by bob", "only the log closes an auction"
    countdown.on_event(AuctionEvent("closed", 0, 1, 200, "bob", STATUS.deadline))
    assert countdown.format_status("bob") == "over, 200 by you, you have won"


def test_countdown_fits_narrow_terminal() -> None:
    app_cli = AuctionCli()
    countdown = Countdown(FakeClock())
    countdown.on_status(STATUS)
    app_cli.format_status_line = lambda: f"ann in auction: {countdown.format_status('ann')}"
    pool = SimpleNamespace(leader="node 1 at 127.0.0.1:7101", last_error="")
    assert "00:30.5 left" in format_toolbar(app_cli, cast(Any, pool), "local")[:40]


class FakeBidder:
    """A stub with the attributes that `build_report` reads."""

    def __init__(self, name: str, *attempts: tuple[int, str]) -> None:
        self.name = name
        self.attempts = [BidAttempt(name, amount, outcome) for amount, outcome in attempts]
        self.pool = SimpleNamespace(log=SimpleNamespace(reconnects={"closed": 1}))


def get_findings(final: AuctionStatus, *bidders: FakeBidder) -> list[str]:
    problems: list[str] = build_report(final, bidders)["findings"]  # type: ignore[arg-type]
    return problems


def test_report_detects_lost_bids_and_wrong_winner() -> None:
    bob = FakeBidder("bob", (50, "success"))
    assert get_findings(CLOSED_STATUS, FakeBidder("ann", (120, "success")), bob) == []
    assert get_findings(CLOSED_STATUS, FakeBidder("ann", (120, "unknown")), bob) == [], "an unacknowledged bid may win"
    assert get_findings(CLOSED_STATUS, FakeBidder("ann", (120, "failed")), bob), "a rejected request was not applied"
    assert get_findings(CLOSED_STATUS, FakeBidder("ann", (120, "fail")), bob) == [
        "ann won with 120, but that bid failed or was never placed"
    ]
    assert get_findings(CLOSED_STATUS, FakeBidder("ann", (120, "success")), FakeBidder("bob", (130, "success"))) == [
        "the acknowledged bid 130 by bob was lost"
    ]
    assert get_findings(CLOSED_STATUS, FakeBidder("ann", (120, "success")), FakeBidder("bob", (120, "success"))) == [
        "120 succeeded more than once: ann, bob"
    ]
    assert get_findings(STATUS, FakeBidder("ann", (120, "success"))) == ["the auction is still open"]


# Options and terminal output


@pytest.mark.parametrize(
    ("command_line", "expected"),
    [
        pytest.param("-c a.yml", "--config a.yml", id="configuration"),
        pytest.param("-c=a.yml talk", "--config a.yml talk", id="with an equals sign"),
        pytest.param("talk -loss 0.1 -timeout 0.5", "talk --loss 0.1 --read-timeout 0.5s", id="loss and timeout"),
        pytest.param("talk -timeout 300ms", "talk --read-timeout 300ms", id="explicit unit"),
        pytest.param("-manual -uid 3", "--manual --name 3", id="manual and uid"),
        pytest.param("-client_n 4 --bench", "--clients 4 --bench", id="number of clients"),
        pytest.param("post hall -- -c", "post hall -- -c", id="after the separator"),
        pytest.param("-c", "--config", id="missing value"),
    ],
)
def test_chat_option_aliases(command_line: str, expected: str) -> None:
    assert expand_aliases(command_line.split(), CHAT_ALIASES) == expected.split()


@pytest.mark.parametrize(
    ("command_line", "bidder"),
    [("2", "2"), ("2 -c a.yml", "2"), ("--node 1 -v 2", "2"), ("2 bid 5", "2"), ("--node 1 bid 5", "ann")],
)
def test_auction_client_accepts_an_id_argument(command_line: str, bidder: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AUCTION_CLI, "bidder", "ann")
    monkeypatch.setattr(AUCTION_CLI, "_has_explicit_name", False)
    auction_cli.make_context("auctionclient", command_line.split())
    assert AUCTION_CLI.bidder == bidder


def test_auction_option_aliases() -> None:
    assert expand_aliases(["-id", "ann", "bid", "5"], AUCTION_ALIASES) == ["--id", "ann", "bid", "5"]
    assert expand_aliases(["-x", "1"], {"-x": OptionAlias("--long", has_value=False)}) == ["--long", "1"]


@pytest.mark.parametrize("cli", [chat_cli, auction_cli], ids=["chat", "auction"])
def test_every_command_has_help(cli: Any) -> None:
    runner = CliRunner()
    result = runner.invoke(cli, ["-h"])
    assert result.exit_code == 0
    for name in cli.commands:
        assert name in result.output
        assert runner.invoke(cli, [name, "-h"]).exit_code == 0


def test_invalid_name_or_loss_is_rejected(tmp_path: Path) -> None:
    runner = CliRunner()
    result = runner.invoke(chat_cli, ["--name", "\x1b", "rooms", "--endpoints", "127.0.0.1:1"])
    assert result.exit_code == 2
    assert "invalid name" in result.output
    result = runner.invoke(chat_cli, ["post", "hall", "hello", "--name", "\x1b"])
    assert "invalid name" in result.output
    result = runner.invoke(auction_cli, ["status", "--loss", "2", "--endpoints", "127.0.0.1:1"])
    assert result.exit_code == 2


@pytest.mark.parametrize(
    ("cli", "option", "command"),
    [
        pytest.param(chat_cli, "--name", ["rooms"], id="chat"),
        pytest.param(auction_cli, "--id", ["auctions"], id="auction"),
    ],
)
def test_name_option_overrides_environment(
    cli: Any, option: str, command: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The environment variables are invalid, so using one produces an error."""
    monkeypatch.setenv("PAXOS_NAME", "\x1b")
    monkeypatch.setenv("PAXOS_ID", "\x1b")
    runner = CliRunner()
    invalid_loss = ["--loss", "2"]  # Also invalid, but validated after the name.
    assert f"'{option}'" in runner.invoke(cli, [*command, *invalid_loss]).output
    assert "'--loss'" in runner.invoke(cli, [option, "ann", *command, *invalid_loss]).output


@pytest.mark.parametrize(
    ("is_terminal", "lines"),
    [
        pytest.param(True, ["is Barbara", "there today"], id="terminal"),
        pytest.param(False, ["is Barbara there today"], id="pipe"),
    ],
)
def test_long_lines_wrap_only_on_terminal(is_terminal: bool, lines: list[str]) -> None:
    out = io.StringIO()
    out.isatty = lambda: is_terminal  # type: ignore[method-assign]
    print_line(Console(file=out, width=14, force_terminal=True), Text("is Barbara there today"))
    assert [line.rstrip() for line in out.getvalue().splitlines()] == lines


@pytest.mark.parametrize(
    "line", ["talk -manual -uid ann", "-manual talk", "post hall hello -manual", "--bench -manual"]
)
def test_manual_mode_is_not_combined_with_a_command(line: str) -> None:
    arguments = expand_aliases(["--endpoints", "a:1", "--plaintext", *line.split()], CHAT_ALIASES)
    result = CliRunner().invoke(chat_cli, arguments)
    assert result.exit_code == 2
    assert "run: chatclient --manual" in result.stderr
