"""A greedy user beside a modest one, at the client port of a node that decides one run after the other."""

from collections import Counter

import pytest
from net_support import Shell, request

from paxos_twisted.core.command import UserChange
from paxos_twisted.core.users import session_id, user_of
from paxos_twisted.identity import Who
from paxos_twisted.limits import LIMITS
from paxos_twisted.net.shares import LATELY_S, LOOK_S, PORTION

GREEDY, MODEST = 1, 2


def answers(loads: dict[int, tuple[int, int]], modest_until_s: float = 1.0) -> Counter[int]:
    """By user, in the second half of a virtual second. `loads`: connections, and open requests on each."""
    shell = Shell()
    driver, wires, counts = shell.requests, {}, Counter[int]()

    def on_taken(_: object) -> None:
        driver.open_price += 1
        driver.price_max -= 1

    def apply() -> None:
        """What is decided is no longer open, but the next flush has all the work with it."""
        shell.clock.rightNow += 0.00005 * len(decided)
        decided.clear()

    decided: list[object] = []
    driver.on_each, shell.on_flush = on_taken, apply
    for user in GREEDY, MODEST:
        shell.clients.users.apply(UserChange("", 0, "set", f"u{user}", ("all",)))
    for user, (connections, outstanding) in loads.items():
        for client in (session_id(user, number) for number in range(connections)):
            wires[client] = shell.accept_client(Who("demo", "user", f"u{user}", 1))
            wires[client].say(*[request(client=client)] * outstanding)
    while shell.clock.seconds() < 1.0:
        run, driver.taken = driver.taken, []
        shell.clock.advance(0.001)
        decided += run
        driver.open_price -= len(run)
        driver.price_max = LIMITS.price_open - driver.open_price
        for _ in "that applies", "that reads":
            shell.turn.soon()
            shell.end_turn()
        for raw, command in run:
            user = user_of(command.client)
            counts[user] += shell.clock.seconds() > 0.5
            if user == GREEDY or shell.clock.seconds() < modest_until_s:
                wires[command.client].say(raw)
    return counts


@pytest.mark.parametrize("modest", [(1, 1), (1, 16), (24, 1)], ids=str)
@pytest.mark.parametrize("greedy", [(100, 1), (100, 16)], ids=str)
def test_a_user_with_a_hundred_connections_slows_another_by_half_at_most(
    greedy: tuple[int, int], modest: tuple[int, int]
) -> None:
    together = answers({GREEDY: greedy, MODEST: modest})
    assert together[MODEST] >= answers({MODEST: modest})[MODEST] / 2
    assert together[GREEDY] >= answers({GREEDY: greedy})[GREEDY] / 8


def test_a_user_who_is_alone_again_gets_everything() -> None:
    again = answers({GREEDY: (100, 1), MODEST: (1, 1)}, modest_until_s=0.1)
    assert again[GREEDY] == pytest.approx(answers({GREEDY: (100, 1)})[GREEDY], rel=0.05)


def test_what_a_user_has_sent_before_he_was_found_greedy_comes_in_portions_too() -> None:
    shell = Shell()
    driver = shell.requests

    def on_taken(_: object) -> None:
        driver.open_price += 1

    def connect(user: int, number: int, requests: int) -> None:
        client = session_id(user, number)
        shell.accept_client(Who("demo", "user", f"u{user}", 1)).say(*(request(n + 1, client) for n in range(requests)))

    for user in GREEDY, MODEST:
        shell.clients.users.apply(UserChange("", 0, "set", f"u{user}", ("all",)))
    connect(GREEDY, 0, 5)
    connect(MODEST, 0, 1)
    driver.is_congested, driver.on_each = True, on_taken
    for number in range(1, 31):
        connect(GREEDY, number, 30)
    connect(MODEST, 1, 1)
    driver.is_congested, driver.taken = False, []
    shell.clock.advance(LOOK_S)
    shell.turn.soon()
    shell.end_turn()
    assert Counter(user_of(command.client) for _, command in driver.taken) == {GREEDY: PORTION, MODEST: 1}
    for _ in range(10):
        driver.open_price = 0
        shell.clock.advance(LATELY_S)
        shell.turn.soon()
        shell.end_turn()
    for number in range(1, 31):
        assert [one.seq for _, one in driver.taken if one.client == session_id(GREEDY, number)] == [*range(1, 31)]
