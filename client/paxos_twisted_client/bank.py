"""The bank for programs."""

from typing import cast

from paxos_twisted.apps.bank.error_messages import bank_refusal
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, BankOp, BankResult
from paxos_twisted_client.client import Client
from paxos_twisted_client.exceptions import Refused
from paxos_twisted_client.runners import Way, call


class Bank(Client[Way]):
    """Accounts are numbers, and so are amounts. Each call returns the balance of `account` after it."""

    @call
    async def balance(self, account: int) -> int:
        """What the account holds."""
        return await self._balance(BankOp(BALANCE, account))

    @call
    async def deposit(self, account: int, amount: int) -> int | None:
        """Pay in. Everybody may, but only the owners of the account are told its balance."""
        return await self._balance(BankOp(DEPOSIT, account, amount))

    @call
    async def withdraw(self, account: int, amount: int) -> int:
        """Pay out, or refuse: funds."""
        return await self._balance(BankOp(WITHDRAW, account, amount))

    @call
    async def transfer(self, account: int, to: int, amount: int) -> int:
        """Move money to another account, or refuse: funds."""
        return await self._balance(BankOp(TRANSFER, account, amount, to))

    async def _balance(self, op: BankOp) -> int:
        return cast(int, (await self._ask(op)).balance)

    def _refusal(self, op: BankOp, result: BankResult) -> Refused | None:
        return None if result.error is None else Refused(result.error, bank_refusal(op, result))
