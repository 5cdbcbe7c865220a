"""The applications in the simulator."""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.apps.generator import Habits
from paxos_twisted.apps.kv.state_machine import CompareAndSet, KeyValueStore, KvOp, KvResult, Put
from paxos_twisted.apps.model import Rules
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.application import Application

ON_PURPOSE: Final = "a mistake on purpose"

NEXT: Final = NEWEST + 1
"""The format of the version that simulated machines may pretend to run."""


class NextBank(Bank):
    """The bank of that version: in the new format a deposit adds one more than was paid in."""

    def apply(self, op: BankOp, client: int) -> BankResult:
        """As the format says."""
        if self.format >= NEXT and op.kind == DEPOSIT:
            op = msgspec.structs.replace(op, amount=op.amount + 1)
        return super().apply(op, client)

    def apply_series(self, ops: Any, client: int) -> list[Any]:
        """The same."""
        return (Application if self.format >= NEXT else Bank).apply_series(self, ops, client)


class BrittleStore(KeyValueStore):
    """The shipped store, which raises behind some of its writes, as an application with a mistake would. The replicated
    state has to undo them and to refuse the operation, at every replica."""

    def apply(self, op: KvOp, client: int) -> KvResult:
        """Execute an operation, and fail at some."""
        result = super().apply(op, client)
        if isinstance(op, Put | CompareAndSet) and op.value == b"3" and op.key.endswith(("0", "5")):
            raise ValueError(ON_PURPOSE)
        return result


class Workload:
    """One application, and what simulated clients ask it for.

    Args:
        is_brittle: the store has a mistake.
    """

    def __init__(self, name: str, *, is_brittle: bool = True) -> None:
        self.name = name
        self._app = APPLICATIONS[name]
        self._is_brittle = is_brittle and name == KeyValueStore.name
        self.draw: Callable[[Callable[[], float], Habits, int], Any] = self._app.users().draw

    def application(self, version: int = NEWEST) -> Application:
        """A new replica's. `version`: the newest format that its program knows."""
        if version >= NEXT and self.name == Bank.name:
            return NextBank()
        return BrittleStore() if self._is_brittle else self._app.state_machine()

    def unstamped(self, raw: bytes) -> bytes:
        """A command as its client sent it: with 0 where the proposer has put its time."""
        application = self.application()
        command = msgspec.msgpack.decode(raw, type=Command[application.op_type])  # type: ignore[name-defined]
        return msgspec.msgpack.encode(msgspec.structs.replace(command, op=application.stamp(command.op, 0)))

    def checker(self) -> Rules[Any, Any]:
        """What the search of `paxos_twisted.checker` works with."""
        return self._app.rules()


__all__ = ["Habits", "Workload"]
