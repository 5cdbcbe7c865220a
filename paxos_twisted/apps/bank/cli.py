"""Commands and output formatting for `bankclient`."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from paxos_twisted.apps.bank.limits import BANK_ACCOUNT_MAX, FIRST_TEST_ACCOUNT
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, BankOp, BankResult
from paxos_twisted.apps.cli import AppCli, CliArgument, CliCommand
from paxos_twisted.common.sanitize import escape_control_chars
lazy from paxos_twisted.apps.bank.error_messages import format_bank_error
lazy from paxos_twisted.apps.bank.workload import BankWorkload

INTEGER_MAX: Final = 2**63 - 1
"""The largest integer in the wire format. The state machine enforces its own, lower limit."""


def _parse_int(text: str) -> int:
    try:
        return int(text.strip().replace("_", "").replace("'", ""))
    except ValueError:
        raise ValueError(f"{text.strip()!r} is not an integer") from None


def _parse_account(text: str) -> int:
    number = _parse_int(text)
    if not 0 <= number <= BANK_ACCOUNT_MAX:
        raise ValueError(f"{text.strip()} is not an account number (0 to {BANK_ACCOUNT_MAX})")
    return number


def _parse_amount(text: str) -> int:
    number = _parse_int(text)
    if abs(number) > INTEGER_MAX:
        raise ValueError(f"{text.strip()} is out of range")
    return number


def _make_op_factory(kind: int) -> Callable[..., BankOp]:
    def make_op(account: int, amount: int = 0, to: int = 0) -> BankOp:
        return BankOp(kind, account, amount, to)

    return make_op


ACCOUNT: Final = CliArgument("account", "account", _parse_account)
AMOUNT: Final = CliArgument("amount", "amount", _parse_amount)
DESTINATION: Final = CliArgument("to", "to account", _parse_account)


class BankCli(AppCli):
    """The command-line interface of the bank application."""

    application = "bank"
    unit = "transaction"
    service_name = "the bank"
    intro = "Client for the replicated bank."
    examples = (
        ("", "enter transactions at a prompt"),
        ("deposit 17 100", "send one transaction"),
        ("--bench -n 500", "benchmark 500 random transactions"),
        ("test-ledger", "show the benchmark's accounts"),
    )
    example = "deposit 17 100"
    hints = (
        "Omit arguments to be prompted. Commands can be abbreviated (d 17 100); Tab completes.\n"
        f"  Accounts range from 0 to {FIRST_TEST_ACCOUNT - 1} and are created on first use."
    )
    commands = (
        CliCommand(
            "balance",
            (ACCOUNT,),
            _make_op_factory(BALANCE),
            "Print the balance of ACCOUNT.",
            "show an account's balance",
        ),
        CliCommand(
            "deposit", (ACCOUNT, AMOUNT), _make_op_factory(DEPOSIT), "Deposit AMOUNT into ACCOUNT.", "deposit money"
        ),
        CliCommand(
            "withdraw", (ACCOUNT, AMOUNT), _make_op_factory(WITHDRAW), "Withdraw AMOUNT from ACCOUNT.", "withdraw money"
        ),
        CliCommand(
            "transfer",
            (ACCOUNT, DESTINATION, AMOUNT),
            _make_op_factory(TRANSFER),
            "Atomically transfer AMOUNT from ACCOUNT to account TO.",
            "transfer money atomically",
        ),
    )
    leading_argument = ACCOUNT  # [lab 5: account, transaction type, amount]
    prompted_inputs = "account, transaction and amount"
    rejected_label = "declined (e.g. insufficient funds)"
    rejected_key = "rejected_by_bank"

    def is_rejected(self, op: BankOp, result: BankResult) -> bool:
        return result.error is not None

    def format_result(self, op: BankOp, result: BankResult) -> str:
        if result.error is not None:
            return f"rejected: {escape_control_chars(format_bank_error(op, result))}"
        if result.balance is None:
            return f"account {result.account}: deposited {op.amount}"
        text = f"account {result.account}: balance {result.balance}"
        if result.to_balance is not None:
            text += f", account {op.to}: balance {result.to_balance}"
        return text

    def format_note(self, op: BankOp, result: BankResult) -> str:
        """Return a warning if money was moved into the test ledger."""
        account = op.to if op.kind == TRANSFER else op.account
        if op.kind in (DEPOSIT, TRANSFER) and account >= FIRST_TEST_ACCOUNT:
            return f"account {account} is in the test ledger, which benchmarks and failover tests change"
        return ""

    def pop_workload_options(self, params: dict[str, Any]) -> Mapping[str, Any]:
        return {"real_data": params.pop("real_data", False)}

    def make_workload(self, seed: int, process: int, options: Mapping[str, Any]) -> BankWorkload:
        return BankWorkload(seed, process, real_data=options.get("real_data", False))

    def describe_workload(self, options: Mapping[str, Any]) -> str:
        return "real accounts" if options["real_data"] else "test ledger"


BANK_CLI: Final = BankCli()
