"""The auctions for programs."""

from collections.abc import AsyncIterator
from typing import cast

from paxos_twisted.apps.auction.error_messages import auction_refusal
from paxos_twisted.apps.auction.state_machine import (
    AuctionError,
    AuctionEvent,
    AuctionList,
    AuctionOp,
    AuctionResult,
    AuctionStatus,
    Bid,
    BidResult,
    Close,
    Start,
    Status,
)
from paxos_twisted.apps.auction.state_machine import Auctions as ListAuctions
from paxos_twisted_client.client import Client
from paxos_twisted_client.exceptions import Refused
from paxos_twisted_client.runners import Way, call, stream
from paxos_twisted_client.subscriptions import follow


class Auctions(Client[Way]):
    """Whoever opens and closes auctions needs the right `auctioneer`."""

    @call
    async def bid(self, name: str, bidder: str, amount: int) -> None:
        """Make the highest bid, or refuse: low, over, unknown, amount."""
        await self._ask(Bid(name, bidder, amount))

    @call
    async def status(self, name: str, bidder: str = "") -> AuctionStatus:
        """How the auction stands, and whether `bidder` leads or has won."""
        return cast(AuctionStatus, await self._ask(Status(name, bidder)))

    @call
    async def start(self, name: str, duration_s: float = 0) -> AuctionStatus:
        """Open an auction; 0: until somebody closes it."""
        return cast(AuctionStatus, await self._ask(Start(name, round(duration_s * 1000))))

    @call
    async def close(self, name: str) -> AuctionStatus:
        """End an auction now. Returns who has won."""
        return cast(AuctionStatus, await self._ask(Close(name)))

    @stream
    async def auctions(self) -> AsyncIterator[AuctionStatus]:
        """All auctions, by name."""
        after, is_all = "", False
        while not is_all:
            page: AuctionList = await self._ask(ListAuctions(after))
            for one in page.auctions:
                yield one
                after = one.name
            is_all = page.is_all

    @stream
    async def follow(self, name: str, start: int = -10) -> AsyncIterator[tuple[int, AuctionEvent]]:
        """What happens in an auction, each event with its position, without end: it may be opened again."""
        async for position, event in follow(self._asking.pool, name, start):
            yield position, event

    def _refusal(self, op: AuctionOp, result: AuctionResult) -> Refused | None:
        if isinstance(result, AuctionError) or (isinstance(result, BidResult) and result.outcome != "success"):
            return Refused(result.error, auction_refusal(op, result))
        return None
