"""Replicated settings: those that affect the outcome of commands, and therefore change only through the log."""

from collections.abc import Callable

from paxos_twisted.protocol.command import SettingsChange
from paxos_twisted.statemachine.tables.table import Table

_RECOVERY_PENDING = "recovery_pending"
_QUOTA_EXHAUSTED = "quota_exhausted"


class ReplicatedSettings:
    """The state quota and session TTL in effect.

    The arguments are the initial values, which must be the same on all replicas. Each applies until a
    `SettingsChange` replaces it.
    """

    def __init__(self, state_quota_bytes: int, session_ttl_slots: int) -> None:
        self.table: Table[str, int] = Table("settings", str, int, validate=False)
        """The values that were set through the log, by name."""
        self.pending_changes: dict[str, Callable[[], object]] = {}
        """Callbacks of local requests that await a change, keyed by `SettingsChange.nonce`."""
        self._initial_quota_bytes = state_quota_bytes
        self._initial_ttl_slots = session_ttl_slots

    @property
    def state_quota_bytes(self) -> int:
        """The limit on `StateMachine.size`."""
        return self.table.get("state_quota_bytes") or self._initial_quota_bytes

    @property
    def session_ttl_slots(self) -> int:
        """The number of idle slots after which a session expires."""
        return self.table.get("session_ttl_slots") or self._initial_ttl_slots

    @property
    def is_recovery_pending(self) -> bool:
        """Whether the state was recovered from an earlier incarnation, and the application has yet to be told."""
        return bool(self.table.get(_RECOVERY_PENDING))

    @is_recovery_pending.setter
    def is_recovery_pending(self, is_pending: bool) -> None:
        self._set_flag(_RECOVERY_PENDING, is_pending)

    @property
    def is_quota_exhausted(self) -> bool:
        """Whether the state exceeded its quota at the last periodic check."""
        return bool(self.table.get(_QUOTA_EXHAUSTED))

    @is_quota_exhausted.setter
    def is_quota_exhausted(self, is_exhausted: bool) -> None:
        self._set_flag(_QUOTA_EXHAUSTED, is_exhausted)

    def _set_flag(self, name: str, is_set: bool) -> None:
        if is_set:
            self.table[name] = 1
        else:
            self.table.pop(name, None)

    def apply(self, change: SettingsChange) -> None:
        """Store the values of a decided change, and notify the local request that awaits it."""
        values = {"state_quota_bytes": change.state_quota_bytes, "session_ttl_slots": change.session_ttl_slots}
        for name, value in values.items():
            if value > 0:
                self.table[name] = value
        if (callback := self.pending_changes.pop(change.nonce, None)) is not None:
            callback()
