"""Limits of the bank."""

from typing import Final

BANK_AMOUNT_MAX: Final = 10**15
"""Largest amount of one transaction, in the smallest unit of the currency."""

BANK_BALANCE_MAX: Final = 2**62
"""Largest balance: it still fits a signed 64-bit integer in every tool that will ever read it."""

BANK_ACCOUNT_MAX: Final = 2**53 - 1
"""Largest account number: exact in JSON readers that know only doubles."""

assert BANK_AMOUNT_MAX < BANK_BALANCE_MAX
