"""The bank on the page: three clients, each with a session of its own through the client library.

A page says {"client": 0, "number": 7, "words": "transfer 1 2 30"}, in the words of `bankclient`. The answer has the
same number.
"""

from collections.abc import Coroutine
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from paxos_twisted.apps.bank.cli import BANK
from paxos_twisted.apps.bank.state_machine import Bank as Accounts
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted_client.bank import Bank
from paxos_twisted_client.cli.command_parser import Form
from paxos_twisted_client.exceptions import Refused, Unknown
from paxos_twisted_client.factory import Connection, connect
from paxos_twisted_client.runners import InTwisted
from paxos_twisted_lab.webui.cluster import open_cluster
from paxos_twisted_lab.webui.server import Session, Tell

CLIENTS: Final = 3


class BankPart:
    """Serves pages with the bank in a folder."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def __call__(self, tell: Tell) -> Session:
        """A page has come.

        Raises:
            ValueError: there is no bank.
        """
        config = open_cluster(self._directory).config
        if config.shared.application != Accounts.name:
            raise ValueError(
                f"This cluster runs {config.shared.application}, not a bank. Start one beside it: "
                "paxoscluster up --dir clusters/bank"
            )
        return _Visit(config.path, tell)


class _Visit:
    """One page."""

    _log = Logger()

    def __init__(self, config: Path, tell: Tell) -> None:
        self._tell = tell
        self._open = AsyncExitStack()
        self._banks: list[Bank[InTwisted]] = []
        self._begin(self._come([connect(config, "bank") for _ in range(CLIENTS)]))

    def hear(self, message: Any) -> None:
        """See `Session`."""
        match message:
            case {"client": int(client), "number": int(number), "words": str(words)} if 0 <= client < len(self._banks):
                self._begin(self._serve(self._banks[client], number, words))
            case _:
                raise ValueError(f"the bank does not understand {message!r}")

    def end(self) -> None:
        """See `Session`."""
        self._tell = lambda message: None
        self._begin(self._open.aclose())

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        Deferred.fromCoroutine(work).addErrback(
            lambda failure: self._log.failure("a client of the bank could not be served", failure)
        )

    async def _come(self, clients: list[Connection[Any, Any, Bank[InTwisted]]]) -> None:
        for client in clients:
            self._banks.append(await self._open.enter_async_context(client.within(monotonic_reactor())))
        self._tell({"clients": len(clients)})

    async def _serve(self, bank: Bank[InTwisted], number: int, words: str) -> None:
        balances: dict[int, int] = {}
        try:
            form = Form.from_words(BANK, words.split())
            if missing := form.missing():
                raise ValueError(f"{form.question(missing)}: say it")
            op = form.op()
            result = await bank.ask(op)
            outcome, text = "done", BANK.say(op, result)
            told = (result.account, result.balance), (op.to, result.to_balance)
            balances = {account: balance for account, balance in told if balance is not None}
        except (Refused, ValueError) as error:
            outcome, text = "refused", str(error)
        except Unknown as error:
            outcome, text = "unknown", str(error)
        self._tell({"number": number, "outcome": outcome, "text": text, "balances": balances})
