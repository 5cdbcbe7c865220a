"""The view of the replicated state that contains none of the application's data.

A state can be wrong or incomplete, and must then not leave the node. The server therefore gets only this view from the
driver. Code that needs more asks `StateAccess`, which knows the state's status. The type checker enforces that.
"""

from collections.abc import Callable
from typing import Any, ClassVar, Protocol

import msgspec

from paxos_twisted.common.types import Slot
from paxos_twisted.protocol.command import ApplicationVersion, Command, Reconfiguration
from paxos_twisted.statemachine.applications.versions import InstalledVersions
from paxos_twisted.statemachine.clients.quotas import QuotaTracker
from paxos_twisted.statemachine.settings import ReplicatedSettings
from paxos_twisted.statemachine.users import UserTable


class ApplicationMetadata(Protocol):
    """The members of `StateMachine` that do not depend on its tables."""

    name: str
    format: int
    version: ClassVar[int]

    def cost(self, op: Any) -> int: ...

    def describe(self, op: Any) -> str: ...

    def op_name(self, op: Any) -> str: ...


class StateMetadata(Protocol):
    """The members of `ReplicatedState` that reveal no application data. They are documented there."""

    applied: Slot
    application_version: ApplicationVersion
    checksum: int
    commands_applied: int
    decoder: msgspec.msgpack.Decoder[list[Command[Any] | None]]
    duplicates: int
    epoch: int
    incarnation: str
    installed_versions: InstalledVersions
    is_awaited: Callable[[int], bool]
    is_discarded: bool
    noops: int
    on_incarnation_change: Callable[[], None]
    quotas: QuotaTracker
    reconfiguration: Reconfiguration | None
    settings: ReplicatedSettings
    slots_from_snapshot: int
    users: UserTable

    @property
    def application(self) -> ApplicationMetadata: ...

    @property
    def is_over_state_quota(self) -> bool: ...

    @property
    def session_start(self) -> Slot: ...

    @property
    def session_count(self) -> int: ...

    @property
    def idempotency_usage(self) -> tuple[int, int]: ...

    def measure_size(self) -> int | None: ...

    def decode_run(self, slot: Slot, count: int, body: bytes) -> list[Command[Any] | None]: ...
