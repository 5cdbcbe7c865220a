"""Why an auction did not do what it was asked, as sentences for people."""

from paxos_twisted.apps.auction.limits import AUCTION_BID_MAX
from paxos_twisted.apps.auction.state_machine import AuctionError, AuctionOp, Bid, BidResult, Start


def auction_refusal(op: AuctionOp, result: AuctionError | BidResult) -> str:
    """Why a bid did not succeed, or an operation was not done."""
    name = getattr(op, "name", "")
    match result.error:
        case "unknown":
            return f"there is no auction {name!r}"
        case "over":
            return f"the auction {name!r} is over"
        case "open":
            what = "open it again" if isinstance(op, Start) else "remove it"
            return f"the auction {name!r} is open; close it before you {what}"
        case "name":
            return f"{name!r} cannot be the name of an auction: it has letters that cannot be seen"
        case "amount" if isinstance(op, Bid):
            return f"{op.amount} is no bid; bids are whole numbers from 1 to {AUCTION_BID_MAX}"
        case "low" if isinstance(op, Bid) and isinstance(result, BidResult):
            return f"{op.amount} is not above the highest bid, {result.highest}"
    return result.error
