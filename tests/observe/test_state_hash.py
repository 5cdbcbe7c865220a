"""The digest of a large state leaves the processor to clients."""

from typing import Any, cast

import pytest
from twisted.internet.task import Clock

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.core.replicated import Picture, ReplicatedState
from paxos_twisted.observe.state_hash import REST, StateHasher
from paxos_twisted.types import Slot

PIECE_S = 0.004


@pytest.mark.parametrize(("is_busy", "share"), [(False, 1), (True, 1 / (1 + REST))])
def test_it_rests_between_pieces_only_while_commands_are_applied(
    monkeypatch: pytest.MonkeyPatch, is_busy: bool, share: float
) -> None:
    bank, clock, next_piece = Bank(), Clock(), Picture.next_piece
    for account in range(1, 100_000):
        bank.apply(BankOp(DEPOSIT, account, 100), 0)
    state, pieces = ReplicatedState(bank, 1000), list[bytes | None]()

    def takes_time(picture: Picture) -> bytes | None:
        clock.rightNow += PIECE_S
        state.applied = Slot(state.applied + is_busy)
        pieces.append(next_piece(picture))
        return pieces[-1]

    monkeypatch.setattr(Picture, "next_piece", takes_time)
    StateHasher(cast(Any, clock), state).get()
    while calls := clock.getDelayedCalls():
        clock.advance(calls[0].getTime() - clock.seconds())
    assert pieces[-1] is None
    assert len(pieces) * PIECE_S / clock.seconds() == pytest.approx(share, rel=0.2)
