"""Commands, output formatting and the benchmark workload for `auctionclient`."""

import os
from collections.abc import Callable, Mapping
from random import Random
from typing import Any, Final

import click

from paxos_twisted.apps.auction.limits import (
    AUCTION_BIDDER_CHARACTERS_MAX,
    AUCTION_DURATION_MS_MAX,
    AUCTION_NAME_CHARACTERS_MAX,
    DEFAULT_DURATION_MS,
)
from paxos_twisted.apps.cli import AppCli, BenchOption, CliArgument, CliCommand, InputError, is_inherited_from_env
from paxos_twisted.apps.reserved import TEST_PREFIX
from paxos_twisted.common.names import is_valid_name
from paxos_twisted.common.parsing import parse_duration
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.time_format import format_time
from paxos_twisted.common.words import format_command
lazy from paxos_twisted.api import Declined
lazy from paxos_twisted.apps.auction.operations import (
    DEFAULT_AUCTION,
    AuctionOp,
    AuctionResult,
    Auctions,
    Bid,
    Close,
    Remove,
    Start,
    Status,
    explain_failed_bid,
)
lazy from paxos_twisted.apps.auction.state_machine import AuctionList, AuctionStatus, BidResult

INTEGER_MAX: Final = 2**63 - 1
"""The largest integer in the wire format. The state machine enforces its own, lower limit."""

BENCH_AUCTION: Final = f"{TEST_PREFIX}bench"
"""The auction that the benchmark restarts and bids in, unless it is given another."""

BIDDERS_AUCTION: Final = f"{TEST_PREFIX}bidders"
"""The same for the automatic bidders. They run until it closes, which the benchmark's auction never does."""

SLASH_COMMANDS: Final = {
    "/start": "start the auction: /start 45s, or /start open for no deadline",
    "/close": "close the auction",
    "/auctions": "list the auctions",
    "/join": "switch to another auction",
    "/help": "list the commands",
    "/quit": "exit (or press Ctrl-D)",
}
"""The commands of the interactive screen, with their help text."""


def parse_auction_name(text: str) -> str:
    """Parse an auction name.

    Raises:
        ValueError: The name is empty, too long or contains unprintable characters.
    """
    name = text.strip()
    if not 0 < len(name) <= AUCTION_NAME_CHARACTERS_MAX or not is_valid_name(name):
        raise ValueError(
            f"invalid auction name {text!r}: expected 1 to {AUCTION_NAME_CHARACTERS_MAX} printable characters"
        )
    return name


def parse_amount(text: str) -> int:
    """Parse a bid amount, ignoring the digit separators `_` and `'`.

    Raises:
        ValueError: The text is not a 64-bit integer.
    """
    try:
        number = int(text.strip().replace("_", "").replace("'", ""))
    except ValueError:
        raise ValueError(f"{text.strip()!r} is not an integer") from None
    if abs(number) > INTEGER_MAX:
        raise ValueError(f"{text.strip()} is out of range")
    return number


def parse_duration_ms(text: str) -> int:
    """Parse an auction's duration into milliseconds, returning 0 for "open" (no deadline).

    Raises:
        ValueError: The duration is malformed, zero or too long.
    """
    if text.strip() == "open":
        return 0
    try:
        duration = parse_duration(text.strip(), AUCTION_DURATION_MS_MAX)
    except ValueError as error:
        raise ValueError(f"{error}; use 'open' for no deadline") from None
    if not duration:
        raise ValueError("must be greater than zero; use 'open' for no deadline")
    return duration


def _parse_bidder(text: str) -> str:
    if not 0 < len(text) <= AUCTION_BIDDER_CHARACTERS_MAX or not is_valid_name(text):
        raise ValueError(
            f"invalid bidder ID {text!r}: expected 1 to {AUCTION_BIDDER_CHARACTERS_MAX} printable characters"
        )
    return text


AUCTION_ARGUMENT: Final = CliArgument("auction", "auction", parse_auction_name)


class AuctionCli(AppCli):
    """The command-line interface of the auction application."""

    application = "auction"
    unit = "operation"
    service_name = "the auction"
    intro = "Client for the replicated auction service."
    examples = (
        ("--id ann", "bid interactively"),
        ("start", "start a 45-second auction"),
        ("bid 120", "place one bid"),
        ("status", "show the highest bid and the time remaining"),
        ("bidders --count 50", "run 50 automatic bidders"),
    )
    example = "bid 120"
    rejected_key = "rejected_by_auction"
    commands: tuple[CliCommand, ...]

    def __init__(self) -> None:
        self.auction = DEFAULT_AUCTION
        self.bidder = self._process_name = f"{os.environ.get('USER') or 'bidder'}-{os.getpid()}"
        self._has_explicit_name = False
        self.has_explicit_auction = False
        """Whether `--auction` was given. Otherwise, generated bids stay out of real auctions."""
        self.format_status_line: Callable[[], str] = lambda: ""
        """A callback, set by the interactive screen, that returns the auction status for the toolbar."""
        self.commands = (
            CliCommand(
                "bid",
                (CliArgument("amount", "amount", parse_amount),),
                self.make_bid,
                "Bid AMOUNT in AUCTION.",
                "place a bid",
                optional=(AUCTION_ARGUMENT,),
            ),
            CliCommand(
                "status",
                (),
                self.make_status,
                "Print the status of AUCTION, and whether you lead or have won.",
                "show the status",
                optional=(AUCTION_ARGUMENT,),
            ),
            CliCommand(
                "start",
                (),
                self.make_start,
                f"Start AUCTION for DURATION. The default is {DEFAULT_DURATION_MS // 1000}s; use 'open' for no "
                "deadline.",
                "start an auction",
                optional=(AUCTION_ARGUMENT, CliArgument("duration", "duration", parse_duration_ms)),
            ),
            CliCommand(
                "close", (), self.make_close, "Close AUCTION now.", "close an auction", optional=(AUCTION_ARGUMENT,)
            ),
            CliCommand(
                "auctions",
                (),
                Auctions,
                "List the auctions, optionally starting after AFTER.",
                "list the auctions",
                optional=(CliArgument("after", "start after", str),),
            ),
            CliCommand(
                "remove",
                (AUCTION_ARGUMENT,),
                _make_remove,
                "Remove AUCTION, which must be closed.",
                "remove a closed auction",
            ),
        )

    @property
    def completions(self) -> dict[str, str]:
        return dict(SLASH_COMMANDS)

    def format_toolbar(self) -> str:
        return self.format_status_line()

    # Operations

    def make_bid(self, amount: int, auction: str | None = None) -> Bid:
        """Build a bid by this client's bidder, by default in the current auction."""
        return Bid(auction or self.auction, self.bidder, amount)

    def make_status(self, auction: str | None = None) -> Status:
        """Build a status query on behalf of this client's bidder."""
        return Status(auction or self.auction, self.bidder)

    def make_start(self, auction: str | None = None, duration: int = DEFAULT_DURATION_MS) -> Start:
        """Build an operation that starts an auction lasting `duration` milliseconds."""
        return Start(auction or self.auction, duration)

    def make_close(self, auction: str | None = None) -> Close:
        """Build an operation that closes an auction immediately."""
        return Close(auction or self.auction)

    def make_repeatable(self, op: AuctionOp, idempotency_key: str) -> AuctionOp:
        if isinstance(op, Bid | Status) and op.bidder == self._process_name:
            raise InputError("--idempotency-key requires --id, because the default bidder name differs in each process")
        return op

    # Results

    def format_result(self, op: AuctionOp, result: AuctionResult) -> str:
        match result:
            case BidResult(outcome="success"):
                return f"success: {result.highest} is the highest bid"
            case BidResult():
                return f"{result.outcome}: {escape_control_chars(explain_failed_bid(op, result))}"
            case AuctionStatus():
                return format_status(result)
            case AuctionList(auctions=auctions):
                return "\n".join(format_status(status) for status in auctions) or "no auctions"
            case Declined():
                return f"rejected: {escape_control_chars(result.text)}"

    def format_note(self, op: AuctionOp, result: AuctionResult) -> str:
        """Return the command for the next page of a truncated listing."""
        if isinstance(result, AuctionList) and not result.is_last_page:
            return f"next page: {format_command('auctions', [result.auctions[-1].name])}"
        return ""

    # Options

    def add_command_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        """Add `--id`. Subcommands take the auction as a positional argument."""
        help_text = "Bidder name. Default: the authenticated user, or $USER-PID.  [env: PAXOS_ID]"
        option = click.option(
            "--id", "bidder_id", callback=self._store_option, expose_value=False, envvar="PAXOS_ID", help=help_text
        )
        return option(command)

    def add_identity_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        """Add `--id` and `--auction` to a command that has no auction argument."""
        help_text = f"Auction to join.  [default: {DEFAULT_AUCTION}; for random bids, one under {TEST_PREFIX}]"
        option = click.option(
            "--auction", "current_auction", callback=self._store_option, expose_value=False, help=help_text
        )
        return option(self.add_command_options(command))

    def set_default_user(self, user: str) -> None:
        if not self._has_explicit_name:
            self.bidder = user

    def _store_option(self, context: click.Context, option: click.Parameter, value: str | None) -> None:
        if value is None or is_inherited_from_env(context, option):
            return
        try:
            if option.name == "current_auction":
                self.auction = parse_auction_name(value)
                self.has_explicit_auction = True
            else:
                self.bidder = _parse_bidder(value)
                self._has_explicit_name = True
        except ValueError as error:
            raise click.BadParameter(str(error)) from error

    def add_bench_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        share_option = click.option(
            "--status-share",
            type=click.FloatRange(0, 100),
            default=20,
            show_default=True,
            cls=BenchOption,
            help="Bench: percentage of status queries; the rest are bids.",
        )
        return self.add_identity_options(share_option(command))

    def pop_workload_options(self, params: dict[str, Any]) -> Mapping[str, Any]:
        is_real = params.pop("real_data", False) or self.has_explicit_auction
        return {"auction": self.auction if is_real else BENCH_AUCTION, "status_share": params.pop("status_share")}

    def make_workload(self, seed: int, process: int, options: Mapping[str, Any]) -> AuctionWorkload:
        return AuctionWorkload(seed, process, options)


class AuctionWorkload:
    """A mix of status queries and bids that rise at a similar rate for all clients, so that many bids compete."""

    def __init__(self, seed: int, process: int, options: Mapping[str, Any]) -> None:
        self._rng = Random(f"{seed}/{process}")
        self._bidder = f"client-{process + 1}"
        self._auction = options["auction"]
        self._status_share = options["status_share"] / 100
        self._amount = 0
        # Without a restart, the highest bid of an earlier run would make most bids fail. The restart is part of the
        # workload so that the history includes it.
        restarts = self._auction == BENCH_AUCTION and not process
        self._setup = [Close(BENCH_AUCTION), Start(BENCH_AUCTION, 0)] if restarts else []

    def next(self) -> AuctionOp:
        if self._setup:
            return self._setup.pop(0)
        if self._rng.random() < self._status_share:
            return Status(self._auction, self._bidder)
        self._amount += self._rng.randrange(1, 20)
        return Bid(self._auction, self._bidder, self._amount)


def format_status(status: AuctionStatus) -> str:
    """Format an auction's status as one line."""
    name = escape_control_chars(status.name)
    bidder = escape_control_chars(status.bidder)
    highest = f"highest bid {status.highest} by {bidder}" if status.highest else "no bids"
    started = f"started {status.started // 1000} ({format_time(status.started)})"
    if not status.is_live:
        won_suffix = " - you have won" if status.is_yours else ""
        result = f"won by {bidder} with {status.highest}" if status.highest else "no bids"
        return f"{name}: finished, {result}{won_suffix}; {started}"
    remaining = f"{status.remaining_ms / 1000:.1f} s left" if status.remaining_ms is not None else "no deadline"
    lead_suffix = " - you lead" if status.is_yours else ""
    return f"{name}: live, {remaining}, {highest}{lead_suffix}; {started}"


def _make_remove(auction: str) -> Remove:
    return Remove(auction)
