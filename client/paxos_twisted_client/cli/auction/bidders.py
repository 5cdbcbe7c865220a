"""Automatic bidders that outbid each other until the auction closes."""

from collections.abc import Iterable
from random import Random
from typing import Any, NamedTuple

from twisted.internet.task import deferLater

from paxos_twisted.apps.auction.operations import Bid, Status
from paxos_twisted.apps.auction.state_machine import AuctionStatus, BidResult
from paxos_twisted_client.adapters.twisted import send_request
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import Request

BID_INCREMENT_MAX = 10
"""The maximum amount by which a bidder raises the highest bid."""

CONSECUTIVE_FAILURES_MAX = 10
"""The number of consecutive requests without a result after which a bidder stops."""


class BidAttempt(NamedTuple):
    """A bid and its outcome."""

    bidder: str
    amount: int
    outcome: str
    """The auction's verdict ("success", "fail" or "exception"), or "unknown" or "failed" if there was no result."""


class Bidder:
    """An automatic bidder with its own session and connection pool."""

    def __init__(self, reactor: Any, pool: Pool, auction: str, name: str, interval_s: float, rng: Random) -> None:
        self.name = name
        self.pool = pool
        self.attempts: list[BidAttempt] = []
        self._reactor = reactor
        self._auction = auction
        self._interval_s = interval_s
        self._rng = rng

    async def run(self) -> None:
        """Bid until the auction is closed or missing, or the cluster stops replying."""
        session = self.pool.open_session()
        failures = 0
        while failures < CONSECUTIVE_FAILURES_MAX:
            status_request = await send_request(session, Status(self._auction, self.name))
            highest = self._get_highest_bid(status_request)
            if status_request.result is None:
                failures += 1
                continue
            if highest is None:
                return
            bid = Bid(self._auction, self.name, highest + self._rng.randrange(1, BID_INCREMENT_MAX + 1))
            bid_request = await send_request(session, bid)
            result = bid_request.result
            has_result = isinstance(result, BidResult)
            self.attempts.append(
                BidAttempt(self.name, bid.amount, result.outcome if has_result else str(bid_request.outcome))
            )
            failures = 0 if has_result else failures + 1
            if has_result and not result.is_live:
                return
            await deferLater(self._reactor, self._interval_s * self._rng.uniform(0.5, 1.5))

    def _get_highest_bid(self, status_request: Request) -> int | None:
        """Return the highest bid, or None unless the result shows an open auction."""
        status = status_request.result
        return status.highest if isinstance(status, AuctionStatus) and status.is_live else None


def build_report(final: AuctionStatus, bidders: Iterable[Bidder]) -> dict[str, Any]:
    """Summarize the bidding, and check that no acknowledged bid was lost and that the winner is consistent."""
    all_bidders = list(bidders)
    attempts = [bid for bidder in all_bidders for bid in bidder.attempts]
    successful = [bid for bid in attempts if bid.outcome == "success"]
    findings = []
    if final.is_live:
        findings.append("the auction is still open")
    for amount in sorted({bid.amount for bid in successful}):
        names = [bid.bidder for bid in successful if bid.amount == amount]
        if len(names) > 1:
            findings.append(f"{amount} succeeded more than once: {', '.join(names)}")
    lost = [bid for bid in successful if bid.amount > final.highest]
    findings += [f"the acknowledged bid {bid.amount} by {bid.bidder} was lost" for bid in lost]
    winning_bids = [bid for bid in attempts if bid.amount == final.highest and bid.bidder == final.bidder]
    if any(bidder.name == final.bidder for bidder in all_bidders) and not any(
        bid.outcome not in {"fail", "exception", "failed"} for bid in winning_bids
    ):
        findings.append(f"{final.bidder} won with {final.highest}, but that bid failed or was never placed")
    return {
        "auction": final.name,
        "edition": final.edition,
        "is_live": final.is_live,
        "highest": final.highest,
        "winner": final.bidder,
        "started": final.started,
        "ended": final.ended,
        "bidders": len(all_bidders),
        "bids": len(attempts),
        **{outcome: sum(bid.outcome == outcome for bid in attempts) for outcome in ("success", "fail", "exception")},
        "unknown": sum(bid.outcome in {"unknown", "failed"} for bid in attempts),
        "reconnects": sum(sum(bidder.pool.log.reconnects.values()) for bidder in all_bidders),
        "findings": findings,
        "acknowledged": [[bid.amount, bid.bidder] for bid in successful],
    }
