"""Emulation of a future release, for upgrade tests.

Call `emulate_future_version` before importing the rest of the package. Each emulated release adds a cluster format
version (see `paxos_twisted.common.format_version`) that changes both the state machine and the storage format: the bank
counts deposits in `TALLY_ACCOUNT`, and log rows are compressed.
"""

# ruff: noqa: PLC0415 - modules read the version when they are imported

import zlib
from typing import Any, Final

import paxos_twisted

TALLY: Final = 999_999_999
"""An account that no workload uses.

Client results are unaffected, but a node that switches formats at a different slot ends up with a different state.
"""


def pretend(ahead: int = 1) -> None:
    """Patch this process to behave like a release that is `versions_ahead` versions newer."""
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
