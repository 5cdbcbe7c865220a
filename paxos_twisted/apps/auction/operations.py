"""The auction's operations and results, as command lines, histories and the checker represent them."""

from typing import Any, Final

from paxos_twisted.api import Declined, get_operation_type
from paxos_twisted.apps.auction.limits import AUCTION_BID_MAX
from paxos_twisted.apps.auction.state_machine import AuctionHouse, AuctionList, AuctionStatus, BidResult

DEFAULT_AUCTION: Final = "auction"
"""The auction used when none is specified. The course assignments have only one auction."""

Start: Any = get_operation_type(AuctionHouse, AuctionHouse.start)
Bid: Any = get_operation_type(AuctionHouse, AuctionHouse.bid)
Status: Any = get_operation_type(AuctionHouse, AuctionHouse.status)
Close: Any = get_operation_type(AuctionHouse, AuctionHouse.close)
Auctions: Any = get_operation_type(AuctionHouse, AuctionHouse.auctions)
Remove: Any = get_operation_type(AuctionHouse, AuctionHouse.remove)

AuctionOp = Any
AuctionResult = BidResult | AuctionStatus | AuctionList | Declined


def explain_failed_bid(bid: Bid, result: BidResult) -> str:
    """Return the error message for an unsuccessful bid."""
    messages = {
        "unknown": f"auction {bid.name!r} does not exist",
        "over": f"auction {bid.name!r} is closed",
        "amount": f"bid must be between 1 and {AUCTION_BID_MAX}, got {bid.amount}",
        "low": f"{bid.amount} is not above the highest bid, {result.highest}",
    }
    return messages.get(result.error, result.error)
