"""Emulation of a future release, for upgrade tests.

Call `emulate_future_version` before importing the rest of the package. Each emulated release adds a cluster format
version (see `paxos_twisted.common.format_version`) that changes both the state machine and the storage format: the bank
counts each account's deposits in a second account, and log rows are compressed.
"""

# ruff: noqa: PLC0415 - modules read the version when they are imported

import zlib
from typing import Any, Final

import paxos_twisted

TALLY_OFFSET: Final = 10**12
"""The distance from an account to the one that counts its deposits, which no workload uses.

Client results are unaffected, but a node that switches formats at a different slot ends up with a different state.
A single tally would be a row that deposits share although their footprints do not, which EPaxos does not allow.
"""


def get_future_version(versions_ahead: int = 1) -> str:
    """Return the version number that is `versions_ahead` minor releases after the running one."""
    major, minor, *_ = paxos_twisted.__version__.split(".")
    return f"{major}.{int(minor) + versions_ahead}.0"


def emulate_future_version(versions_ahead: int = 1) -> None:
    """Patch this process to behave like a release that is `versions_ahead` versions newer."""
    paxos_twisted.__version__ = get_future_version(versions_ahead)
    from paxos_twisted.common import format_version

    current_format = format_version.LATEST_FORMAT
    format_version.LATEST_FORMAT = current_format + versions_ahead  # type: ignore[misc]

    from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankResult
    from paxos_twisted.storage.checksum import ChecksumCodec

    apply = Bank.apply
    encode = ChecksumCodec.encode_record
    decode = ChecksumCodec.decode_record

    def apply_and_count(self: Bank, op: BankOp, client: int) -> BankResult:
        if self.format > current_format and op.kind == DEPOSIT:
            apply(self, BankOp(DEPOSIT, TALLY_OFFSET + op.account, self.format - current_format), client)
        return apply(self, op, client)

    def encode_compressed(self: ChecksumCodec, *arguments: Any) -> bytes:
        row = encode(self, *arguments)
        return zlib.compress(row) if self.store_header.format > current_format else row

    def decode_compressed(self: ChecksumCodec, row: bytes, seq: int) -> Any:
        return decode(self, zlib.decompress(row) if self.store_header.format > current_format else row, seq)

    Bank.apply = apply_and_count  # type: ignore[method-assign]
    ChecksumCodec.encode_record = encode_compressed  # type: ignore[method-assign, assignment]
    ChecksumCodec.decode_record = decode_compressed  # type: ignore[method-assign]
