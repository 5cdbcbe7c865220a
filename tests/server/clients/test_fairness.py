"""Tests for per-user fair queuing at a saturated client port."""

from collections import Counter

import pytest

from paxos_twisted.common.limits import PRICE_FOR_LITTLE
from paxos_twisted.common.principal import Who
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.statemachine.users import session_id, user_of
from tests.server.helpers import Shell, request

HEAVY, LIGHT = 1, 2
ROUNDS, CAPACITY = 60, 100


def count_admitted(loads: dict[int, tuple[int, int]]) -> Counter[int]:
    """Count each user's requests at a driver that admits CAPACITY per round, checking per-connection order.

    Args:
        loads: For each user, the number of connections and of outstanding requests per connection.
    """
    shell = Shell()
    driver, transports = shell.requests, {}
    counts, last_seq = Counter[int](), Counter[int]()

    def consume_budget(_: object) -> None:
        driver.price_max -= 1

    driver.on_each, driver.price_max = consume_budget, -PRICE_FOR_LITTLE
    for user, (connections, outstanding) in loads.items():
        shell.clients.users.apply(UserChange("", 0, "set", f"u{user}", ("all",)))
        for client in (session_id(user, number) for number in range(connections)):
            transports[client] = shell.accept_client(Who("demo", "user", f"u{user}", 1))
            transports[client].say(*(request(seq + 1, client) for seq in range(outstanding)))
    for _ in range(ROUNDS):
        driver.price_max = CAPACITY - PRICE_FOR_LITTLE
        shell.turn.soon()
        shell.end_turn()
        batch, driver.taken = driver.taken, []
        for _, command in batch:
            user = user_of(command.client)
            counts[user] += 1
            last_seq[command.client] += 1
            assert command.seq == last_seq[command.client]
            transports[command.client].say(request(command.seq + loads[user][1], command.client))
    return counts


@pytest.mark.parametrize("light", [(1, 1), (1, 16), (24, 1), (5, 30)], ids=str)
def test_heavy_user_cannot_starve_another_user(light: tuple[int, int]) -> None:
    counts = count_admitted({HEAVY: (100, 16), LIGHT: light})
    fair_share = min(light[0] * light[1], CAPACITY / 2) * ROUNDS
    assert counts[LIGHT] >= 0.8 * fair_share
    assert counts[HEAVY] >= 0.8 * CAPACITY / 2 * ROUNDS
    assert counts.total() == CAPACITY * ROUNDS, "no capacity is left idle"
