"""The digest of a large state leaves the processor to clients."""

from typing import Any, cast

import pytest
from twisted.internet.task import Clock

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.types import Slot
from paxos_twisted.server.state_hash import REST, WAIT_S, StateHasher
from paxos_twisted.statemachine.replicated_state import Picture, ReplicatedState

PIECE_S = 0.004


def timed(monkeypatch: pytest.MonkeyPatch, piece_s: float, *, is_busy: bool) -> tuple[int, list[float]]:
    """Take a digest of which each piece takes so long. Returns the number of pieces, and the rests before them."""
    bank, clock, next_piece = Bank(), Clock(), Picture.next_piece
    for account in range(1, 100_000):
        bank.apply(BankOp(DEPOSIT, account, 100), 0)
    state, pieces, rests = ReplicatedState(bank, 1000), list[bytes | None](), []

    def takes_time(picture: Picture) -> bytes | None:
        clock.rightNow += piece_s
        state.applied = Slot(state.applied + is_busy)
        pieces.append(next_piece(picture))
        return pieces[-1]

    monkeypatch.setattr(Picture, "next_piece", takes_time)
    StateHasher(cast(Any, clock), state).get()
    while calls := clock.getDelayedCalls():
        rests.append(calls[0].getTime() - clock.seconds())
        clock.advance(rests[-1])
    assert pieces[-1] is None
    return len(pieces), rests


@pytest.mark.parametrize(("is_busy", "share"), [(False, 1), (True, 1 / (1 + REST))])
def test_it_rests_between_pieces_only_while_commands_are_applied(
    monkeypatch: pytest.MonkeyPatch, is_busy: bool, share: float
) -> None:
    pieces, rests = timed(monkeypatch, PIECE_S, is_busy=is_busy)
    assert pieces * PIECE_S / (pieces * PIECE_S + sum(rests)) == pytest.approx(share, rel=0.2)


def test_a_node_that_was_frozen_in_a_piece_lets_nobody_wait_for_that_again(monkeypatch: pytest.MonkeyPatch) -> None:
    _, rests = timed(monkeypatch, 60, is_busy=True)
    assert max(rests) <= WAIT_S
