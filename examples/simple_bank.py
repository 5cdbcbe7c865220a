"""The bank as an `Application`. The built-in one does the same, but is written for speed.

Run it with `paxoscluster up --application simple_bank.py`, and use it with `paxosclient simple_bank.py deposit 7 100`.
"""

from typing import Annotated

from paxos_twisted.api import Application, Meta, Rejected, Table, command, query

BALANCE_MAX = 2**63 - 1

Account = Annotated[int, Meta(ge=0)]
Amount = Annotated[int, Meta(ge=0)]


class Bank(Application):
    """Accounts and their balances, in the smallest unit of currency. No balance is negative."""

    def __init__(self) -> None:
        self.balances = Table("balances", int, int)

    @query(keys="account", permissions="account {account}")
    def balance(self, account: Account) -> int:
        """Return the balance of an account, which is 0 if it is unused."""
        return self.balances.get(account, 0)

    @command(keys="account", permissions=())
    def deposit(self, account: Account, amount: Amount) -> int:
        """Deposit money, and return the new balance."""
        balance = self.balance(account) + amount
        if balance > BALANCE_MAX:
            raise Rejected("full", f"a balance cannot exceed {BALANCE_MAX}")
        self.balances[account] = balance
        return balance

    @command(keys="account", permissions="account {account}", grows=False)
    def withdraw(self, account: Account, amount: Amount) -> int:
        """Withdraw money, and return the new balance."""
        balance = self.balance(account)
        if amount > balance:
            raise Rejected("funds", f"the balance of {balance} is less than {amount}")
        if amount:  # An unused account must not get a row, because this command works even if the quota is full.
            self.balances[account] = balance - amount
        return balance - amount

    @command(keys=("account", "to"), permissions="account {account}")
    def transfer(self, account: Account, to: Account, amount: Amount) -> int:
        """Move money, and return the new balance of the source. If either step is rejected, both are undone."""
        self.withdraw(account, amount)
        self.deposit(to, amount)
        return self.balance(account)
