"""Why the bank did not do what it was asked, as sentences for people."""

from paxos_twisted.apps.bank.limits import BANK_AMOUNT_MAX, BANK_BALANCE_MAX
from paxos_twisted.apps.bank.state_machine import KIND_NAMES, TRANSFER, BankOp, BankResult


def bank_refusal(op: BankOp, result: BankResult) -> str:
    """Why the bank refused a transaction."""
    account, amount, balance = op.account, op.amount, result.balance
    match result.error:
        case "unknown":
            return f"unknown operation {op.kind}"
        case "amount" if amount < 0:
            return f"cannot {KIND_NAMES[op.kind]} a negative amount ({amount})"
        case "amount":
            return f"cannot {KIND_NAMES[op.kind]} {amount}: the most in one transaction is {BANK_AMOUNT_MAX}"
        case "funds":
            return f"not enough funds: account {account} holds {balance}, {amount} was requested"
        case "full":
            if op.kind == TRANSFER:
                account, balance = op.to, result.to_balance
            holds = "" if balance is None else f" holds {balance} and"
            return f"account {account}{holds} cannot take {amount} more: the most is {BANK_BALANCE_MAX}"
    return str(result.error)
