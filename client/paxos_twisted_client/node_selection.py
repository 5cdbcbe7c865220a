"""Strategies for choosing a client's initial node: first, round-robin or nearest.

With a leader-based engine, redirects send every client to the leader regardless of the strategy. With a leaderless
engine, the strategy determines which node serves the client until that node fails.
"""

from collections.abc import Sequence
from typing import Final

from paxos_twisted.common.address import Address

FIRST: Final = "first"
ROUND_ROBIN: Final = "round-robin"
NEAREST: Final = "nearest"
SELECTION_STRATEGIES: Final = (FIRST, ROUND_ROBIN, NEAREST)


def make_address_orders(strategy: str, addresses: Sequence[Address]) -> list[tuple[Address, ...]]:
    """Return one address order for each of a client's pools: every rotation for round-robin, otherwise just one."""
    if strategy != ROUND_ROBIN:
        return [tuple(addresses)]
    return [(*addresses[offset:], *addresses[:offset]) for offset in range(len(addresses))]
