"""Numeric limits of the bank application."""

from typing import Final

BANK_AMOUNT_MAX: Final = 10**15
"""Maximum amount per transaction, in the smallest currency unit."""

BANK_BALANCE_MAX: Final = 2**62
"""Maximum balance, chosen to fit in a signed 64-bit integer."""

BANK_ACCOUNT_MAX: Final = 2**53 - 1
"""Maximum account number, chosen to stay exact in JSON parsers that use doubles."""

FIRST_TEST_ACCOUNT: Final = 9_007_199_254_739_000
"""Account 0 of the test ledger, which consists of all accounts from here on. See `paxos_twisted.apps.reserved`."""

TEST_ACCOUNT_COUNT: Final = BANK_ACCOUNT_MAX + 1 - FIRST_TEST_ACCOUNT

assert BANK_AMOUNT_MAX < BANK_BALANCE_MAX
