"""Customers of the bank."""

from collections.abc import Callable

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, BankOp
from paxos_twisted.apps.generator import Habits, Users

OWN_ACCOUNTS = 1000
"""Accounts from here on belong to one client each."""


class BankUsers(Users):
    """Deposits, withdrawals, enquiries, transfers."""

    def draw(self, rand: Callable[[], float], habits: Habits, client: int) -> BankOp:
        """A transaction."""
        is_own = habits.own_share > 0 and rand() < habits.own_share
        account, choice = int(rand() * habits.accounts), rand()
        amount = int(rand() * 100)
        if is_own:
            account = OWN_ACCOUNTS + client
        elif choice < habits.transfer_share:
            return BankOp(TRANSFER, account, amount, int(rand() * habits.accounts))
        choice = (choice - habits.transfer_share) / (1 - habits.transfer_share)
        if choice < 0.45:
            return BankOp(DEPOSIT, account, amount)
        if choice < 0.75:
            return BankOp(WITHDRAW, account, amount)
        return BankOp(BALANCE, account)

    def readings(self, keys: int) -> list[BankOp]:
        """Every balance."""
        return [BankOp(BALANCE, account) for account in range(keys)]
