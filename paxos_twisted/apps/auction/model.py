"""The checker model for auctions, with one key per auction.

Clients do not know the timestamps that proposers assign, so the model allows an auction with a deadline to close at any
time. Once a result reports it closed, no later bid may succeed. The model checks the properties that must hold
regardless of clocks, but not clock accuracy.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

from paxos_twisted.api import Declined
from paxos_twisted.apps.auction.limits import AUCTION_BID_MAX, AUCTIONS_LISTED_MAX
from paxos_twisted.apps.auction.operations import AuctionOp, AuctionResult, Auctions, Bid, Close, Remove, Start, Status
from paxos_twisted.apps.auction.state_machine import AuctionHouse, AuctionList, AuctionStatus, BidResult
from paxos_twisted.apps.model import CheckerModel, Operation, State

EMPTY_RANGE_KEY: Final = ""
"""The placeholder key for a listing whose range contains no auction in the history. It is not a valid name."""

Projection = tuple[AuctionOp, AuctionResult | None]


ABSENT: Final = None
"""The value of an auction that does not exist."""

ANY: Final = "any"
"""The value of an auction that has not been observed yet, when the initial state is unknown."""


class AuctionState(NamedTuple):
    """The model's knowledge of an auction. Fields that have not been observed are None."""

    is_live: bool
    highest: int | None = None
    bidder: str | None = None
    bids: int | None = None
    edition: int | None = None
    started: int | None = None
    deadline: int | None = None
    ended: int | None = None
    """The closing time, or 0 while the auction is open."""

    @property
    def may_expire(self) -> bool:
        """Whether the auction is open and may have a deadline."""
        return self.is_live and self.deadline != 0


Value = AuctionState | str | None
"""An `AuctionState`, `ABSENT` or `ANY`."""


class AuctionModel(CheckerModel[AuctionOp, AuctionResult]):
    """An independent, clock-free specification of `AuctionHouse`."""

    application = AuctionHouse

    def __init__(self, *, fresh: bool = True) -> None:
        super().__init__(fresh=fresh)
        self._names: list[str] = []  # All auctions in the history, sorted.
        self._restarted: set[str] = set()  # Auctions whose highest bid may have been reset.

    def prepare(self, operations: Sequence[Operation[AuctionOp, AuctionResult]]) -> None:
        """Collect all auction names, so that an auction omitted from a listing can be checked for absence."""
        names: set[str] = set()
        start_counts: Counter[str] = Counter()
        for operation in operations:
            if not isinstance(operation.op, Auctions):
                names.add(operation.op.name)
            if isinstance(operation.op, Start) and not isinstance(operation.result, Declined):
                start_counts[operation.op.name] += 1
            if isinstance(operation.result, AuctionList):
                names.update(status.name for status in operation.result.auctions)
        self._names = sorted(names)
        initial_starts = 1 if self.fresh else 0  # An auction may have been started before the history began.
        self._restarted = {name for name, count in start_counts.items() if count > initial_starts}

    def keys(self, op: AuctionOp, result: AuctionResult | None) -> tuple[Hashable, ...]:
        """Return the auction's name or, for a listing, every known name in its range."""
        if not isinstance(op, Auctions):
            return (op.name,)
        last = None
        if isinstance(result, AuctionList) and not result.is_last_page and result.auctions:
            last = result.auctions[-1].name
        in_range = tuple(name for name in self._names if name > op.after and (last is None or name <= last))
        return in_range or (EMPTY_RANGE_KEY,)

    def initial_value(self, key: Hashable) -> Hashable:
        return ABSENT if self.fresh or key == EMPTY_RANGE_KEY else ANY

    def step(self, state: State, op: AuctionOp, result: AuctionResult | None) -> State | None:
        if isinstance(op, Auctions):
            return self._step_list(state, op, result)
        value: Value = state[0]  # type: ignore[assignment]
        if result is None:
            return (_step_unknown(value, op),)
        if _validate_result(op, result) is not None:
            return None
        match result:
            case Declined(error):
                after = _step_error(value, op, error)
            case BidResult():
                assert isinstance(op, Bid)
                after = _step_bid(value, op, result)
            case AuctionStatus():
                after = _step_status(value, op, result)
            case _:
                return None
        return None if after is _INCONSISTENT else (after,)

    def is_read(self, op: AuctionOp, result: AuctionResult | None) -> bool:
        """Return whether `op` is read-only. An operation that reports a closed auction may itself have closed it."""
        match result:
            case Declined():
                return True
            case BidResult(outcome=outcome, is_live=is_live):
                return outcome != "success" and is_live
            case AuctionStatus(is_live=is_live):
                return isinstance(op, Status | Close) and is_live
            case AuctionList(auctions=auctions):
                return all(status.is_live for status in auctions)
            case _:
                return isinstance(op, Status | Auctions)

    def rank(self, op: AuctionOp, result: AuctionResult) -> int | None:
        """Rank successful bids by amount, unless the auction may have been restarted."""
        if isinstance(op, Bid) and isinstance(result, BidResult) and result.outcome == "success":
            return None if op.name in self._restarted else op.amount
        return None

    def decompose(self, op: AuctionOp, result: AuctionResult | None) -> Sequence[Projection] | None:
        """Return single-auction operations unchanged. Listings cannot be decomposed."""
        return None if isinstance(op, Auctions) else ((op, result),)

    def validate_result(self, op: AuctionOp, result: AuctionResult) -> str | None:
        problem = _validate_result(op, result)
        return problem and f"returned {self.format_result(op, result)}: {problem}"

    def _step_list(self, state: State, op: Auctions, result: AuctionResult | None) -> State | None:
        if result is None:
            return state
        if not isinstance(result, AuctionList) or _validate_result(op, result) is not None:
            return None
        listed = {status.name: status for status in result.auctions}
        after: list[Value] = []
        for key, value in zip(self.keys(op, result), state, strict=True):
            status = listed.get(str(key))
            current: Value = value  # type: ignore[assignment]
            observed = ABSENT if status is None else _step_status(current, op, status)
            if isinstance(observed, _Inconsistent) or (status is None and isinstance(current, AuctionState)):
                return None
            after.append(observed)
        return tuple(after)

    # Formatting

    def format_op(self, op: AuctionOp) -> str:
        match op:
            case Start(name=name, duration_ms=duration):
                return f"start {name}" + (f" for {duration / 1000:g} s" if duration else "")
            case Bid(name=name, bidder=bidder, amount=amount):
                return f"bid {amount} by {bidder or 'anonymous'} in {name}"
            case Status(name=name):
                return f"status {name}"
            case Close(name=name):
                return f"close {name}"
            case Auctions(after=after):
                return f"auctions {after}".rstrip()
            case _:
                return f"remove {op.name}"

    def format_result(self, op: AuctionOp, result: AuctionResult) -> str:
        match result:
            case BidResult(outcome=outcome, highest=highest, bidder=bidder):
                return f"{outcome}, highest {highest} by {bidder or '(none)'}"
            case AuctionStatus():
                phase = "open" if result.is_live else "closed"
                return f"{phase}, highest {result.highest} by {result.bidder or '(none)'}, edition {result.edition}"
            case AuctionList(auctions=auctions):
                return f"{len(auctions)} auctions"
            case Declined():
                return f"rejected: {result.text}"

    def format_value(self, key: Hashable, value: Hashable) -> str:
        if not isinstance(value, AuctionState):
            return f"auction {key} does not exist" if value is ABSENT else f"{key} is unknown"
        highest = "unknown" if value.highest is None else value.highest
        return f"{key} is {'open' if value.is_live else 'closed'}, highest {highest} by {value.bidder or '(none)'}"


class _Inconsistent:
    """A sentinel for a result that is impossible in the given state."""


_INCONSISTENT: Final = _Inconsistent()


def _merge(auction: AuctionState, **observed: object) -> AuctionState | _Inconsistent:
    """Merge observed fields into `auction`, or return `_INCONSISTENT` if they contradict it."""
    for name, value in observed.items():
        current = getattr(auction, name)
        if current is not None and current != value:
            return _INCONSISTENT
    return auction._replace(**observed)  # type: ignore[arg-type]


def _observe_phase(value: Value, is_live: bool) -> AuctionState | _Inconsistent:
    """Return the state after observing the auction as open or closed, allowing for an expired deadline."""
    if value is ABSENT:
        return _INCONSISTENT
    if not isinstance(value, AuctionState):
        return AuctionState(is_live)
    if value.is_live == is_live:
        return value
    if is_live or not value.may_expire:
        return _INCONSISTENT
    # The auction expired at its deadline.
    return value._replace(is_live=False, ended=value.deadline)


def _step_bid(value: Value, op: Bid, result: BidResult) -> Value | _Inconsistent:
    if result.outcome == "exception" and result.error == "unknown":
        return ABSENT if value in (ABSENT, ANY) else _INCONSISTENT
    auction = _observe_phase(value, result.is_live)
    if isinstance(auction, _Inconsistent) or result.outcome != "success":
        return (
            auction
            if isinstance(auction, _Inconsistent)
            else _merge(auction, highest=result.highest, bidder=result.bidder)
        )
    if auction.highest is not None and auction.highest >= op.amount:
        return _INCONSISTENT
    bids = None if auction.bids is None else auction.bids + 1
    return auction._replace(highest=op.amount, bidder=op.bidder, bids=bids)


def _step_status(value: Value, op: AuctionOp, status: AuctionStatus) -> Value | _Inconsistent:
    if isinstance(op, Start):
        return _step_start(value, op, status)
    if isinstance(op, Close) and isinstance(value, AuctionState) and value.is_live and not status.is_live:
        value = value._replace(is_live=False, ended=None)  # Closed manually, no later than the deadline.
    auction = _observe_phase(value, status.is_live)
    if isinstance(auction, _Inconsistent):
        return auction
    auction = _merge(
        auction,
        highest=status.highest,
        bidder=status.bidder,
        bids=status.bids,
        edition=status.edition,
        started=status.started,
        deadline=status.deadline,
        ended=status.ended,
    )
    return ABSENT if isinstance(op, Remove) and isinstance(auction, AuctionState) else auction


def _step_start(value: Value, op: Start, status: AuctionStatus) -> Value | _Inconsistent:
    edition: int | None = 1
    if isinstance(value, AuctionState):
        if value.is_live and not value.may_expire:
            return _INCONSISTENT
        edition = None if value.edition is None else value.edition + 1
    elif value is ANY:
        edition = None
    if edition is not None and status.edition != edition:
        return _INCONSISTENT
    return AuctionState(True, 0, "", 0, status.edition, status.started, status.deadline, 0)


def _step_error(value: Value, op: AuctionOp, error: str) -> Value | _Inconsistent:
    if isinstance(op, Start):
        if error == "name":
            return value if value in (ABSENT, ANY) else _INCONSISTENT
        return _observe_phase(value, True)
    if error == "unknown":
        return ABSENT if value in (ABSENT, ANY) else _INCONSISTENT
    return _observe_phase(value, True)  # A Remove was rejected because the auction is open.


def _step_unknown(value: Value, op: AuctionOp) -> Value:
    """Apply an operation whose outcome is unknown. The search also tries omitting it."""
    if not isinstance(value, AuctionState):
        return (
            AuctionState(True, 0, "", 0, 1, None, _infer_deadline(op), 0)
            if isinstance(op, Start) and value is ABSENT
            else value
        )
    match op:
        case Start() if not value.is_live or value.may_expire:
            edition = None if value.edition is None else value.edition + 1
            return AuctionState(True, 0, "", 0, edition, None, _infer_deadline(op), 0)
        case Bid() if value.is_live and value.highest is not None and value.highest < op.amount <= AUCTION_BID_MAX:
            bids = None if value.bids is None else value.bids + 1
            return value._replace(highest=op.amount, bidder=op.bidder, bids=bids)
        case Close() if value.is_live:
            return value._replace(is_live=False, ended=None)
        case Remove() if not value.is_live or value.may_expire:
            return ABSENT
    return value


def _infer_deadline(op: Start) -> int | None:
    return None if op.duration_ms else 0


def _validate_result(op: AuctionOp, result: AuctionResult) -> str | None:
    match op, result:
        case (Bid(), BidResult()):
            return _validate_bid(op, result)
        case (Start() | Status() | Close() | Remove(), Declined()):
            return None
        case (Start() | Status() | Close() | Remove(), AuctionStatus()):
            return _validate_status(op, result)
        case (Auctions(), AuctionList(auctions=auctions)):
            names = [status.name for status in auctions]
            if names != sorted(set(names)) or any(name <= op.after for name in names):
                return "the auctions are unsorted or outside the requested range"
            if len(names) > AUCTIONS_LISTED_MAX:
                return "the listing exceeds the page size"
            return next((problem for status in auctions if (problem := _validate_status(op, status)) is not None), None)
        case _:
            return "the result belongs to a different request"


def _validate_bid(op: Bid, result: BidResult) -> str | None:
    is_valid_amount = 0 < op.amount <= AUCTION_BID_MAX
    if result.outcome == "success":
        if not is_valid_amount or not result.is_live or (result.highest, result.bidder) != (op.amount, op.bidder):
            return "the result is inconsistent with a successful bid"
    elif result.outcome == "fail":
        if not is_valid_amount or (result.is_live and result.highest < op.amount):
            return "the result is inconsistent with a failed bid"
    elif is_valid_amount and result.error != "unknown":
        return "a valid bid cannot cause this exception"
    return None


def _validate_status(op: Start | Status | Close | Remove | Auctions, status: AuctionStatus) -> str | None:
    if not isinstance(op, Auctions) and status.name != op.name:
        return "the result belongs to a different request"
    requester = op.bidder if isinstance(op, Status) else ""
    if status.is_yours != (bool(requester) and requester == status.bidder):
        return "is_yours does not match the highest bidder"
    is_timed = status.is_live and status.deadline > 0
    if status.is_live != (not status.ended) or is_timed != (status.remaining_ms is not None):
        return "the timestamps are inconsistent"
    if status.edition < 1 or status.highest < 0 or (status.highest > 0) != (status.bids > 0):
        return "the edition, highest bid or bid count is invalid"
    remaining_ms = status.remaining_ms or 0
    if status.deadline and (status.ended > status.deadline or remaining_ms > status.deadline - status.started):
        return "the timestamps contradict the deadline"
    if isinstance(op, Start):
        fresh = status.is_live and not status.highest
        duration_ms = status.deadline - status.started if status.deadline else 0
        return None if fresh and duration_ms == op.duration_ms else "the new auction does not match the request"
    if isinstance(op, Remove) and status.is_live:
        return "an open auction cannot be removed"
    return None
