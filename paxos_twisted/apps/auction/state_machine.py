"""The auction state machine: concurrent auctions that close at a deadline or manually.

Time comes only from the log. The proposer stamps each operation with the cluster's wall-clock time. An auction's clock
is the latest timestamp it has seen, so it never goes backward while the auction is open, even across leader changes.

The first operation stamped at or after the deadline closes the auction. Usually this is the `Close` that the leader
proposes automatically. A reported result is therefore final: no bid later in the log can succeed.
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
"""Number of hash buckets. Removed auctions leave one watermark per bucket, which bounds the leftover state."""

DURATION_MS = 45_000


class Start(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False, forbid_unknown_fields=True):
    """An operation that starts an auction, or restarts a closed one as its next edition."""

    name: AuctionName
    duration_ms: Annotated[int, Meta(ge=0, le=AUCTION_DURATION_MS_MAX)] = DURATION_MS
    """The time until the deadline, or 0 for no deadline."""
    at: int = 0
    """The proposal time in Unix milliseconds. The proposer overwrites this field in every operation that has it."""


class Bid(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False, forbid_unknown_fields=True):
    """A bid. Any 64-bit amount decodes; one that is out of range gets the outcome "exception"."""

    name: AuctionName
    bidder: Bidder
    amount: int
    at: int = 0


class Status(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False, forbid_unknown_fields=True):
    """A query for an auction's status, including whether `bidder` has the highest bid."""

    name: AuctionName
    bidder: Bidder = ""
    at: int = 0


class Close(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False, forbid_unknown_fields=True):
    """An operation that closes an auction, manually or at its deadline. It has no effect on a closed auction."""

    name: AuctionName
    deadline: int = 0
    """The deadline that triggered the operation, or 0 for a manual close.

    It must match the auction's deadline, so that a delayed `Close` cannot end a later edition.
    """
    at: int = 0


class Auctions(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False, forbid_unknown_fields=True):
    """A query for one page of the auctions whose names sort after `after`."""

    after: Annotated[str, Meta(max_length=AUCTION_NAME_CHARACTERS_MAX)] = ""
    at: int = 0


class Remove(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False, forbid_unknown_fields=True):
    """An operation that deletes a closed auction."""

    name: AuctionName


AuctionOp = Start | Bid | Status | Close | Auctions | Remove

_PRICES = {Auctions: 60, Remove: 20}

Outcome = Literal["success", "fail", "exception"]


class BidResult(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False):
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


class AuctionStatus(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False):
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
    """The time remaining when the query was proposed, or None if the auction is closed or has no deadline."""


class AuctionList(msgspec.Struct, array_like=True, tag=2, frozen=True):
    """One page of auctions, sorted by name."""

    auctions: tuple[AuctionStatus, ...]
    is_all: bool


class AuctionError(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """The result of a rejected operation."""

    error: str
    """The error code: "unknown" (no such auction), "open" (the auction must be closed first) or "name" (invalid)."""


AuctionResult = BidResult | AuctionStatus | AuctionList | AuctionError

_UNKNOWN = AuctionError("unknown")


class AuctionEvent(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """An event delivered to an auction's subscribers."""

    kind: Literal["started", "bid", "closed"]
    at: int
    """The time of the event on the auction's clock."""
    edition: int
    highest: int
    bidder: str
    deadline: int


class Auction(msgspec.Struct, array_like=True, gc=False):
    """The stored state of an auction, excluding its events."""

    edition: int
    started: int
    deadline: int
    ended: int
    clock: int
    """The latest timestamp that the auction has seen. It never decreases."""
    highest: int
    bidder: str
    bids: int
    kept: int
    """The position of the oldest retained event."""
    end: int
    """The position of the next event, at most `AUCTION_EVENTS_MAX` beyond `oldest`."""

    @property
    def is_live(self) -> bool:
        """Whether the auction accepts bids."""
        return not self.ended


def place_of(name: str) -> int:
    """Map an auction name to a bucket, identically on every replica and Python version."""
    return crc32(name.encode()) % PLACES


class AuctionHouse(Application):
    """The state machine for all auctions.

    Invariants:

    - An open auction's clock is before its deadline, and its highest bid only increases.
    - A closed auction does not change until it is restarted or removed.
    """

    name = "auction"
    op_type = AuctionOp
    result_type = AuctionResult
    read_types = (Auctions,)  # Status is not a read, because it can close an expired auction.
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
        """The first event position for new auctions in each bucket.

        It exceeds all positions used by the bucket's removed auctions, so a subscriber never mistakes the events of a
        recreated auction for old ones.
        """
        self.deadlines: Table[tuple[int, str], None] = Table("deadlines", None)
        """An index of open auctions by deadline. It is derived from the state and not replicated."""
        self.bids: dict[str, int] = {"success": 0, "fail": 0, "exception": 0}
        """Bids applied since this replica started, by outcome.

        The counts are only for metrics and are not replicated.
        """

    def tables(self) -> Iterable[Table[Any, Any]]:
        return self.auctions, self.events, self.horizons

    def derive(self) -> None:
        self.deadlines = Table("deadlines", None)
        for part in self.auctions.parts:
            for name, auction in part.items():
                if auction.is_live and auction.deadline:
                    self._await((auction.deadline, name))

    def wrong_rows(self) -> Iterator[WrongRow]:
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
        """Allow any user to query auctions and to bid under their own name. Other operations need `auctioneer`."""
        if type(op) is Bid:
            return (SPEAK_AS + op.bidder,)
        return ("auctioneer",) if type(op) in (Start, Close, Remove) else ()

    def needs_to_follow(self, topic: str) -> Sequence[str]:
        return ()

    def price(self, op: AuctionOp) -> int:
        """Charge more for listings and removals, which touch many rows."""
        return _PRICES.get(type(op), 1)

    def grows(self, op: AuctionOp) -> bool:
        """Return whether `op` may add an auction or event.

        `Close` is exempt so that it works when the quota is full.
        """
        return type(op) is Start or type(op) is Bid

    def measure(self) -> tuple[float | dict[str, int], ...]:
        first = islice(chain.from_iterable(part.values() for part in self.auctions.parts), AUCTIONS_MEASURED_MAX)
        live = [auction for auction in first if auction.is_live]
        highest = max((auction.highest for auction in live), default=0)
        end = min((auction.deadline for auction in live if auction.deadline), default=0) / 1000
        return len(live), len(self.auctions), highest, end, self.bids

    def outcome(self, result: AuctionResult) -> str:
        if type(result) is BidResult:
            return "ok" if result.outcome == "success" else "rejected"
        return "rejected" if type(result) is AuctionError else "ok"

    def footprint(self, op: AuctionOp) -> Footprint:
        """Use the auction's bucket as the key, because auctions in a bucket share a watermark row.

        `Status` counts as a write because it advances the auction's clock and may close it.
        """
        if isinstance(op, Auctions):
            return Footprint(writes=False, everything=True)
        return Footprint((place_of(op.name),))

    def stamp(self, op: AuctionOp, now_ms: int) -> AuctionOp:
        return op if type(op) is Remove else msgspec.structs.replace(op, at=now_ms)

    def due(self, now_ms: int) -> Sequence[Close]:
        """Return `Close` operations for expired auctions, earliest deadline first."""
        first = islice(self.deadlines.walk((0, "")), DUE_OPERATIONS_MAX)
        return [Close(name, deadline) for (deadline, name), _ in first if deadline <= now_ms]

    def apply(self, op: AuctionOp, client: int) -> AuctionResult:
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
        """Return the auction's name if `op` may have appended an event, including by closing an expired auction."""
        match result:
            case BidResult(outcome=outcome, is_live=is_live):
                assert type(op) is Bid
                return (op.name,) if outcome == "success" or (outcome == "fail" and not is_live) else ()
            case AuctionStatus(name=name, is_live=is_live):
                return (name,) if type(op) is Start or not is_live else ()
            case _:
                return ()

    def read_feed(self, topic: str, start: int, limit: int) -> tuple[int, Sequence[AuctionEvent]]:
        auction = self.auctions.get(topic)
        if auction is None:
            return max(start, 0), ()
        if start < 0:
            start = max(auction.end + start, 0)
        start = max(start, auction.kept)
        stop = min(start + limit, auction.end)
        return start, [self.events[topic, position] for position in range(start, stop)]

    # Operations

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
        at = max(op.at, 1)  # Avoid 0, which means "open" in `ended`. The previous edition's clock is ignored.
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
            # A deadline-triggered Close takes effect even if its own timestamp is before the deadline.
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
        """Advance the auction's clock, close the auction if it has expired, and return whether it is closed."""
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
