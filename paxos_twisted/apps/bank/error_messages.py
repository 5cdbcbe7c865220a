"""Human-readable messages for the bank's error codes."""

from paxos_twisted.apps.bank.limits import BANK_AMOUNT_MAX, BANK_BALANCE_MAX
from paxos_twisted.apps.bank.state_machine import KIND_NAMES, TRANSFER, BankOp, BankResult


def format_bank_error(op: BankOp, result: BankResult) -> str:
    """Return the error message for a rejected transaction."""
    account = op.account
    amount = op.amount
    balance = result.balance
    match result.error:
        case "unknown":
            return f"unknown operation {op.kind}"
        case "amount" if amount < 0:
            return f"cannot {KIND_NAMES[op.kind]} a negative amount ({amount})"
        case "amount":
            return f"cannot {KIND_NAMES[op.kind]} {amount}: the maximum per transaction is {BANK_AMOUNT_MAX}"
        case "funds":
            return f"insufficient funds: account {account} has {balance}, requested {amount}"
        case "full":
            if op.kind == TRANSFER:
                account = op.to
                balance = result.to_balance
            balance_text = "" if balance is None else f" has {balance} and"
            return f"account {account}{balance_text} cannot receive {amount}: the maximum balance is {BANK_BALANCE_MAX}"
    return str(result.error)
