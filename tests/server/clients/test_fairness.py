"""Tests for per-user fair queuing at a saturated client port."""

from collections import Counter

import pytest

from paxos_twisted.common.limits import CHEAP_RESERVE_COST
from paxos_twisted.common.principal import Principal
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.statemachine.users import extract_user_id, make_session_id
from tests.server.helpers import ServerHarness, deposit_request

HEAVY, LIGHT = 1, 2
ROUNDS, CAPACITY = 60, 100


def count_admitted(loads: dict[int, tuple[int, int]]) -> Counter[int]:
    """Count each user's requests at a driver that admits CAPACITY per round, checking per-connection order.

    Args:
        loads: For each user, the number of connections and of outstanding requests per connection.
    """
    server = ServerHarness()
    driver, transports = server.requests, {}
    counts, last_seq = Counter[int](), Counter[int]()

    def consume_budget(_: object) -> None:
        driver.budget -= 1

    driver.on_command, driver.budget = consume_budget, -CHEAP_RESERVE_COST
    for user, (connections, outstanding) in loads.items():
        server.clients.users.apply(UserChange("", 0, "set", f"u{user}", ("all",)))
        for client in (make_session_id(user, number) for number in range(connections)):
            transports[client] = server.accept_client(Principal("demo", "user", f"u{user}", 1))
            transports[client].feed_frames(*(deposit_request(seq + 1, client) for seq in range(outstanding)))
    for _ in range(ROUNDS):
        driver.budget = CAPACITY - CHEAP_RESERVE_COST
        server.turn.schedule_flush()
        server.end_turn()
        batch, driver.submitted = driver.submitted, []
        for _, command in batch:
            user = extract_user_id(command.client)
            counts[user] += 1
            last_seq[command.client] += 1
            assert command.seq == last_seq[command.client]
            transports[command.client].feed_frames(deposit_request(command.seq + loads[user][1], command.client))
    return counts


@pytest.mark.parametrize("light", [(1, 1), (1, 16), (24, 1), (5, 30)], ids=str)
def test_heavy_user_cannot_starve_another_user(light: tuple[int, int]) -> None:
    counts = count_admitted({HEAVY: (100, 16), LIGHT: light})
    fair_share = min(light[0] * light[1], CAPACITY / 2) * ROUNDS
    assert counts[LIGHT] >= 0.8 * fair_share
    assert counts[HEAVY] >= 0.8 * CAPACITY / 2 * ROUNDS
    assert counts.total() == CAPACITY * ROUNDS, "no capacity is left idle"
