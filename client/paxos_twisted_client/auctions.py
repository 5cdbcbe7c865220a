"""Client for the auction application."""

from collections.abc import AsyncIterator
from typing import cast

from paxos_twisted.apps.auction.operations import (
    AuctionOp,
    AuctionResult,
    Bid,
    Close,
    Start,
    Status,
    explain_failed_bid,
)
from paxos_twisted.apps.auction.operations import Auctions as ListAuctions
from paxos_twisted.apps.auction.state_machine import AuctionEvent, AuctionList, AuctionStatus, BidResult
from paxos_twisted_client.client import BaseClient
from paxos_twisted_client.exceptions import PaxosError, make_rejection
from paxos_twisted_client.runners import AnyRunner, runner_iterator, runner_method


class AuctionClient[Runner: AnyRunner](BaseClient[Runner]):
    """A client for auctions. Starting or closing an auction requires the `auctioneer` permission."""

    @runner_method
    async def bid(self, name: str, bidder: str, amount: int, *, idempotency_key: str | None = None) -> None:
        """Place a bid, which must exceed the highest bid so far.

        Args:
            name: The auction.
            bidder: The name to bid under.
            amount: The bid, in the smallest currency unit.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Raises:
            RejectedError: The bid is too low (reason "low") or out of range ("amount"), or the auction is closed
                ("over") or does not exist ("unknown").
            OutcomeUnknownError: No reply arrived in time. The bid may still take effect.
        """
        await self._execute(Bid(name, bidder, amount), idempotency_key)

    @runner_method
    async def status(self, name: str, bidder: str = "") -> AuctionStatus:
        """Get the status of an auction.

        Args:
            name: The auction.
            bidder: The bidder that the result's `is_yours` field refers to.

        Returns:
            The status, including the highest bid and the time remaining.

        Raises:
            RejectedError: The auction does not exist (reason "unknown").
            OutcomeUnknownError: No reply arrived in time. The query is safe to retry.
        """
        return cast(AuctionStatus, await self._execute(Status(name, bidder)))

    @runner_method
    async def start(self, name: str, duration: float = 0, *, idempotency_key: str | None = None) -> AuctionStatus:
        """Start an auction, or restart a closed one.

        Args:
            name: The auction.
            duration: The number of seconds until the auction closes, or 0 for no deadline.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            The status of the new auction.

        Raises:
            RejectedError: The auction is already open (reason "open"), or its name is invalid ("name").
            OutcomeUnknownError: No reply arrived in time. The auction may still start.
        """
        return cast(AuctionStatus, await self._execute(Start(name, round(duration * 1000)), idempotency_key))

    @runner_method
    async def close_auction(self, name: str, *, idempotency_key: str | None = None) -> AuctionStatus:
        """Close an auction immediately. This has no effect on a closed auction.

        Args:
            name: The auction.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            The final status, whose `bidder` is the winner.

        Raises:
            RejectedError: The auction does not exist (reason "unknown").
            OutcomeUnknownError: No reply arrived in time. The auction may still be closed.
        """
        return cast(AuctionStatus, await self._execute(Close(name), idempotency_key))

    @runner_iterator
    async def auctions(self) -> AsyncIterator[AuctionStatus]:
        """Iterate over all auctions in name order, fetching one page at a time.

        Yields:
            The status of each auction.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        after = ""
        is_last_page = False
        while not is_last_page:
            page: AuctionList = await self._execute(ListAuctions(after))
            for auction in page.auctions:
                yield auction
                after = auction.name
            is_last_page = page.is_last_page

    @runner_iterator
    async def subscribe(
        self, name: str, start: int = -10, *, incarnation: str = "", skip_missed: bool = False
    ) -> AsyncIterator[tuple[int, AuctionEvent]]:
        """Stream an auction's events. The stream never ends, because a closed auction can be restarted.

        Args:
            name: The auction.
            start: The position of the first event. Negative values count from the end.
            incarnation: The value of `incarnation` when `start` was obtained. Required if `start` is positive.
            skip_missed: Whether to continue after a gap in the positions, instead of raising `CompactedError`.

        Yields:
            (position, event) pairs, with consecutive positions.

        Raises:
            CompactedError: The auction has discarded events before they could be delivered.
            UnavailableError: No node confirmed the subscription in time.
            RejectedError: The cluster rejected the credentials, or the client was closed.
            ClusterRecoveredError: The cluster was restored or recreated, so the position is no longer valid.
            ValueError: `incarnation` is missing.
        """
        async for position, event in self._iter_events(name, start, incarnation, skip_missed=skip_missed):
            yield position, event

    def _get_rejection(self, op: AuctionOp, result: AuctionResult) -> PaxosError | None:
        if isinstance(result, BidResult) and result.is_declined:
            return make_rejection(result.error, explain_failed_bid(op, result))
        return super()._get_rejection(op, result)
