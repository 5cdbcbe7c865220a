"""The web UI's bank view: three clients, each with its own client library session.

The browser sends `{"client": 0, "id": 7, "command": "transfer 1 2 30"}`, using the command syntax of `bankclient`. The
reply carries the same ID.
"""

from collections.abc import Coroutine
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.state_machine import Bank as Accounts
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted_client.adapters.twisted import TwistedRunner
from paxos_twisted_client.bank import BankClient
from paxos_twisted_client.cli.command_parser import CommandBuilder
from paxos_twisted_client.exceptions import OutcomeUnknownError, RejectedError
from paxos_twisted_client.factory import Connection, connect
from paxos_twisted_lab.webui.cluster import open_cluster
from paxos_twisted_lab.webui.server import Send, ViewSession

CLIENTS: Final = 3


class BankView:
    """Session factory for the bank view of the cluster in a directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def __call__(self, send: Send) -> ViewSession:
        """Create a session for a new connection.

        Raises:
            ValueError: There is no cluster, or it does not run the bank.
        """
        config = open_cluster(self._directory).config
        if config.shared.application != Accounts.name:
            raise ValueError(
                f"This cluster runs {config.shared.application}, not the bank. Start a bank cluster with: "
                "paxoscluster up --dir clusters/bank"
            )
        return _BankSession(config.path, send)


class _BankSession:
    """The bank clients of one browser connection."""

    _log = Logger()

    def __init__(self, config: Path, send: Send) -> None:
        self._send = send
        self._exit_stack = AsyncExitStack()
        self._banks: list[BankClient[TwistedRunner]] = []
        self._spawn(self._connect([connect(config, "bank") for _ in range(CLIENTS)]))

    def on_message(self, message: Any) -> None:
        match message:
            case {"client": int(client), "id": int(request_id), "command": str(command)} if (
                0 <= client < len(self._banks)
            ):
                self._spawn(self._execute(self._banks[client], request_id, command))
            case _:
                raise ValueError(f"invalid bank request: {message!r}")

    def close(self) -> None:
        self._send = lambda message: None
        self._spawn(self._exit_stack.aclose())

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        Deferred.fromCoroutine(work).addErrback(
            lambda failure: self._log.failure("bank request from the web UI failed", failure)
        )

    async def _connect(self, clients: list[Connection[Any, Any, BankClient[TwistedRunner]]]) -> None:
        for client in clients:
            self._banks.append(await self._exit_stack.enter_async_context(client.with_reactor(monotonic_reactor())))
        self._send({"clients": len(clients)})

    async def _execute(self, bank: BankClient[TwistedRunner], request_id: int, command: str) -> None:
        balances: dict[int, int] = {}
        try:
            parser = CommandBuilder.from_tokens(BANK_CLI, command.split())
            if missing := parser.next_missing():
                raise ValueError(f"missing argument: {parser.get_prompt(missing)}")
            op = parser.build_op()
            result = await bank.execute(op)
            outcome = "ok"
            text = BANK_CLI.format_result(op, result)
            reported = (result.account, result.balance), (op.to, result.to_balance)
            balances = {account: balance for account, balance in reported if balance is not None}
        except (RejectedError, ValueError) as error:
            outcome = "rejected"
            text = str(error)
        except OutcomeUnknownError as error:
            outcome = "unknown"
            text = str(error)
        self._send({"id": request_id, "outcome": outcome, "text": text, "balances": balances})
