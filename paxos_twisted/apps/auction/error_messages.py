"""Human-readable messages for the auction's error codes."""

from paxos_twisted.apps.auction.limits import AUCTION_BID_MAX
from paxos_twisted.apps.auction.state_machine import AuctionError, AuctionOp, Bid, BidResult, Start


def format_auction_error(op: AuctionOp, result: AuctionError | BidResult) -> str:
    """Return the error message for a rejected operation or an unsuccessful bid."""
    name = getattr(op, "name", "")
    match result.error:
        case "unknown":
            return f"auction {name!r} does not exist"
        case "over":
            return f"auction {name!r} is closed"
        case "open":
            action = "restart it" if isinstance(op, Start) else "remove it"
            return f"auction {name!r} is open; close it before you {action}"
        case "name":
            return f"auction name {name!r} contains unprintable characters"
        case "amount" if isinstance(op, Bid):
            return f"bid must be between 1 and {AUCTION_BID_MAX}, got {op.amount}"
        case "low" if isinstance(op, Bid) and isinstance(result, BidResult):
            return f"{op.amount} is not above the highest bid, {result.highest}"
    return result.error
