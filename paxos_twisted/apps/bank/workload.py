"""The reproducible benchmark workload for the bank."""

from random import Random
from typing import Final

from paxos_twisted.apps.bank.limits import FIRST_TEST_ACCOUNT
from paxos_twisted.apps.bank.state_machine import BALANCE, TRANSFER, BankOp

ACCOUNT_MAX: Final = 1000
"""The largest generated account number, inclusive. [lab 5]"""

AMOUNT_MAX: Final = 10_000
"""The largest generated amount, inclusive. [lab 5]"""


class BankWorkload:
    """An infinite source of transactions with uniformly distributed kinds, accounts and amounts."""

    def __init__(self, seed: int, process: int = 0, *, real_data: bool = False) -> None:
        """Seed the generator from the benchmark's `seed` and the client index `process`.

        The accounts are those of the test ledger, unless `real_data` is set.
        """
        self._first_account = 0 if real_data else FIRST_TEST_ACCOUNT
        self._getrandbits = Random(f"{seed}/{process}").getrandbits

    def next(self) -> BankOp:
        """Generate a transaction.

        The inlined rejection sampling matches `Random.randrange` but is five times faster.
        """
        getrandbits = self._getrandbits
        while (kind := getrandbits(_KIND_BITS)) >= _KIND_COUNT:
            pass
        while (account := getrandbits(_ACCOUNT_BITS)) > ACCOUNT_MAX:
            pass
        account += self._first_account
        if kind == BALANCE:
            return BankOp(kind, account)
        while (amount := getrandbits(_AMOUNT_BITS)) > AMOUNT_MAX:
            pass
        if kind != TRANSFER:
            return BankOp(kind, account, amount)
        while (to := getrandbits(_ACCOUNT_BITS)) > ACCOUNT_MAX:
            pass
        return BankOp(kind, account, amount, to + self._first_account)


_KIND_COUNT: Final = TRANSFER + 1  # A new kind must not change the benchmark's mix.
_KIND_BITS: Final = _KIND_COUNT.bit_length()
_ACCOUNT_BITS: Final = (ACCOUNT_MAX + 1).bit_length()
_AMOUNT_BITS: Final = (AMOUNT_MAX + 1).bit_length()
