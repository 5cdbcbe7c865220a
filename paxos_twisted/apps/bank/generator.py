"""Random bank transactions for tests."""

from collections.abc import Callable

from paxos_twisted.apps.bank.limits import FIRST_TEST_ACCOUNT, TEST_ACCOUNT_COUNT
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, BankOp
from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile

FIRST_PRIVATE_ACCOUNT = 1000
"""The start of the range in which each account is used by only one client."""


class BankOpGenerator(OpGenerator):
    """A generator of deposits, withdrawals, balance queries and transfers."""

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> BankOp:
        op = self._draw(rand, profile, client)
        return _move_to_test_ledger(op) if profile.preserves_data else op

    def _draw(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> BankOp:
        is_private = profile.private_key_share > 0 and rand() < profile.private_key_share
        account = int(rand() * profile.accounts)
        choice = rand()
        amount = int(rand() * 100)
        if is_private:
            account = FIRST_PRIVATE_ACCOUNT + client
        elif choice < profile.transfer_share:
            return BankOp(TRANSFER, account, amount, int(rand() * profile.accounts))
        choice = (choice - profile.transfer_share) / (1 - profile.transfer_share)
        if choice < 0.45:
            return BankOp(DEPOSIT, account, amount)
        if choice < 0.75:
            return BankOp(WITHDRAW, account, amount)
        return BankOp(BALANCE, account)

    def make_final_reads(self, keys: int) -> list[BankOp]:
        return [BankOp(BALANCE, account) for account in range(keys)]

    def make_reserved_reads(self, keys: int) -> list[BankOp]:
        return [_move_to_test_ledger(op) for op in self.make_final_reads(min(keys, TEST_ACCOUNT_COUNT))]


def _move_to_test_ledger(op: BankOp) -> BankOp:
    account = FIRST_TEST_ACCOUNT + op.account % TEST_ACCOUNT_COUNT
    to = FIRST_TEST_ACCOUNT + op.to % TEST_ACCOUNT_COUNT if op.kind == TRANSFER else 0
    return BankOp(op.kind, account, op.amount, to)
