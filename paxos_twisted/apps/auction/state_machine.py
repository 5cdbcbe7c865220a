"""The auction state machine: concurrent auctions that close at a deadline or manually.

An auction's clock is the latest time that it has seen, so it never goes backward, even across leader changes. The first
command at or after the deadline closes the auction. Usually this is the timer. A reported result is therefore final: no
bid later in the log can succeed.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Annotated, Literal

from paxos_twisted.api import (
    Application,
    InvalidRow,
    Message,
    Meta,
    MetricSpec,
    MetricsProvider,
    Record,
    Rejected,
    Table,
    Topics,
    are_valid_counters,
    command,
    is_valid_name,
    query,
    replace,
)
from paxos_twisted.apps.auction.limits import (
    AUCTION_BID_MAX,
    AUCTION_BIDDER_CHARACTERS_MAX,
    AUCTION_DURATION_MS_MAX,
    AUCTION_EVENTS_MAX,
    AUCTION_NAME_CHARACTERS_MAX,
    AUCTIONS_LISTED_MAX,
    AUCTIONS_MEASURED_MAX,
    DEFAULT_DURATION_MS,
)

AuctionName = Annotated[str, Meta(min_length=1, max_length=AUCTION_NAME_CHARACTERS_MAX)]
Bidder = Annotated[str, Meta(max_length=AUCTION_BIDDER_CHARACTERS_MAX)]
Duration = Annotated[int, Meta(ge=0, le=AUCTION_DURATION_MS_MAX)]
Outcome = Literal["success", "fail", "exception"]
EventKind = Literal["started", "bid", "closed"]


class BidResult(Message):
    """The result of a bid."""

    outcome: Outcome
    """The bid's outcome.

    "success" means that it is the highest bid, "fail" that it is too low or too late, and "exception" that the auction
    does not exist or the amount is invalid.
    """
    highest: int
    bidder: str
    """The highest bidder, or "" before the first bid."""
    is_live: bool
    error: str = ""
    """The error code of an unsuccessful bid: "unknown", "amount", "over" or "low"."""

    @property
    def is_declined(self) -> bool:
        return self.outcome != "success"


class AuctionStatus(Message):
    """The status of an auction. All timestamps are Unix milliseconds."""

    name: str
    edition: int
    """A counter that starts at 1 and increases with each restart."""
    is_live: bool
    highest: int
    """The highest bid, or 0 before the first bid."""
    bidder: str
    is_yours: bool
    """Whether the bidder named in the query has the highest bid."""
    bids: int
    """The number of successful bids."""
    started: int
    deadline: int
    """The scheduled closing time, or 0 for no deadline."""
    ended: int
    """The actual closing time, or 0 while the auction is open."""
    remaining_ms: int | None
    """The time remaining at the time of the query, or None if the auction is closed or has no deadline."""


class AuctionList(Message):
    """One page of auctions, sorted by name."""

    auctions: tuple[AuctionStatus, ...]
    is_last_page: bool


class AuctionEvent(Record, gc=False):
    """An event delivered to an auction's subscribers."""

    kind: EventKind
    timestamp_ms: int
    """The time of the event on the auction's clock."""
    edition: int
    highest: int
    bidder: Bidder
    deadline: int


class Auction(Record, gc=False):
    """The stored state of an auction. See `AuctionStatus` for the fields."""

    edition: int
    started: int
    deadline: int
    ended: int
    clock: int
    """The latest time that the auction has seen. While it is open, that is before the deadline."""
    highest: Annotated[int, Meta(ge=0, le=AUCTION_BID_MAX)] = 0
    bidder: Bidder = ""
    bids: int = 0


class AuctionHouse(Application, MetricsProvider):
    """All auctions. Any user may query them, and bid under their own name."""

    name = "auction"
    metrics = (
        MetricSpec("auction_open_auctions", "Open auctions, among the first 10,000 by name."),
        MetricSpec("auction_auctions", "Auctions, both open and closed."),
        MetricSpec("auction_highest_bid", "Highest bid in any open auction, or 0 if there is none."),
        MetricSpec("auction_end_timestamp_seconds", "Earliest deadline of any open auction, or 0 if there is none."),
        MetricSpec(
            "auction_bids_total",
            "Total bids applied since this node started, by outcome.",
            "outcome",
            ("success", "fail", "exception"),
        ),
    )

    def __init__(self) -> None:
        self.events = Topics("events", AuctionEvent, keep=AUCTION_EVENTS_MAX, permissions=(), prefix="")
        self.catalog = Table("auctions", str, Auction, validate=False)

    @command(keys="name", permissions="auctioneer", cost=4)
    def start(self, name: AuctionName, duration_ms: Duration = DEFAULT_DURATION_MS) -> AuctionStatus:
        """Start an auction, or restart a closed one as its next edition. A duration of 0 means no deadline."""
        previous = self._advance(name) if name in self.catalog else None
        if previous is not None and not previous.ended:
            raise Rejected("open", f"auction '{name}' is open; close it before you restart it")
        if not is_valid_name(name):
            raise Rejected("name", f"auction name {name!a} contains unprintable characters")
        now_ms = max(self.context.now_ms, 1)  # In `ended`, 0 means open.
        deadline = duration_ms and now_ms + duration_ms
        if deadline:
            self.context.schedule(deadline, AuctionHouse.expire, name)
        edition = 1 if previous is None else previous.edition + 1
        return _make_status(name, self._announce("started", name, Auction(edition, now_ms, deadline, 0, now_ms)))

    @command(keys="name", permissions="speak-as {bidder}", cost=2)
    def bid(self, name: AuctionName, bidder: Bidder, amount: int) -> BidResult:
        """Place a bid, which must exceed the highest one."""
        if name not in self.catalog:
            result = BidResult("exception", 0, "", False, "unknown")
        else:
            auction = self._advance(name)
            if not 0 < amount <= AUCTION_BID_MAX:
                result = BidResult("exception", auction.highest, auction.bidder, not auction.ended, "amount")
            elif auction.ended or amount <= auction.highest:
                error = "over" if auction.ended else "low"
                result = BidResult("fail", auction.highest, auction.bidder, not auction.ended, error)
            else:
                self._announce("bid", name, replace(auction, highest=amount, bidder=bidder, bids=auction.bids + 1))
                result = BidResult("success", amount, bidder, True)
        self.counts[result.outcome] += 1
        return result

    @command(keys="name", permissions=(), cost=2, grows=False)
    def status(self, name: AuctionName, bidder: Bidder = "") -> AuctionStatus:
        """Return an auction's status for `bidder`. This is not a query, because it closes an expired auction."""
        return _make_status(name, self._advance(name), bidder)

    @command(keys="name", permissions="auctioneer", cost=2, grows=False)
    def close(self, name: AuctionName) -> AuctionStatus:
        """Close an auction now. This has no effect on a closed one."""
        auction = self._advance(name)
        return _make_status(name, auction if auction.ended else self._finish(name, auction))

    @command(keys="name", internal=True)
    def expire(self, name: AuctionName) -> None:
        """Close an auction at its deadline [rule 83]."""
        self._advance(name)

    @command(permissions="auctioneer", cost=20, grows=False)
    def remove(self, name: AuctionName) -> AuctionStatus:
        """Delete a closed auction."""
        auction = self._advance(name)
        if not auction.ended:
            raise Rejected("open", f"auction '{name}' is open; close it before you remove it")
        del self.catalog[name], self.events[name]
        return _make_status(name, auction)

    @query(permissions=(), cost=60)
    def auctions(self, after: Annotated[str, Meta(max_length=AUCTION_NAME_CHARACTERS_MAX)] = "") -> AuctionList:
        """Return one page of the auctions whose names sort after `after`."""
        rows = (row for row in self.catalog.scan(after) if row[0] != after)
        now_ms = self.context.now_ms
        page = [_make_status(name, auction, "", now_ms) for name, auction in islice(rows, AUCTIONS_LISTED_MAX)]
        return AuctionList(tuple(page), next(rows, None) is None)

    def _advance(self, name: str) -> Auction:
        """Advance an auction's clock, close the auction if it has expired, and return it."""
        if (auction := self.catalog.get(name)) is None:
            raise Rejected("unknown", f"auction '{name}' does not exist")
        if not auction.ended and (now_ms := self.context.now_ms) > auction.clock:
            self.catalog[name] = auction = replace(auction, clock=now_ms)
            if 0 < auction.deadline <= now_ms:
                return self._finish(name, auction)
        return auction

    def _finish(self, name: str, auction: Auction) -> Auction:
        self.context.cancel(auction.deadline, AuctionHouse.expire, name)
        ended = min(auction.clock, auction.deadline or auction.clock)
        return self._announce("closed", name, replace(auction, ended=ended))

    def _announce(self, kind: EventKind, name: str, auction: Auction) -> Auction:
        """Store an auction, publish the change, and return the auction."""
        self.catalog[name] = auction
        time_ms = auction.ended or auction.clock
        self.events[name].publish(
            AuctionEvent(kind, time_ms, auction.edition, auction.highest, auction.bidder, auction.deadline)
        )
        return auction

    def on_import(self) -> None:
        """Set the timers of the open auctions, in case the rows did not include them."""
        for name, auction in self.catalog.items():
            if auction.deadline and not auction.ended:
                self.context.schedule(auction.deadline, AuctionHouse.expire, name)

    def collect_metrics(self) -> tuple[float | dict[str, int], ...]:
        sample = islice(self.catalog.unordered_items(), AUCTIONS_MEASURED_MAX)
        live = [auction for _, auction in sample if not auction.ended]
        highest = max((auction.highest for auction in live), default=0)
        next_deadline_s = min((auction.deadline for auction in live if auction.deadline), default=0) / 1000
        bid_counts = {outcome: self.counts[outcome] for outcome in self.metrics[-1].values}
        return len(live), len(self.catalog), highest, next_deadline_s, bid_counts

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        """Yield the imported rows that no sequence of commands could have produced."""
        for name, auction in self.catalog.items():
            if not (0 < len(name) <= AUCTION_NAME_CHARACTERS_MAX and is_valid_name(name)):
                yield self.catalog, name, "invalid auction name"
            times = auction.started, auction.deadline, auction.ended, auction.clock - 1
            if not are_valid_counters(auction.edition, auction.bids, *times):
                yield self.catalog, name, "a counter or timestamp is out of range"
            elif not auction.ended and 0 < auction.deadline <= auction.clock:
                yield self.catalog, name, "the clock of an open auction is past its deadline"
        yield from ((self.catalog, name, "the auction is missing") for name in self.events if name not in self.catalog)


def _make_status(name: str, auction: Auction, bidder: str = "", now_ms: int = 0) -> AuctionStatus:
    is_timed = auction.deadline and not auction.ended
    return AuctionStatus(
        name=name,
        edition=auction.edition,
        is_live=not auction.ended,
        highest=auction.highest,
        bidder=auction.bidder,
        is_yours=bool(bidder) and auction.bidder == bidder,
        bids=auction.bids,
        started=auction.started,
        deadline=auction.deadline,
        ended=auction.ended,
        remaining_ms=max(auction.deadline - max(auction.clock, now_ms), 0) if is_timed else None,
    )
