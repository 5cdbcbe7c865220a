"""The interactive auction screen, with live bids and a countdown in the toolbar."""

import json
import re
from collections.abc import Callable, Sequence
from time import monotonic

from rich.console import Console
from rich.text import Text

from paxos_twisted.api import Declined
from paxos_twisted.apps.auction.cli import (
    SLASH_COMMANDS,
    AuctionCli,
    format_status,
    parse_amount,
    parse_auction_name,
    parse_duration_ms,
)
from paxos_twisted.apps.auction.operations import Auctions, Bid
from paxos_twisted.apps.auction.state_machine import AuctionEvent, AuctionStatus
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.time_format import format_time_of_day
from paxos_twisted_client.cli.manual.slash_commands import split_slash_command
from paxos_twisted_client.cli.manual.terminal import PromptCanceledError, Terminal, is_comment, print_line
from paxos_twisted_client.cli.outcomes import (
    EXIT_OK,
    EXIT_USAGE,
    format_outcome,
    get_exit_code,
    outcome_to_json,
)
from paxos_twisted_client.cli.reactor import execute, submit
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.incarnation import RECOVERED
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import OK, UNKNOWN, Request
from paxos_twisted_client.core.subscription import Subscription

_INTEGER = re.compile(r"[+-]?\d[\d_']*")
_AMOUNT = re.compile(r"\d")
"""Any digit may belong to an amount, as in `1,000`, `$5` or `bid 100`. No rule can tell `usd50` from a name."""


class AuctionScreen:
    """Manual mode for one bidder. An integer places a bid, and other input queries the status."""

    def __init__(
        self, app_cli: AuctionCli, pool: Pool, terminal: Terminal, out: Console, err: Console, *, is_json: bool = False
    ) -> None:
        self._app_cli = app_cli
        self._pool = pool
        self._executor = RequestExecutor(pool)
        self._terminal = terminal
        self._out = out
        self._err = err
        self._is_json = is_json
        self._subscription: Subscription | None = None
        self._own_bids: set[int] = set()  # Amounts bid here, whose events would duplicate the replies.
        self._countdown: Countdown = Countdown(monotonic)
        self._exit_code = EXIT_OK
        self._has_quit = False

    async def run(self) -> int:
        """Process input until it ends. Return 0 on a terminal, or the highest exit code for piped input."""
        terminal = self._terminal
        if terminal.is_interactive:
            self._show_notice("Enter an integer to bid, or anything else for the status. Type /help or /quit.")
            self._join(self._app_cli.auction)
        while not self._has_quit:
            try:
                line = await terminal.read_command()
            except PromptCanceledError:
                continue
            if line is None:
                break
            if terminal.is_interactive or not is_comment(line):
                await self._handle_line(line.strip())
        if self._subscription is not None:
            self._subscription.close()
        return EXIT_OK if terminal.is_interactive else self._exit_code

    def show_connection_notice(self, text: str) -> None:
        self._show_notice(f"({text})")

    # Input

    async def _handle_line(self, line: str) -> None:
        app_cli = self._app_cli
        try:
            name, argument = split_slash_command(line, SLASH_COMMANDS, with_argument=("/join", "/start"))
            if name == "/quit":
                self._has_quit = True
            elif name == "/help":
                for command, help_text in SLASH_COMMANDS.items():
                    self._show(Text.assemble("  ", (f"{command:<10}", "bold"), help_text))
            elif name == "/join":
                self._join(parse_auction_name(argument))
            elif name == "/start":
                await self._execute(
                    app_cli.make_start(None, parse_duration_ms(argument)) if argument.strip() else app_cli.make_start()
                )
            elif name == "/close":
                await self._execute(app_cli.make_close())
            elif name == "/auctions":
                await self._execute(Auctions())
            elif _INTEGER.fullmatch(line):
                await self._execute(app_cli.make_bid(parse_amount(line)))
            else:
                await self._execute(app_cli.make_status())
                if _AMOUNT.search(line):  # The status alone would let the user believe that the bid had been placed.
                    self._show_error(f"no bid was placed: {line!r} is not an integer; write only digits, as in 1000")
        except ValueError as error:
            self._show_error(str(error))

    async def _execute(self, op: object) -> None:
        if isinstance(op, Bid):
            self._own_bids.add(op.amount)
        request = await execute(self._executor, op)
        if request.outcome != OK and isinstance(op, Bid):
            self._own_bids.discard(op.amount)  # There was no result, so show the bid's event if it arrives.
        self._exit_code = max(self._exit_code, get_exit_code(self._app_cli, request))
        if isinstance(request.result, AuctionStatus) and request.result.name == self._app_cli.auction:
            self._countdown.on_status(request.result)
        if self._is_json:
            self._out.file.write(json.dumps(outcome_to_json(self._app_cli, request, self._pool.leader)) + "\n")
            self._out.file.flush()
            return
        print_line(self._out, Text(format_outcome(self._app_cli, request), style=self._choose_style(request)))

    def _choose_style(self, request: Request) -> str:
        if request.outcome == UNKNOWN:
            return "magenta"
        if request.outcome != OK:
            return "red"
        if isinstance(request.op, Bid):
            return "green" if self._app_cli.succeeded(request.op, request.result) else "yellow"
        return "" if self._app_cli.succeeded(request.op, request.result) else "red"

    # Auction events

    def _on_subscription_error(self, reason: str, text: str) -> None:
        if reason == RECOVERED:
            self._show_notice(f"{text}; reloading")
            self._join(self._app_cli.auction)
        elif reason != "closed":
            self._show_notice(f"no longer receiving updates: {text}")

    def _join(self, auction: str) -> None:
        if self._subscription is not None:
            self._subscription.close()
        self._app_cli.auction = auction
        self._countdown = Countdown(monotonic)
        self._own_bids.clear()
        submit(self._executor, self._app_cli.make_status(), self._on_status)
        self._subscription = self._pool.subscribe(
            auction, -1, self._on_events, self._on_gap, on_error=self._on_subscription_error
        )
        app_cli = self._app_cli
        countdown = self._countdown

        app_cli.format_status_line = lambda: (
            f"{app_cli.bidder} in {escape_control_chars(app_cli.auction)}: {countdown.format_status(app_cli.bidder)}"
        )

    def _on_status(self, request: Request) -> None:
        if isinstance(request.result, AuctionStatus):
            self._countdown.on_status(request.result)
            self._show_notice(format_status(request.result))
        elif isinstance(request.result, Declined):
            self._show_notice(f"{escape_control_chars(request.result.text)}; use /start to create it")
        else:
            self._show_notice(format_outcome(self._app_cli, request))

    def _on_events(self, first: int, events: Sequence[AuctionEvent]) -> None:
        is_live_update = self._countdown.has_initial_events
        for event in events:
            self._countdown.on_event(event)
            if is_live_update and not self._is_own_bid(event):
                self._show(self._format_event(event))
        self._countdown.has_initial_events = True

    def _on_gap(self, first: int, stop: int) -> None:
        self._show_notice(f"missed {stop - first} events that are no longer retained")

    def _is_own_bid(self, event: AuctionEvent) -> bool:
        """Return whether `event` is a bid placed from this screen, whose reply is shown instead."""
        return event.kind == "bid" and event.bidder == self._app_cli.bidder and event.highest in self._own_bids

    def _format_event(self, event: AuctionEvent) -> Text:
        is_own_bid = event.bidder == self._app_cli.bidder
        style = "bold"
        match event.kind:
            case "started":
                text = "the auction is open"
            case "bid":
                text = f"{event.highest} by {'you' if is_own_bid else escape_control_chars(event.bidder)}"
                style = "cyan"
            case _ if not event.highest:
                text = "the auction is over: no bids"
            case _ if is_own_bid:
                text = f"the auction is over: you have won with {event.highest}"
                style = "bold green"
            case _:
                text = f"the auction is over: {escape_control_chars(event.bidder)} has won with {event.highest}"
        return Text(f"{format_time_of_day(event.timestamp_ms)} {text}", style=style)

    # Output

    def _show_notice(self, text: str) -> None:
        self._show(Text(text, style="dim"))

    def _show_error(self, text: str) -> None:
        self._exit_code = max(self._exit_code, EXIT_USAGE)
        self._show(Text(self._terminal.locate(text), style="red"))

    def _show(self, line: Text) -> None:
        console = self._out if self._terminal.is_interactive else self._err
        self._terminal.print_above_prompt(lambda: print_line(console, line))


class Countdown:
    """A local estimate of an auction's status between updates, used only for display."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.has_initial_events = False
        self._is_live: bool | None = None
        self._highest = 0
        self._bidder = ""
        self._deadline = 0
        # Cluster time minus local monotonic time. The local wall clock stands in until a status arrives.
        self._skew_ms = to_wall_time_ns(0) / 1e6

    def on_status(self, status: AuctionStatus) -> None:
        """Update the state and the clock offset from a status reply."""
        self._is_live = status.is_live
        self._highest = status.highest
        self._bidder = status.bidder
        self._deadline = status.deadline
        if status.remaining_ms is not None:
            self._skew_ms = status.deadline - status.remaining_ms - self._now() * 1000

    def on_event(self, event: AuctionEvent) -> None:
        """Update the state from a subscription event."""
        self._is_live = event.kind != "closed"
        self._highest = event.highest
        self._bidder = event.bidder
        self._deadline = event.deadline

    def get_remaining_s(self) -> float | None:
        """Return the seconds until the deadline, or None if there is no deadline."""
        if not self._deadline:
            return None
        return max(self._deadline - self._now() * 1000 - self._skew_ms, 0) / 1000

    def format_status(self, bidder: str) -> str:
        """Return the toolbar text from the perspective of `bidder`."""
        if self._is_live is None:
            return "not open yet"
        is_leading = self._bidder == bidder
        highest = (
            f"{self._highest} by {'you' if is_leading else escape_control_chars(self._bidder)}"
            if self._highest
            else "no bids"
        )
        if not self._is_live:
            return f"over, {highest}" + (", you have won" if is_leading and self._highest else "")
        remaining_s = self.get_remaining_s()
        time_left = "" if remaining_s is None else f"{int(remaining_s // 60):02}:{remaining_s % 60:04.1f} left, "
        return f"open, {time_left}{highest}"
