"""The web UI's bank view: three clients, and the balances of three accounts.

The server sends `{"bank": …}`, a `BankReport`, whenever that changes. The browser sends `{"type": "show", "is_shown":
true}` while it displays the balances, and a `Transaction` for each request, which is answered by `{"reply": …}`.

The browser remembers its pending transactions, and repeats them on each new connection. Their idempotency keys make
that safe, so they survive a reload and a restart of this server.
"""

import re
from collections.abc import Callable, Coroutine
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.state_machine import BankOp
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.protocol.client import FINAL_REJECTIONS
from paxos_twisted.protocol.command import IdempotencyKey
from paxos_twisted_client.cli.command_parser import CommandBuilder
from paxos_twisted_client.exceptions import ClusterRecoveredError, OutcomeUnknownError, RejectedError, UnavailableError
from paxos_twisted_lab.webui.bank_connection import ACCOUNTS, BANK_ERRORS, CLIENTS, BankConnection
from paxos_twisted_lab.webui.bank_follower import POLL_INTERVAL_S, BankFollower, BankState, Position
from paxos_twisted_lab.webui.server import Send, ViewSession

RETRY_SLOTS_MAX: Final = LIMITS.idempotency_keys // 2
"""The number of slots after which a transaction is not retried, because the cluster may soon forget its key."""

Account = Annotated[int, Meta(ge=ACCOUNTS[0], le=ACCOUNTS[-1])]

_log = Logger()


class Show(msgspec.Struct, frozen=True, tag="show"):
    """The browser's notice that it has begun or ceased to display the balances."""

    is_shown: bool


class Transaction(msgspec.Struct, frozen=True, tag="transaction"):
    """A request from one of the page's clients."""

    client: Annotated[int, Meta(ge=0, lt=CLIENTS)]
    key: IdempotencyKey
    verb: Literal["deposit", "withdraw", "transfer"]
    account: Account
    to: Account
    amount: str
    """The text that the user has typed."""
    origin: Position | None
    """The last position that the browser knew when it first sent this transaction."""
    is_retry: bool
    """Whether the browser has sent this transaction before, so that it may have been applied."""


class Outcome(StrEnum):
    """What is known about a transaction. All outcomes but `RETRYING` are final."""

    OK = "ok"
    REJECTED = "rejected"
    RETRYING = "retrying"
    """It may or may not have been applied, and the cluster will be asked again."""
    UNKNOWN = "unknown"
    """It can never be known whether it was applied."""


class Reply(msgspec.Struct, frozen=True):
    """The outcome of a transaction, and its description."""

    outcome: Outcome
    text: str
    incarnation: str = ""
    """The cluster that has answered, or "" if none has."""


class BankReport(msgspec.Struct, frozen=True):
    """The state of the bank. Amounts are formatted here, because they can exceed the precision of JavaScript."""

    state: BankState
    problem: str
    position: Position | None
    balances: dict[int, str]
    total: str | None


RETRYING: Final = Reply(Outcome.RETRYING, "may have been applied; retrying safely")
UNREACHABLE: Final = Reply(Outcome.REJECTED, "not applied: the cluster was unavailable")
REPLACED_BEFORE_SENDING: Final = Reply(Outcome.REJECTED, "not applied: the cluster has been replaced")
REPLACED_IN_DOUBT: Final = Reply(Outcome.UNKNOWN, "the outcome can never be known: the cluster has been replaced")
TOO_OLD: Final = Reply(Outcome.UNKNOWN, "the outcome can never be known: the request is too old to be retried safely")


class BankView:
    """Session factory for the bank view of the cluster in a directory.

    All sessions share one follower. With one each, they would take each other's reads for writes, and never rest.
    """

    def __init__(self, directory: Path) -> None:
        self._sessions: set[_BankSession] = set()
        self._directory = directory
        self._following: tuple[BankFollower, Deferred[None]] | None = None  # Set while there are sessions.

    def __call__(self, send: Send) -> ViewSession:
        """Create a session for a new connection. The cluster need not exist yet."""
        if self._following is None:
            follower = BankFollower(self._directory, monotonic_reactor(), self._needs_balances, self._report)
            self._following = follower, _spawn(follower.run())
        session = _BankSession(self._following[0], send, self._report, self._remove)
        self._sessions.add(session)
        session.report()
        return session

    def _needs_balances(self) -> bool:
        return any(session.is_shown for session in self._sessions)

    def _report(self) -> None:
        for session in list(self._sessions):
            session.report()

    def _remove(self, session: _BankSession) -> None:
        self._sessions.remove(session)
        if not self._sessions and self._following is not None:
            _, task = self._following
            self._following = None
            task.cancel()


class _BankSession:
    """The transactions of one browser connection, of which each client has at most one."""

    def __init__(
        self,
        follower: BankFollower,
        send: Send,
        on_written: Callable[[], None],
        on_closed: Callable[[_BankSession], None],
    ) -> None:
        self._follower = follower
        self._send = send
        self._on_written = on_written
        self._on_closed = on_closed
        self._tasks: dict[int, Deferred[None]] = {}  # The pending transaction of each client.
        self._last_report: BankReport | None = None
        self.is_shown = False

    def on_message(self, message: Any) -> None:
        match msgspec.convert(message, Show | Transaction):
            case Show(is_shown):
                self.is_shown = is_shown
            case Transaction(client) as transaction:
                if client in self._tasks:
                    raise ValueError(f"client {client + 1} already has a pending request")
                self._tasks[client] = _spawn(self._run(transaction))
                self._tasks[client].addCallback(lambda _: self._tasks.pop(client))

    def close(self) -> None:
        self._send = lambda message: None
        for task in list(self._tasks.values()):
            task.cancel()
        self._on_closed(self)

    def report(self) -> None:
        """Send the state of the bank if it has changed."""
        follower = self._follower
        balances = {} if follower.connection is None else follower.connection.balances
        report = BankReport(
            follower.state,
            follower.problem,
            follower.position,
            {account: f"{balance:,}" for account, balance in balances.items()},
            f"{sum(balances.values()):,}" if balances else None,
        )
        if report != self._last_report and report.state is not BankState.UNKNOWN:
            self._last_report = report
            self._send({"bank": report})

    async def _run(self, transaction: Transaction) -> None:
        try:
            op = _parse(transaction)
        except ValueError as error:
            reply = Reply(Outcome.REJECTED, f"not applied: {error}")
        else:
            # A transaction without an origin has never been passed to a cluster, even if it is a retry.
            is_in_doubt = transaction.is_retry and transaction.origin is not None
            reply = RETRYING if is_in_doubt else await self._try_first(transaction, op)
            if reply is RETRYING:
                self._send({"key": transaction.key, "reply": reply})
            while reply is RETRYING:
                await deferLater(monotonic_reactor(), POLL_INTERVAL_S)
                reply = await self._retry(transaction, op)
        self._on_written()
        self._send({"key": transaction.key, "reply": reply})

    async def _try_first(self, transaction: Transaction, op: BankOp) -> Reply:
        """Make the first attempt. Any rejection of it proves that the transaction was not applied."""
        connection = self._follower.connection
        if connection is None or transaction.origin is None:
            return UNREACHABLE
        if connection.incarnation != transaction.origin.incarnation:
            return REPLACED_BEFORE_SENDING
        try:
            return await _write(connection, transaction, op, is_retry=False)
        except OutcomeUnknownError:
            return RETRYING
        except ClusterRecoveredError as error:
            return REPLACED_IN_DOUBT if error.may_be_applied else REPLACED_BEFORE_SENDING
        except UnavailableError:
            return UNREACHABLE
        except RejectedError as error:
            return Reply(Outcome.REJECTED, str(error))

    async def _retry(self, transaction: Transaction, op: BankOp) -> Reply:
        """Repeat a transaction that may have been applied, if the cluster is back and still knows its key."""
        origin = transaction.origin
        assert origin is not None
        connection = self._follower.connection
        position = self._follower.position
        if connection is None or position is None:
            return RETRYING
        if position.incarnation != origin.incarnation:
            return REPLACED_IN_DOUBT
        if position.slot - origin.slot >= RETRY_SLOTS_MAX:
            return TOO_OLD
        if not self._follower.is_available:  # An attempt that waited for the nodes could reach a new cluster.
            return RETRYING
        try:
            return await _write(connection, transaction, op, is_retry=True)
        except OutcomeUnknownError:
            return RETRYING
        except ClusterRecoveredError:
            return REPLACED_IN_DOUBT
        except RejectedError as error:
            # The error's "not applied" is true only of this attempt, so it must not reach the user.
            if error.reason in FINAL_REJECTIONS:
                return Reply(Outcome.UNKNOWN, f"the outcome is unknown: the cluster refuses a retry ({error.reason})")
            return RETRYING


def _parse(transaction: Transaction) -> BankOp:
    """Return the operation that `bankclient` would send.

    Raises:
        ValueError: The amount is invalid.
    """
    accounts = (transaction.account, transaction.to) if transaction.verb == "transfer" else (transaction.account,)
    tokens = [transaction.verb, *map(str, accounts), transaction.amount]
    op: BankOp = CommandBuilder.from_tokens(BANK_CLI, tokens).build_op()
    return op


async def _write(connection: BankConnection, transaction: Transaction, op: BankOp, *, is_retry: bool) -> Reply:
    """Return the bank's answer to a transaction.

    Raises:
        PaxosError: The bank has not answered.
    """
    try:
        result = await connection.write(transaction.client, op, transaction.key, is_retry=is_retry)
    except RejectedError as error:
        if error.reason not in BANK_ERRORS:
            raise
        outcome = Outcome.REJECTED
        answer = str(error)
    else:
        outcome = Outcome.OK
        answer = BANK_CLI.format_result(op, result)
    return Reply(outcome, _group_digits(answer), connection.get_client_incarnation(transaction.client))


def _group_digits(answer: str) -> str:
    """Add thousands separators to an answer of the bank. Other texts may contain ports, which are not amounts."""
    return re.sub(r"\d{4,}", lambda amount: f"{int(amount[0]):,}", answer)


def _spawn(work: Coroutine[Any, Any, None]) -> Deferred[None]:
    """Start a task that may be canceled, and log any other failure."""

    def log_failure(failure: Failure) -> None:
        if not isinstance(failure.value, CancelledError):
            _log.failure("the bank view of the web UI failed", failure)

    return Deferred.fromCoroutine(work).addErrback(log_failure)
