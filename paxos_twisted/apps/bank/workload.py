"""Random bank transactions, the same for the same seed."""

from random import Random
from typing import Final

from paxos_twisted.apps.bank.state_machine import BALANCE, KIND_NAMES, TRANSFER, BankOp

ACCOUNT_MAX: Final = 1000
"""Accounts are drawn from 0..1000, both included. [lab 5]"""

AMOUNT_MAX: Final = 10_000
"""Amounts are drawn from 0..10000, both included. [lab 5]"""


class Workload:
    """An endless sequence of transactions: each kind equally likely, accounts and amounts uniform."""

    def __init__(self, seed: int, process: int = 0) -> None:
        """Clients of one bench share the seed and differ by `process`."""
        self._bits = Random(f"{seed}/{process}").getrandbits

    def next(self) -> BankOp:
        """Draw one transaction. Each number is what `random.Random.randrange` draws, in a fifth of the time."""
        draw_bits = self._bits
        while (kind := draw_bits(_KIND_BITS)) >= _KINDS:
            pass
        while (account := draw_bits(_ACCOUNT_BITS)) > ACCOUNT_MAX:
            pass
        if kind == BALANCE:
            return BankOp(kind, account)
        while (amount := draw_bits(_AMOUNT_BITS)) > AMOUNT_MAX:
            pass
        if kind != TRANSFER:
            return BankOp(kind, account, amount)
        while (to := draw_bits(_ACCOUNT_BITS)) > ACCOUNT_MAX:
            pass
        return BankOp(kind, account, amount, to)


_KINDS: Final = len(KIND_NAMES)
_KIND_BITS: Final = _KINDS.bit_length()
_ACCOUNT_BITS: Final = (ACCOUNT_MAX + 1).bit_length()
_AMOUNT_BITS: Final = (AMOUNT_MAX + 1).bit_length()
