"""Random auction operations for tests."""

from collections.abc import Callable

from paxos_twisted.apps.auction.operations import AuctionOp, Auctions, Bid, Close, Remove, Start, Status
from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
from paxos_twisted.apps.reserved import TEST_PREFIX


class AuctionOpGenerator(OpGenerator):
    """A generator of bids, mixed with queries and operations that start, close and remove auctions.

    With `preserves_data`, it neither lists nor removes auctions. A listing includes real auctions, and a removal
    changes the position at which the events of every new auction start.
    """

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> AuctionOp:
        """Generate an operation. Deadlines are short enough to expire during a simulation."""
        is_private = rand() < profile.private_key_share
        name = f"sale of {client}" if is_private else f"sale {int(rand() * profile.accounts)}"
        if profile.preserves_data:
            name = TEST_PREFIX + name
        choice = rand()
        if choice < 0.2:
            return Start(name, int(rand() * 1500) if rand() < 0.7 else 0)
        if choice < 0.7:
            return Bid(name, f"bidder {client}", int(rand() * 1000) - 20)
        if choice < 0.85:
            return Status(name, f"bidder {client}")
        if choice < 0.95 - profile.transfer_share / 2 or is_private or profile.preserves_data:
            return Close(name)
        return Remove(name) if rand() < 0.5 else Auctions()

    def make_final_reads(self, keys: int) -> list[AuctionOp]:
        return [Auctions(), *(Status(f"sale {number}") for number in range(keys))]

    def make_reserved_reads(self, keys: int) -> list[AuctionOp]:
        return [Status(f"{TEST_PREFIX}sale {number}") for number in range(keys)]
