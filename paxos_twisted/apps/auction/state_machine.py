"""Auctions: several at a time, each open for a duration or until it is closed by hand. The highest bid wins.

Time comes from the log alone. Every operation carries the date at the node that proposed it (`at`), on which most nodes
agree, and an auction's own clock is the latest of those that it has seen, so it never goes back while the auction is
open, whatever node leads. From its deadline on an auction is over: the first operation whose time says so closes it,
whichever it is, and usually it is the Close that the leader proposes by itself. So whatever anybody was told of the end
stays true: in the order of the log no bid counts behind it.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Annotated, Any, Literal
from zlib import crc32

import msgspec
from msgspec import Meta

from paxos_twisted.apps.auction.limits import (
    AUCTION_BID_MAX,
    AUCTION_BIDDER_CHARACTERS_MAX,
    AUCTION_DURATION_MS_MAX,
    AUCTION_EVENTS_MAX,
    AUCTION_NAME_CHARACTERS_MAX,
    AUCTIONS_LISTED_MAX,
    AUCTIONS_MEASURED_MAX,
)
from paxos_twisted.apps.names import is_name
from paxos_twisted.apps.row_validation import WrongRow, are_counts
from paxos_twisted.common.limits import DUE_OPERATIONS_MAX
from paxos_twisted.statemachine.application import Application, Footprint, Number
from paxos_twisted.statemachine.table import Table
from paxos_twisted.statemachine.users import SPEAK_AS

AuctionName = Annotated[str, Meta(min_length=1, max_length=AUCTION_NAME_CHARACTERS_MAX)]
Bidder = Annotated[str, Meta(max_length=AUCTION_BIDDER_CHARACTERS_MAX)]

PLACES = 1024
"""Removed auctions leave one number in each place, however many there were."""

DURATION_MS = 45_000
"""How long an auction is open when nobody says anything else."""


class Start(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False, forbid_unknown_fields=True):
    """Open an auction, or open it again after its end: everything starts anew, with the next edition."""

    name: AuctionName
    duration_ms: Annotated[int, Meta(ge=0, le=AUCTION_DURATION_MS_MAX)] = DURATION_MS
    """0: until it is closed by hand."""
    at: int = 0
    """In all operations: when it was proposed, Unix milliseconds. Whatever the client writes here is replaced."""


class Bid(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False, forbid_unknown_fields=True):
    """Offer an amount. Every integer that fits 64 bits is let in; what is no bid is answered as an exception."""

    name: AuctionName
    bidder: Bidder
    amount: int
    at: int = 0


class Status(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False, forbid_unknown_fields=True):
    """Ask how an auction stands, and how `bidder` stands in it."""

    name: AuctionName
    bidder: Bidder = ""
    at: int = 0


class Close(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False, forbid_unknown_fields=True):
    """End an auction: by hand, or because its deadline has come. Closing what is over changes nothing."""

    name: AuctionName
    deadline: int = 0
    """0: by hand. Otherwise the deadline that the proposer saw: only the auction that has this one is closed, so that
    the end of one edition does not end the next."""
    at: int = 0


class Auctions(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False, forbid_unknown_fields=True):
    """List the auctions whose names come behind `after`, in the order of their names."""

    after: Annotated[str, Meta(max_length=AUCTION_NAME_CHARACTERS_MAX)] = ""
    at: int = 0


class Remove(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False, forbid_unknown_fields=True):
    """Forget an auction that is over."""

    name: AuctionName


AuctionOp = Start | Bid | Status | Close | Auctions | Remove

_PRICES = {Auctions: 60, Remove: 20}

Outcome = Literal["success", "fail", "exception"]


class BidResult(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False):
    """What became of a bid."""

    outcome: Outcome
    """success: it is the highest bid. fail: it is not above the highest one, or the auction is over. exception: there
    is no such auction, or the amount is none."""
    highest: int
    bidder: str
    """Who offered `highest`; empty before the first bid."""
    is_live: bool
    error: str = ""
    """Why it is no success, in a word (see `paxos_twisted.apps.auction.error_messages`): unknown, amount, over, low."""


class AuctionStatus(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False):
    """How an auction stands."""

    name: str
    edition: int
    """1 for the first auction of this name, 2 after it was opened again …"""
    is_live: bool
    highest: int
    """0 before the first bid."""
    bidder: str
    is_yours: bool
    """The asker leads; when the auction is over: has won."""
    bids: int
    """Bids that were the highest when they came."""
    started: int
    """Unix milliseconds, as all times here."""
    deadline: int
    """0: until it is closed by hand."""
    ended: int
    """0 while it is live."""
    remaining_ms: int | None
    """From the time at which the question was proposed; None when the auction is over or has no deadline."""


class AuctionList(msgspec.Struct, array_like=True, tag=2, frozen=True):
    """Some auctions."""

    auctions: tuple[AuctionStatus, ...]
    is_all: bool
    """No more auctions come behind these."""


class AuctionError(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """What was asked cannot be done; nothing was changed."""

    error: str
    """Why, in a word (see `refusals`). unknown: there is no such auction. open: close it first.
    name: no auction can have it."""


AuctionResult = BidResult | AuctionStatus | AuctionList | AuctionError

_UNKNOWN = AuctionError("unknown")


class AuctionEvent(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Something that followers of an auction are told."""

    kind: Literal["started", "bid", "closed"]
    at: int
    """By the auction's clock."""
    edition: int
    highest: int
    bidder: str
    deadline: int


class Auction(msgspec.Struct, array_like=True, gc=False):
    """What the state holds of an auction, beside its events."""

    edition: int
    started: int
    deadline: int
    ended: int
    clock: int
    """The latest time that the auction has seen; never goes down."""
    highest: int
    bidder: str
    bids: int
    kept: int
    """Position of the oldest event that is kept."""
    end: int
    """Position of the next event; at most AUCTION_EVENTS_MAX above `kept`."""

    @property
    def is_live(self) -> bool:
        """Bids are taken."""
        return not self.ended


def place_of(name: str) -> int:
    """The place of an auction: the same at every replica and in every version of Python."""
    return crc32(name.encode()) % PLACES


class AuctionHouse(Application):
    """The auctions. Invariants: while one is live its clock is before its deadline; what is over does not change, but
    for being opened again or removed; `highest` only grows while it is live."""

    name = "auction"
    op_type = AuctionOp
    result_type = AuctionResult
    read_types = (Auctions,)  # to ask for the status may end an auction
    event_type = AuctionEvent
    stamps = True
    has_deadlines = True
    waiting_operations = ("bid",)

    numbers = (
        Number("auction_live", "Auctions that are open, among the first 10,000."),
        Number("auction_known", "Auctions, open or over."),
        Number("auction_highest_bid", "The highest bid of these; 0 if there is none."),
        Number("auction_end_timestamp_seconds", "When the first of these reaches its deadline; 0 if none has one."),
        Number(
            "auction_bids_total",
            "Bids executed since this node started, by what became of them.",
            "outcome",
            ("success", "fail", "exception"),
        ),
    )

    def __init__(self) -> None:
        self.auctions: Table[str, Auction] = Table("auctions", tuple[str, Auction])
        self.events: Table[tuple[str, int], AuctionEvent] = Table("events", tuple[tuple[str, int], AuctionEvent])
        self.horizons: Table[int, int] = Table("horizons", tuple[int, int])
        """By place: above all positions of events of auctions that were removed there. An auction that comes back under
        the same name goes on behind them, so that a follower never takes new events for old ones."""
        self.deadlines: Table[tuple[int, str], None] = Table("deadlines", None)
        """Of auctions that are live and have one. No part of the state: they follow from it."""
        self.bids: dict[str, int] = {"success": 0, "fail": 0, "exception": 0}
        """Bids that this replica has executed since it started, for the metrics. No part of the state."""

    def tables(self) -> Iterable[Table[Any, Any]]:
        """Auctions, their events, and where the positions of new ones begin."""
        return self.auctions, self.events, self.horizons

    def derive(self) -> None:
        """Deadlines."""
        self.deadlines = Table("deadlines", None)
        for part in self.auctions.parts:
            for name, auction in part.items():
                if auction.is_live and auction.deadline:
                    self._await((auction.deadline, name))

    def wrong_rows(self) -> Iterator[WrongRow]:
        """See `paxos_twisted.apps.row_validation`."""
        for name, one in self.auctions.items():
            if not (0 < len(name) <= AUCTION_NAME_CHARACTERS_MAX and is_name(name)):
                yield self.auctions, name, "no auction can have this name"
            if not are_counts(one.edition, one.started, one.deadline, one.ended, one.clock - 1, one.bids, one.kept):
                yield self.auctions, name, "one of its numbers is too small or too large"
            if not 0 <= one.highest <= AUCTION_BID_MAX or len(one.bidder) > AUCTION_BIDDER_CHARACTERS_MAX:
                yield self.auctions, name, "nobody can have made its highest bid"
            if not 0 <= one.end - one.kept <= AUCTION_EVENTS_MAX:
                yield self.auctions, name, f"its positions must be those of at most {AUCTION_EVENTS_MAX} events"
            keys = [(name, position) for position in range(one.kept, one.end)]
            yield from ((self.events, key, "it is missing") for key in keys if self.events.get(key) is None)
        for (name, position), event in self.events.items():
            if (its := self.auctions.get(name)) is None or not its.kept <= position < its.end:
                yield self.events, (name, position), "no auction keeps it"
            if len(event.bidder) > AUCTION_BIDDER_CHARACTERS_MAX:
                yield self.events, (name, position), "the name of its bidder is too long"
        for place, position in self.horizons.items():
            if not (0 <= place < PLACES and are_counts(position)):
                yield self.horizons, place, "one of its numbers is too small or too large"

    def needs(self, op: AuctionOp) -> Sequence[str]:
        """Everybody may look, and bid under his own name."""
        if type(op) is Bid:
            return (SPEAK_AS + op.bidder,)
        return ("auctioneer",) if type(op) in (Start, Close, Remove) else ()

    def needs_to_follow(self, topic: str) -> Sequence[str]:
        """Nothing."""
        return ()

    def price(self, op: AuctionOp) -> int:
        """Lists and removals touch many rows."""
        return _PRICES.get(type(op), 1)

    def grows(self, op: AuctionOp) -> bool:
        """What makes an auction, or an event of one: but for its end, which must be possible."""
        return type(op) is Start or type(op) is Bid

    def measure(self) -> tuple[float | dict[str, int], ...]:
        """See `numbers`."""
        first = islice(chain.from_iterable(part.values() for part in self.auctions.parts), AUCTIONS_MEASURED_MAX)
        live = [auction for auction in first if auction.is_live]
        highest = max((auction.highest for auction in live), default=0)
        end = min((auction.deadline for auction in live if auction.deadline), default=0) / 1000
        return len(live), len(self.auctions), highest, end, self.bids

    def outcome(self, result: AuctionResult) -> str:
        """A bid that is no success is a refusal, and so is an error."""
        if type(result) is BidResult:
            return "ok" if result.outcome == "success" else "rejected"
        return "rejected" if type(result) is AuctionError else "ok"

    def footprint(self, op: AuctionOp) -> Footprint:
        """The auction's place, for its `horizons`. Asking moves an auction's clock, and may end it."""
        if isinstance(op, Auctions):
            return Footprint(writes=False, everything=True)
        return Footprint((place_of(op.name),))

    def stamp(self, op: AuctionOp, now_ms: int) -> AuctionOp:
        """All times come from the proposer."""
        return op if type(op) is Remove else msgspec.structs.replace(op, at=now_ms)

    def due(self, now_ms: int) -> Sequence[Close]:
        """Close what has reached its deadline, the longest overdue first."""
        first = islice(self.deadlines.walk((0, "")), DUE_OPERATIONS_MAX)
        return [Close(name, deadline) for (deadline, name), _ in first if deadline <= now_ms]

    def apply(self, op: AuctionOp, client: int) -> AuctionResult:
        """Execute one operation."""
        match op:
            case Bid():
                result = self._bid(op)
                self.bids[result.outcome] += 1
                return result
            case Status():
                return self._status(op)
            case Start():
                return self._start(op)
            case Close():
                return self._close(op)
            case Auctions():
                return self._list(op)
            case Remove():
                return self._remove(op)

    def feeds_of(self, op: AuctionOp, result: AuctionResult) -> Sequence[str]:
        """An auction is a topic. Whatever finds that it is over may have closed it."""
        match result:
            case BidResult(outcome=outcome, is_live=is_live):
                assert type(op) is Bid
                return (op.name,) if outcome == "success" or (outcome == "fail" and not is_live) else ()
            case AuctionStatus(name=name, is_live=is_live):
                return (name,) if type(op) is Start or not is_live else ()
            case _:
                return ()

    def read_feed(self, topic: str, start: int, limit: int) -> tuple[int, Sequence[AuctionEvent]]:
        """The auction's events, see `Application.read_feed`."""
        auction = self.auctions.get(topic)
        if auction is None:
            return max(start, 0), ()
        if start < 0:
            start = max(auction.end + start, 0)
        start = max(start, auction.kept)
        stop = min(start + limit, auction.end)
        return start, [self.events[topic, position] for position in range(start, stop)]

    # The operations

    def _start(self, op: Start) -> AuctionStatus | AuctionError:
        name = op.name
        old = self.auctions.change(name)
        if old is not None and not self._is_over(name, old, op.at):
            return AuctionError("open")
        if old is not None:
            edition, kept, end = old.edition + 1, old.kept, old.end
        else:
            if not is_name(name):
                return AuctionError("name")
            place = place_of(name)
            kept = end = self.horizons.get(place) or 0
            edition = 1
        at = max(op.at, 1)  # 0 says "not over"; what the edition before took for the time does not count
        auction = Auction(
            edition=edition,
            started=at,
            deadline=at + op.duration_ms if op.duration_ms else 0,
            ended=0,
            clock=at,
            highest=0,
            bidder="",
            bids=0,
            kept=kept,
            end=end,
        )
        self.auctions.writable(name)[name] = auction
        if auction.deadline:
            self._await((auction.deadline, name))
        self._note("started", name, auction)
        return _status(name, auction, "")

    def _bid(self, op: Bid) -> BidResult:
        name, amount = op.name, op.amount
        auction = self.auctions.change(name)
        if auction is None:
            return BidResult("exception", 0, "", False, "unknown")
        is_over = self._is_over(name, auction, op.at)
        highest = auction.highest
        outcome: Outcome = "fail"
        if not 0 < amount <= AUCTION_BID_MAX:
            outcome, error = "exception", "amount"
        elif is_over:
            error = "over"
        elif amount <= highest:
            error = "low"
        else:
            auction.highest, auction.bidder = amount, op.bidder
            auction.bids += 1
            self._note("bid", name, auction)
            return BidResult("success", amount, op.bidder, True)
        return BidResult(outcome, highest, auction.bidder, not is_over, error)

    def _status(self, op: Status) -> AuctionStatus | AuctionError:
        auction = self.auctions.change(op.name)
        if auction is None:
            return _UNKNOWN
        self._is_over(op.name, auction, op.at)
        return _status(op.name, auction, op.bidder)

    def _close(self, op: Close) -> AuctionStatus | AuctionError:
        name = op.name
        auction = self.auctions.change(name)
        if auction is None:
            return _UNKNOWN
        if op.deadline in (0, auction.deadline) and not self._is_over(name, auction, op.at):
            # A deadline has come when it was proposed, also by a clock that is behind this auction's.
            auction.clock = max(auction.clock, op.deadline)
            self._end(name, auction)
        return _status(name, auction, "")

    def _list(self, op: Auctions) -> AuctionList:
        behind = (row for row in self.auctions.walk(op.after) if row[0] != op.after)
        lines = tuple([_status(name, auction, "", op.at) for name, auction in islice(behind, AUCTIONS_LISTED_MAX)])
        return AuctionList(lines, next(behind, None) is None)

    def _remove(self, op: Remove) -> AuctionStatus | AuctionError:
        name = op.name
        auction = self.auctions.get(name)
        if auction is None:
            return _UNKNOWN
        if auction.is_live:
            return AuctionError("open")
        for position in range(auction.kept, auction.end):
            self.events.pop((name, position))
        place = place_of(name)
        horizons = self.horizons.writable(place)
        horizons[place] = max(horizons.get(place, 0), auction.end)
        self.auctions.pop(name)
        return _status(name, auction, "")

    # Time and events

    def _is_over(self, name: str, auction: Auction, at: int) -> bool:
        """Whether the auction is over at `at`; it is closed now if that was not known before."""
        if auction.is_live:
            auction.clock = max(auction.clock, at)
            if 0 < auction.deadline <= auction.clock:
                self._end(name, auction)
        return not auction.is_live

    def _await(self, deadline: tuple[int, str]) -> None:
        self.deadlines.writable(deadline)[deadline] = None

    def _end(self, name: str, auction: Auction) -> None:
        auction.ended = min(auction.clock, auction.deadline or auction.clock)
        if auction.deadline:
            self.deadlines.pop((auction.deadline, name))
        self._note("closed", name, auction)

    def _note(self, kind: Literal["started", "bid", "closed"], name: str, auction: Auction) -> None:
        key = name, auction.end
        self.events.writable(key)[key] = AuctionEvent(
            kind, auction.ended or auction.clock, auction.edition, auction.highest, auction.bidder, auction.deadline
        )
        auction.end += 1
        if auction.end - auction.kept > AUCTION_EVENTS_MAX:
            self.events.pop((name, auction.kept))
            auction.kept += 1


def _status(name: str, auction: Auction, bidder: str, at: int = 0) -> AuctionStatus:
    left = max(auction.deadline - max(auction.clock, at), 0) if auction.is_live and auction.deadline else None
    return AuctionStatus(
        name=name,
        edition=auction.edition,
        is_live=auction.is_live,
        highest=auction.highest,
        bidder=auction.bidder,
        is_yours=bool(bidder) and auction.bidder == bidder,
        bids=auction.bids,
        started=auction.started,
        deadline=auction.deadline,
        ended=auction.ended,
        remaining_ms=left,
    )
