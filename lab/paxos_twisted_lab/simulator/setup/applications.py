"""Applications and workloads for simulated clusters."""

from collections.abc import Callable
from functools import cached_property
from typing import Any, Final

import msgspec

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, KeyValueStore, KvOp, KvResult, List, Put
from paxos_twisted.apps.model import CheckerModel
from paxos_twisted.apps.registry import APPLICATIONS, App
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.statemachine.optional import Upgradable
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.tables.table import Table

NEXT_FORMAT: Final = LATEST_FORMAT + 1
"""The format version of a hypothetical next release, used to simulate upgrades."""


class InjectedError(Exception):
    """An application failure that the simulator caused deliberately."""


class NextVersionBank(Bank):
    """The bank of the hypothetical next release. In the new format, each deposit adds one extra unit."""

    def apply(self, op: BankOp, client: int) -> BankResult:
        if self.format >= NEXT_FORMAT and op.kind == DEPOSIT:
            op = msgspec.structs.replace(op, amount=op.amount + 1)
        return super().apply(op, client)


class FaultyStore(KeyValueStore):
    """A key-value store that raises after certain writes, to simulate an application bug.

    Every replica must roll back the write and reject the operation.
    """

    def apply(self, op: KvOp, client: int) -> KvResult:
        result = super().apply(op, client)
        if isinstance(op, Put | CompareAndSet) and op.value == b"3" and op.key.endswith(("0", "5")):
            raise InjectedError
        return result


class StoreVersion1(KeyValueStore, Upgradable):
    """The first version of a custom key-value store, which has only the basic operations."""

    op_type: Any = Get | Put | Delete | List


class StoreVersion2(StoreVersion1):
    """The next version, which adds operations and a table, and appends a marker to each value that is put."""

    version = 2
    op_type = KvOp

    def __init__(self) -> None:
        super().__init__()
        self.put_counts: Table[str, int] = Table("put_counts", str, int)

    def apply(self, op: KvOp, client: int) -> KvResult:
        if isinstance(op, Put):
            self.put_counts[op.key] = self.put_counts.get(op.key, 0) + 1
            op = msgspec.structs.replace(op, value=op.value + b"!")
        return super().apply(op, client)


class Workload:
    """An application together with its operation generator and checker model.

    Args:
        application: The application, or its registered name.
        inject_errors: Whether to replace the key-value store with `FaultyStore`.
    """

    def __init__(self, application: str | App, *, inject_errors: bool = True) -> None:
        self._app = APPLICATIONS[application] if isinstance(application, str) else application
        self.name = self._app.name
        self._inject_errors = inject_errors and self._app is APPLICATIONS[KeyValueStore.name]

    @cached_property
    def generate(self) -> Callable[[Callable[[], float], WorkloadProfile, int], Any]:
        """The `OpGenerator.generate` of the application."""
        return self._app.make_generator().generate

    def make_application(self, version: int = LATEST_FORMAT) -> StateMachine:
        """Create a state machine for a release whose newest supported format is `version`."""
        if version >= NEXT_FORMAT and self._app is APPLICATIONS[Bank.name]:
            return NextVersionBank()
        return FaultyStore() if self._inject_errors else self._app.state_machine()

    def get_checker_model(self) -> CheckerModel[Any, Any]:
        """Return the application's model for the linearizability checker."""
        return self._app.make_model()


class VersionedStoreWorkload(Workload):
    """A workload whose application has a second version in the next release. Clients use its operations throughout."""

    def __init__(self) -> None:
        super().__init__(KeyValueStore.name)

    def make_application(self, version: int = NEXT_FORMAT) -> StateMachine:
        return StoreVersion2() if version >= NEXT_FORMAT else StoreVersion1()


__all__ = ["Workload", "WorkloadProfile"]
