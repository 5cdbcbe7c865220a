"""A program that calls `pretend` before it imports anything else is a later version.

Each such version brings a format of its own (see `paxos_twisted.common.format_version`), with another `apply` and
another record: the bank counts deposits in the account TALLY, and the rows of the log are compressed.
"""

# ruff: noqa: PLC0415 - modules read the version when they are imported

import zlib
from typing import Any, Final

import paxos_twisted

TALLY: Final = 999_999_999
"""No load uses it. So clients are told the same as before, but a node that switches at another slot than the others has
another state."""


def pretend(ahead: int = 1) -> None:
    """Be so many versions ahead of this one."""
    paxos_twisted.__version__ = f"0.{2 + ahead}.0"
    from paxos_twisted.common import format_version

    ours = format_version.NEWEST
    format_version.NEWEST = ours + ahead  # type: ignore[misc]

    from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankResult
    from paxos_twisted.storage.checksum import Seal

    apply, seal, unseal = Bank.apply, Seal.seal, Seal.unseal

    def counting(self: Bank, op: BankOp, client: int) -> BankResult:
        if self.format > ours and op.kind == DEPOSIT:
            apply(self, BankOp(DEPOSIT, TALLY, self.format - ours), client)
        return apply(self, op, client)

    def compressed(self: Seal, *arguments: Any) -> bytes:
        row = seal(self, *arguments)
        return zlib.compress(row) if self.about.format > ours else row

    def decompressed(self: Seal, row: bytes, seq: int) -> Any:
        return unseal(self, zlib.decompress(row) if self.about.format > ours else row, seq)

    Bank.apply = counting  # type: ignore[method-assign]
    Seal.seal = compressed  # type: ignore[method-assign, assignment]
    Seal.unseal = decompressed  # type: ignore[method-assign]
