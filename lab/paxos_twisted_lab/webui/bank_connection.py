"""The bank view's clients for one cluster, and the balances that they have learned.

The page draws every client request, and some engines give each read a slot. Polling the balances would therefore bury
the user's own requests. Instead, the connection counts the slots that its own requests have taken. If the nodes have
applied no others, nobody else has written, and the balances follow from the last read and the writes since then.
"""

from contextlib import AsyncExitStack
from typing import Any, Final

from twisted.internet.defer import FirstError, gatherResults

from paxos_twisted.apps.bank.state_machine import Bank, BankOp, BankResult
from paxos_twisted.config.config import Config
from paxos_twisted_client.adapters.twisted import TwistedRunner
from paxos_twisted_client.bank import BankClient
from paxos_twisted_client.core.incarnation import describe_recovery
from paxos_twisted_client.exceptions import ClusterRecoveredError, RejectedError
from paxos_twisted_client.factory import connect

CLIENTS: Final = 3
ACCOUNTS: Final = (1, 2, 3)

READ_TIMEOUT_S: Final = 2.0
"""The time for which a read may be pending before the balances count as unconfirmed."""

BANK_ERRORS: Final = frozenset({"amount", "full", "funds"})
"""The reasons for which the bank itself declines a transaction. They are results, which an idempotency key retains."""


class BankConnection:
    """The clients of one cluster incarnation. Call `open` before anything else."""

    def __init__(self, config: Config, incarnation: str) -> None:
        self.config = config
        self.incarnation = incarnation
        self.balances: dict[int, int] = {}
        """The balance of each account, or nothing before the first read."""
        self._clients: list[BankClient[TwistedRunner]] = []
        self._exit_stack = AsyncExitStack()
        self._explained_slot = 0  # The slot before the last read, plus the slots of our own requests since then.
        self._read_count = 0

    async def open(self, reactor: Any) -> None:
        """Create the clients, which connect on their first request.

        Raises:
            ConfigurationError: The configuration or the credentials cannot be loaded.
        """
        for connection in [connect(self.config.path, "bank") for _ in range(CLIENTS)]:
            self._clients.append(await self._exit_stack.enter_async_context(connection.with_reactor(reactor)))

    async def close(self) -> None:
        """Close the clients, and fail their pending requests."""
        await self._exit_stack.aclose()

    def get_client_incarnation(self, client_index: int) -> str:
        """Return the incarnation that a client has reached, or "" before its first request.

        It differs from `incarnation` if the client has found a new cluster before this connection was replaced.
        """
        return self._clients[client_index].incarnation

    def are_balances_current(self, applied_slot: int) -> bool:
        """Return whether `balances` includes every write up to the slot that the nodes have reported."""
        return bool(self.balances) and applied_slot <= self._explained_slot

    async def read_balances(self, applied_slot: int) -> None:
        """Read all balances. The nodes must have reported `applied_slot` before this call.

        Raises:
            PaxosError: A read failed.
        """
        client = self._clients[0].with_options(timeout=READ_TIMEOUT_S)
        try:
            # The client sends these reads in one batch, so no transfer comes between them and distorts the total.
            amounts = await gatherResults([client.balance(account) for account in ACCOUNTS], consumeErrors=True)
        except FirstError as error:
            error.subFailure.raiseException()
        self.balances = dict(zip(ACCOUNTS, amounts, strict=True))
        self._explained_slot = applied_slot + (len(ACCOUNTS) if self.config.shared.reads_use_log else 0)
        self._read_count += 1

    async def write(self, client_index: int, op: BankOp, key: str, *, is_retry: bool) -> BankResult:
        """Execute a transaction under the idempotency key `key`.

        Raises:
            PaxosError: As for `BankClient.execute`.
        """
        client = self._clients[client_index]
        # The client reports a new cluster only once, possibly to another request, and then sends its requests there.
        if client.incarnation not in ("", self.incarnation):
            raise ClusterRecoveredError(describe_recovery(client.incarnation))
        # If the last read may already include this write, counting it would hide another client's slot. That is so
        # for a retry, and if a read ends while the write is pending. The uncounted slot then causes another read.
        read_count = None if is_retry else self._read_count
        try:
            result: BankResult = await client.execute(op, idempotency_key=key)
        except RejectedError as error:
            if error.reason in BANK_ERRORS and read_count == self._read_count:
                self._explained_slot += 1
            raise
        if read_count == self._read_count and self.balances:
            self._replay(op, result)
        return result

    def _replay(self, op: BankOp, result: BankResult) -> None:
        """Apply our own write to `balances`, unless its result shows that they lack an earlier write."""
        bank = Bank()
        for account, balance in self.balances.items():
            bank.accounts[account] = balance
        if bank.apply(op, 0) == result:
            self.balances = {account: bank.accounts[account] for account in ACCOUNTS}
            self._explained_slot += 1
