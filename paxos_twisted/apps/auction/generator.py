"""Bidders, and operators who open and close."""

from collections.abc import Callable

from paxos_twisted.apps.auction.state_machine import AuctionOp, Auctions, Bid, Close, Remove, Start, Status
from paxos_twisted.apps.generator import Habits, Users


class AuctionUsers(Users):
    """Mostly bids."""

    def draw(self, rand: Callable[[], float], habits: Habits, client: int) -> AuctionOp:
        """An operation. Auctions last for a part of a simulated run, or until somebody closes them."""
        is_own = rand() < habits.own_share
        name = f"sale of {client}" if is_own else f"sale {int(rand() * habits.accounts)}"
        choice = rand()
        if choice < 0.2:
            return Start(name, int(rand() * 1500) if rand() < 0.7 else 0)
        if choice < 0.7:
            return Bid(name, f"bidder {client}", int(rand() * 1000) - 20)
        if choice < 0.85:
            return Status(name, f"bidder {client}")
        if choice < 0.95 - habits.transfer_share / 2 or is_own:
            return Close(name)
        return Remove(name) if rand() < 0.5 else Auctions()

    def readings(self, keys: int) -> list[AuctionOp]:
        """The list, and each auction."""
        return [Auctions(), *(Status(f"sale {number}") for number in range(keys))]
