"""Client for the bank application."""

from typing import cast

from paxos_twisted.apps.bank.error_messages import format_bank_error
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, BankOp, BankResult
from paxos_twisted_client.client import BaseClient
from paxos_twisted_client.exceptions import RejectedError, make_rejection
from paxos_twisted_client.runners import AnyRunner, runner_method


class BankClient[Runner: AnyRunner](BaseClient[Runner]):
    """A client for the bank. Amounts are integers in the smallest currency unit."""

    @runner_method
    async def balance(self, account: int) -> int:
        """Get the balance of an account.

        Args:
            account: The account number.

        Returns:
            The balance, which is 0 for an unused account.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        return await self._transact(BankOp(BALANCE, account))

    @runner_method
    async def deposit(self, account: int, amount: int, *, idempotency_key: str | None = None) -> int | None:
        """Deposit money. Any user may deposit into any account.

        Args:
            account: The account number.
            amount: The non-negative amount to add.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            The new balance, or None if the user does not own the account.

        Raises:
            RejectedError: The amount is out of range (reason "amount"), or the balance would be too large ("full").
            OutcomeUnknownError: No reply arrived in time. The deposit may still take effect.
        """
        return await self._transact(BankOp(DEPOSIT, account, amount), idempotency_key)

    @runner_method
    async def withdraw(self, account: int, amount: int, *, idempotency_key: str | None = None) -> int:
        """Withdraw money.

        Args:
            account: The account number.
            amount: The non-negative amount to subtract.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            The new balance.

        Raises:
            InsufficientFundsError: The balance is less than `amount`.
            OutcomeUnknownError: No reply arrived in time. The withdrawal may still take effect.
        """
        return await self._transact(BankOp(WITHDRAW, account, amount), idempotency_key)

    @runner_method
    async def transfer(self, account: int, to: int, amount: int, *, idempotency_key: str | None = None) -> int:
        """Atomically transfer money between two accounts.

        Args:
            account: The source account.
            to: The destination account.
            amount: The non-negative amount to transfer.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            The new balance of the source account.

        Raises:
            InsufficientFundsError: The source balance is less than `amount`.
            OutcomeUnknownError: No reply arrived in time. The transfer may still take effect.
        """
        return await self._transact(BankOp(TRANSFER, account, amount, to), idempotency_key)

    async def _transact(self, op: BankOp, idempotency_key: str | None = None) -> int:
        return cast(int, (await self._execute(op, idempotency_key)).balance)

    def _get_rejection(self, op: BankOp, result: BankResult) -> RejectedError | None:
        return None if result.error is None else make_rejection(result.error, format_bank_error(op, result))
