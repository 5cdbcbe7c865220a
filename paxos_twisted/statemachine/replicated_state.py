"""The replicated state machine, which applies decided commands."""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final
from weakref import WeakSet
from zlib import crc32

import msgspec

from paxos_twisted.common.incarnation import extract_start_ms
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.protocol.command import (
    CLIENT_ID_MAX,
    UNCERTAIN,
    ApplicationVersion,
    Barrier,
    Command,
    HashCheckpoint,
    InternalCommand,
    KeyedCommand,
    Reconfiguration,
    Rejection,
    SettingsChange,
    UserChange,
    make_entry_type,
    wrap_in_array,
)
from paxos_twisted.statemachine.applications.adapter import ApplicationAdapter, FireTimer
from paxos_twisted.statemachine.applications.fingerprint import is_custom
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.clients.idempotency import IdempotencyStore, compute_fingerprint
from paxos_twisted.statemachine.clients.permissions import PermissionFilter
from paxos_twisted.statemachine.clients.quotas import QuotaTracker
from paxos_twisted.statemachine.clients.sessions import CACHED_REJECTIONS, RejectionCode, SessionManager
from paxos_twisted.statemachine.effects import ChecksumBase, checksum_effects
from paxos_twisted.statemachine.failures import (
    ApplicationFailed,
    describe_for_caller,
    may_differ_elsewhere,
    reraise_if_local,
)
from paxos_twisted.statemachine.optional import (
    ChecksUsers,
    HasExactQuota,
    Hosted,
    Metered,
    Recoverable,
    Timestamped,
    TrimsResults,
    Upgradable,
)
from paxos_twisted.statemachine.rules import get_rules
from paxos_twisted.statemachine.settings import ReplicatedSettings
from paxos_twisted.statemachine.snapshot_format import OTHER_VERSION_HINT, Chunk, SnapshotBuilder, SnapshotLoader
from paxos_twisted.statemachine.stack_budget import (
    SmallBudgetExceededError,
    attempt_with_small_budget,
    run_with_full_budget,
)
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.tables.scope import UNREGISTERED, UNRESTRICTED
from paxos_twisted.statemachine.tables.table import ShardedTable, Table, UndoEntry, roll_back
from paxos_twisted.statemachine.users import NO_USER, UserTable, extract_user_id

_encode = msgspec.msgpack.Encoder().encode

USERS_TABLE_ID, TOKENS_TABLE_ID, OWNERS_TABLE_ID, SETTINGS_TABLE_ID = 254, 253, 252, 251
"""Snapshot IDs of the user, token, row ownership and settings tables."""

IDEMPOTENCY_KEYS_TABLE_ID, IDEMPOTENCY_COUNTERS_TABLE_ID = 245, 244
"""Snapshot IDs of the tables of the `IdempotencyStore`."""

SESSION_HORIZONS_TABLE_ID, SESSION_COUNTERS_TABLE_ID = 247, 246
"""Snapshot IDs of the auxiliary tables of the `SessionManager`."""


class UnsupportedCommandError(Exception):
    """A log contains a command that this version of the application cannot decode."""


Executor = Callable[[Any, int], Any]
"""A function that runs an operation for a client ID."""

RECENT_READS_MAX: Final = 4096
"""Number of logged reads that a replica remembers in order to recognize their retries."""


class _QuotaExceededError(Exception):
    """An operation would grow the state although a quota is exhausted."""


class _PermissionDeniedError(Exception):
    """The user lacks a permission that the operation requires."""


class _KeyReusedError(Exception):
    """An idempotency key was first used for a different operation."""


class _KeysFullError(Exception):
    """There is no capacity for a new idempotency key."""


_REFUSALS: Final[dict[type[Exception], RejectionCode]] = {
    _QuotaExceededError: RejectionCode.QUOTA,
    _PermissionDeniedError: RejectionCode.FORBIDDEN,
    _KeyReusedError: RejectionCode.KEY_REUSED,
    _KeysFullError: RejectionCode.KEYS_FULL,
}
"""The exceptions that are raised before the application has run."""


class ReplicatedState:
    """The application state, sessions, users and settings, identical on all replicas after the same commands.

    An application exception occurs on every replica alike. The operation is rolled back and rejected, and the node
    keeps running.

    To keep the state quota deterministic, it is checked at fixed points: at each multiple of `Limits.shards`, or at
    barriers. The state can therefore overshoot by `STATE_QUOTA_OVERSHOOT_MIB`, or by about a second of writes while a
    barrier is decided. After that, operations that would grow it are rejected. `QuotaTracker` enforces per-user quotas.

    Args:
        application: The newest installed version of the application.
        session_ttl_slots: Initial number of idle slots after which a session expires.
        is_ordered: Whether all replicas apply commands in the same total order. If not, session age is measured in
            generations.
        state_quota_mib: Initial limit on `StateMachine.size`, or None for the default.
        limits: Resource limits.
        release_memory: Returns freed memory to the operating system, after the state has been discarded. The
            allocator may not reuse it for the next state, for example if another thread loads that one.
    """

    def __init__(
        self,
        application: StateMachine,
        session_ttl_slots: int,
        *,
        is_ordered: bool = True,
        state_quota_mib: float | None = None,
        limits: Limits = LIMITS,
        release_memory: Callable[[], None] = lambda: None,
    ) -> None:
        self.application = application
        """The active version of the application. The instance is replaced when the version changes."""
        self.installed_versions = get_installed_versions(application)
        self.application_version = self.installed_versions.newest
        self.limits = limits
        self.is_ordered = is_ordered
        self.sessions = SessionManager(
            application.result_type,
            session_ttl_slots,
            uses_generations=not is_ordered,
            limits=limits,
        )
        self.idempotency = IdempotencyStore(limits)
        self.users = UserTable()
        self._quota_bytes = int((state_quota_mib or limits.state_quota_mib) * 2**20)
        self.settings = ReplicatedSettings(self._quota_bytes, session_ttl_slots)
        self.quotas = QuotaTracker(self.users.table, self._quota_bytes // 2, is_ordered=is_ordered)
        self.applied: Slot = NO_SLOT
        """The slot up to which all commands have been applied."""
        self.checksum = 0
        """The sum of `checksum_effects` over the writes that this process has applied."""
        self.checksum_base = ChecksumBase()
        self.commands_applied = 0
        self.duplicates = 0
        self.noops = 0
        self.engine_state = b""
        """The engine state from the last installed snapshot."""
        self.incarnation = ""
        """The cluster incarnation, or "" until the node has joined a cluster."""
        self.on_incarnation_change: Callable[[], None] = lambda: None
        self.epoch = 0
        """Number of reconfigurations so far."""
        self.reconfiguration: Reconfiguration | None = None
        """The command that ended the epoch, if any. Nothing more is applied until the next epoch starts."""
        self._slots_since_barrier = 0
        self.is_full = False
        """Whether the state quota was exhausted at the last periodic check."""
        self.snapshot_bytes = 0
        """Size of the last installed snapshot."""
        self.slots_from_snapshot = 0
        """Slots skipped by snapshots. With `commands_applied`, `duplicates` and `noops`, it sums to `applied + 1`."""
        self.is_awaited: Callable[[int], bool] = lambda client: True
        """Predicate for whether a client awaits its reply on this node. Other clients' logged reads are skipped."""
        self.on_hash_checkpoint: Callable[[str, Slot], None] = lambda nonce, slot: None
        """Observer of each `HashCheckpoint`. The slot is `NO_SLOT` if replicas number commands differently."""
        self._recent_reads: OrderedDict[bytes, None] = OrderedDict()  # Encoded (client, seq). Not replicated.
        self._undo_log: list[UndoEntry] = []  # Rows modified by the current operation.
        self.failures: list[ApplicationFailed] = []
        """Application exceptions that have not been reported yet. The consumer clears the list."""
        self._release_memory = release_memory
        self.is_discarded = False
        """Whether `discard` has emptied the tables, and no snapshot has been installed since."""
        self._size_before_discard: int | None = None
        self.row_holders: WeakSet[SnapshotBuilder | SnapshotLoader] = WeakSet()
        """The builders and loaders of this state, which keep rows in memory that are not in its tables."""
        self._attach_application()

    def _attach_application(self) -> None:
        """Set up everything that depends on the active version of the application."""
        application = self.application
        command_type = (
            make_entry_type(application.op_type) | HashCheckpoint | Reconfiguration | UserChange | SettingsChange | None
        )
        if not self.is_ordered:
            command_type |= Barrier
        self.decoder: msgspec.msgpack.Decoder[list[Command[Any] | None]] = msgspec.msgpack.Decoder(
            list[command_type]  # type: ignore[valid-type]
        )
        """Decoder for a run that has been passed through `wrap_in_array`."""
        self._decode_result = msgspec.msgpack.Decoder(application.result_type).decode
        # The optional interfaces that each command needs are looked up once, because that is slow.
        self._retain_result = application.retain_result if isinstance(application, TrimsResults) else None
        self._timestamped = application if isinstance(application, Timestamped) else None
        self._metered = application if isinstance(application, Metered) else None
        self._has_exact_quota = isinstance(application, HasExactQuota)
        # An `Application` applies the budget itself, because it handles the failures of its timers.
        self._needs_budget = is_custom(type(application)) and not isinstance(application, ApplicationAdapter)
        self._permissions = PermissionFilter(application, self.users)
        if isinstance(application, ChecksUsers):
            application.attach_users(self.users)
        if isinstance(application, Hosted):
            application.get_user_name = self.users.get_name
            application.on_failure = self.failures.append
        for table in application.tables():
            table.undo_log = self._undo_log
            table.shard_rows = self.limits.shard_rows
        for each in self.tables().values():
            if isinstance(each, Table) and each.scope is UNREGISTERED:
                each.scope = UNRESTRICTED

    @property
    def session_count(self) -> int:
        """The number of client sessions."""
        return len(self.sessions)

    @property
    def idempotency_usage(self) -> tuple[int, int]:
        """The number of idempotency keys, and their size in bytes."""
        return len(self.idempotency.records), self.idempotency.size

    @property
    def extra_cost(self) -> int:
        """The running total of the work that the application could not predict. See `Metered`."""
        return 0 if self._metered is None else self._metered.extra_cost

    def activate_version(self, version: ApplicationVersion | None, format_version: int | None = None) -> None:
        """Select the application version and the format, before loading data or between epochs. None keeps either.

        Raises:
            ApplicationVersionError: The installed code does not implement the version.
        """
        if version is not None and version != self.application_version:
            self.application = self.installed_versions.switch(
                self.application, version, has_rows=not self.is_discarded, format_version=format_version
            )
            self.application_version = version
            self._attach_application()
        # A replaced version keeps its format, which determines the tables that it hands over. See `indirect_tables`.
        if format_version is not None:
            self.application.format = format_version

    def apply(
        self,
        slot: Slot,
        commands: Sequence[Command[Any] | InternalCommand | None],
        is_out_of_time: Callable[[], bool] = lambda: False,
    ) -> list[Any]:
        """Apply the commands of consecutive slots, up to a reconfiguration [rules 16, 32].

        Args:
            slot: The first slot, which must be `applied + 1`.
            commands: The decoded commands, with None for a no-op.
            is_out_of_time: Returns whether the remaining commands must wait. The first one is always applied.

        Returns:
            One entry per command: the result or a `Rejection`. It is None for no-ops, internal commands and reads that
            no local client awaits. The list ends early at a reconfiguration, and when the time is up.
        """
        assert slot == self.applied + 1, f"slot {slot} does not follow slot {self.applied}"
        assert not self.is_discarded
        is_ordered = self.is_ordered
        apply_command = self._apply_command
        execute = self._select_executor()
        # Without a total order, slots differ between replicas, so the state may depend only on the generation.
        generation = NO_SLOT if is_ordered else self.sessions.generation
        # This rounds the slot up to a multiple of the number of shards.
        maintenance_slot = slot + -slot % self.limits.shards if is_ordered else NO_SLOT
        results: list[Any] = []
        for command in commands:
            if results and is_out_of_time():
                break
            if slot == maintenance_slot:
                self._run_maintenance(slot)
                execute = self._select_executor()
                maintenance_slot += self.limits.shards
            if isinstance(command, Command):
                results.append(apply_command(slot if is_ordered else generation, command, execute))
            else:
                self.noops += 1
                results.append(None)
                if command is not None:
                    self._apply_internal(slot, command)
                    if self.reconfiguration is not None:
                        break
                    execute = self._select_executor()
                    generation = self.sessions.generation
            slot += 1
        self._slots_since_barrier += len(results)
        self.applied += len(results)
        return results

    def decode_run(self, slot: Slot, count: int, body: bytes) -> list[Command[Any] | None]:
        """Decode the `count` decided commands that start at `slot`.

        Raises:
            UnsupportedCommandError: A command is not an operation of this application.
        """
        try:
            return self.decoder.decode(wrap_in_array(body, count))
        except msgspec.DecodeError as error:
            raise UnsupportedCommandError(
                f"the commands decided from slot {slot} onward cannot be read: this version of {self.application.name} "
                f"does not support one of them ({error}); {OTHER_VERSION_HINT}"
            ) from error

    def read(self, op: Any, client: int, wall_time_ms: Callable[[], int]) -> Any:
        """Execute a read against the applied state. Return a `Rejection` if it is forbidden or raises."""
        assert not self.is_discarded
        try:
            if self._timestamped is not None:
                self._timestamped.time_ms = wall_time_ms()
            if client > CLIENT_ID_MAX and not self.users.has_permission(
                extract_user_id(client), self.application.required_permissions(op)
            ):
                return self._permissions.make_rejection(extract_user_id(client), op)
            result = self.application.apply(op, client)
            assert not self._undo_log, "a read-only operation modified the state"
            return result if client <= CLIENT_ID_MAX else self._permissions.redact(extract_user_id(client), op, result)
        except Exception as error:
            return self._handle_failed_read(op, error)

    def _handle_failed_read(self, op: Any, error: Exception) -> Rejection:
        """Report the exception of a read, whether or not it went through the log.

        Only this replica has run it, so no exception can cause a divergence, and none stops the node. The client would
        resend the read, and stop the next node too.
        """
        if self._undo_log:  # Otherwise, a rebuild could reorder an index on this replica alone.
            self._undo()
        self.failures.append(ApplicationFailed.from_exception("read", error, op))
        return Rejection("failed", detail=describe_for_caller(error))

    def find_applied(self, commands: Sequence[Command[Any]]) -> dict[int, Any]:
        """Return the outcome of each command that needs no further slot, by its index. No replicated state changes.

        A read maps to None, because its result is not cached. It is reported only once: the follower that forwards it
        may not remember it, and then needs a new slot to answer it.
        """
        try:
            outcomes = self.sessions.peek(commands)
            for index, outcome in outcomes.items():
                outcomes[index] = self._permissions.annotate_rejection(commands[index], outcome)
        except Exception:  # The application has raised. That is reported when the command is proposed or applied.
            return {}
        if recent_reads := self._recent_reads:
            read_types = self.application.read_types
            for index, command in enumerate(commands):
                if type(command.op) in read_types and (key := _encode((command.client, command.seq))) in recent_reads:
                    del recent_reads[key]
                    outcomes.setdefault(index, None)
        return outcomes

    def _apply_command(self, position: Slot, command: Command[Any], execute: Executor) -> Any:
        """Apply a client's command at a slot or generation, and return its result or a `Rejection`."""
        if type(command.op) in self.application.read_types:
            return self._apply_logged_read(command, execute)
        return self._apply_write(position, command, execute)

    def _apply_write(self, position: Slot, command: Command[Any], execute: Executor) -> Any:
        """Execute a write unless it is a duplicate, and cache its outcome for the client's retries."""
        # `claim` recognizes a new command and reserves the place for its result in one step, at half the cost of `find`
        # and `store`. It does not count results, which an unordered engine needs to schedule barriers.
        may_claim = self.is_ordered and not isinstance(command, KeyedCommand)
        claimed = self.sessions.claim(position, command) if may_claim else None
        if claimed is not None:
            op_checksum = crc32(_encode(command.op))
        elif (earlier := self._find_earlier_outcome(command)) is not None:
            return earlier

        self.commands_applied += 1
        try:
            result = self._execute(command, execute)
            cached = result if self._retain_result is None else self._retain_result(result)
        except Exception as error:
            result, cached = self._reject_write(command, error)

        self.checksum += checksum_effects(command.client + command.seq, cached, self._undo_log)
        self._undo_log.clear()
        if claimed is None:
            self.sessions.store(position, command, cached)
        else:
            claimed[command.seq] = op_checksum, cached
        return result

    def _apply_logged_read(self, command: Command[Any], execute: Executor) -> Any:
        """Execute a read if its client waits at this node. Other replicas skip it, so it must leave no trace."""
        if (earlier := self._find_earlier_outcome(command)) is not None:
            return earlier
        self.commands_applied += 1
        key = _encode((command.client, command.seq))
        self._recent_reads[key] = None
        if len(self._recent_reads) > RECENT_READS_MAX:
            self._recent_reads.popitem(last=False)
        if not self.is_awaited(command.client):
            return None

        try:
            result = self._execute(command, execute)
            assert not self._undo_log, "a read-only operation modified the state"
        except Exception as error:
            self._recent_reads.pop(key, None)  # Its retry must run again, instead of counting as applied.
            if (code := _REFUSALS.get(type(error))) is not None:
                result = self._permissions.annotate_rejection(command, CACHED_REJECTIONS[code.value])
            else:
                result = self._handle_failed_read(command.op, error)
        self._undo_log.clear()
        return result

    def _find_earlier_outcome(self, command: Command[Any]) -> Any:
        """Return the cached outcome of a duplicate, the reason that its session refuses it, or None if it is new."""
        if (outcome := self.sessions.find(command)) is None:
            return None
        self.duplicates += 1
        return self._permissions.annotate_rejection(command, outcome)

    def _execute(self, command: Command[Any], execute: Executor) -> Any:
        """Run a command's operation at its time, and at most once per idempotency key."""
        if self._timestamped is not None:
            self._timestamped.time_ms = getattr(command, "time_ms", 0)
        if isinstance(command, KeyedCommand) and not self.application.is_read(command.op):
            return self._execute_once(command)
        return execute(command.op, command.client)

    def _reject_write(self, command: Command[Any], error: Exception) -> tuple[Rejection, int]:
        """Return the reply to a write that was refused or has raised, and the code that its session caches."""
        if (code := _REFUSALS.get(type(error))) is not None:
            return self._permissions.annotate_rejection(command, CACHED_REJECTIONS[code.value]), code.value
        rejection = self._handle_failed_command(command, error)
        return rejection, (RejectionCode.UNCERTAIN if rejection.reason == UNCERTAIN else RejectionCode.FAILED).value

    def _apply_internal(self, slot: Slot, command: InternalCommand) -> None:
        match command:
            case Barrier():
                self._slots_since_barrier = 0
                self.sessions.end_generation(command.oldest_generation, slot - 1)
                self.idempotency.end_generation()
                self.quotas.update_quota_flags()
                self._update_quota_status()
            case Reconfiguration():
                if command.epoch == self.epoch:
                    self.reconfiguration = command
            case HashCheckpoint():
                self.on_hash_checkpoint(command.nonce, slot if self.is_ordered else NO_SLOT)
            case UserChange():
                self._apply_user_change(command)
            case SettingsChange():
                self._apply_settings_change(command)

    def _apply_user_change(self, change: UserChange) -> None:
        if change.kind != "usage":
            self.users.apply(change)
        user_id = self.users.get_user_id(change.name)
        if change.kind == "delete" and user_id not in (NO_USER, 0):
            self.idempotency.remove_user(change.name)
        self.quotas.update_quota_flags(user_id)

    def _apply_settings_change(self, change: SettingsChange) -> None:
        """Change the settings and reevaluate the quotas, so that the very next command is subject to them."""
        self.settings.apply(change)
        self._propagate_settings()
        self.quotas.update_quota_flags()
        self._update_quota_status()

    def _propagate_settings(self) -> None:
        self._quota_bytes = self.settings.state_quota_bytes
        self.quotas.set_default_quota(self._quota_bytes // 2)
        self.sessions.set_ttl(self.settings.session_ttl_slots)

    def _select_executor(self) -> Executor:
        """Return the function that executes operations. It is valid until the quota status or the users change."""
        if self.is_full or self.users.has_users or self._has_exact_quota:
            return self._execute_if_allowed
        return self._apply_op

    @property
    def _apply_op(self) -> Executor:
        return self._apply_with_budget if self._needs_budget else self.application.apply

    def _apply_with_budget(self, op: Any, client: int) -> Any:
        """Apply an operation of a user's own `StateMachine`. See `stack_budget`."""
        apply = partial(self.application.apply, op, client)
        if type(op) in self.application.read_types or not get_rules(self.application.format).has_stack_budget:
            return apply()
        with suppress(SmallBudgetExceededError):
            return attempt_with_small_budget(apply)
        self._undo()
        return run_with_full_budget(apply)

    def _execute_if_allowed(self, op: Any, client: int) -> Any:
        user_id = extract_user_id(client)
        if user_id and not self.users.has_permission(user_id, self.application.required_permissions(op)):
            raise _PermissionDeniedError
        if self._is_over_quota(user_id) and self.application.would_grow_state(op):
            raise _QuotaExceededError
        if type(op) is FireTimer and get_rules(self.application.format).charges_timers:
            return self._fire_timer(op)
        result = self._apply_op(op, client)
        if self._undo_log and type(op) not in self.application.read_types:  # A read's writes are rolled back.
            self.quotas.record_writes(user_id, self._undo_log)
        return self._permissions.redact(user_id, op, result) if user_id else result

    def _fire_timer(self, op: FireTimer) -> Any:
        """Run a timer for the user who set it. As the operator's, its writes would release that user's rows."""
        application = self.application
        assert isinstance(application, ApplicationAdapter)
        owner = self.quotas.get_owner(*application.find_timer_row(op))
        result = application.fire_timer(op, is_over_quota=self._is_over_quota(owner))
        if self._undo_log:
            self.quotas.record_writes(owner, self._undo_log)
        return result

    def _execute_once(self, command: KeyedCommand[Any]) -> Any:
        """Execute a command or return the result stored under its key, subject to the user's current permissions."""
        op = command.op
        user_id = extract_user_id(command.client)
        if user_id and not self.users.has_permission(user_id, self.application.required_permissions(op)):
            raise _PermissionDeniedError
        user = self.users.get_name(user_id)
        key = user, command.idempotency_key
        fingerprint = compute_fingerprint(op)
        record = self.idempotency.records.get(key)
        if record is not None:
            if record.fingerprint != fingerprint:
                raise _KeyReusedError
            return self._permissions.redact(user_id, op, self._decode_result(record.result))
        if not self.idempotency.can_add(user, self._quota_bytes):
            raise _KeysFullError
        if self._is_over_quota(user_id) and self.application.would_grow_state(op):
            raise _QuotaExceededError
        result = self._apply_op(op, command.client)
        # Everything that can raise comes first, because a rollback covers only the application's tables.
        encoded = _encode(result if self._retain_result is None else self._retain_result(result))
        redacted = self._permissions.redact(user_id, op, result)
        self.quotas.record_writes(user_id, self._undo_log)
        self.idempotency.add(key, fingerprint, encoded)
        return redacted

    def _is_over_quota(self, user_id: int) -> bool:
        """Return whether the state quota or the user's quota is exhausted."""
        return self.is_over_state_quota or (user_id > 0 and self.quotas.is_over_quota(user_id))

    @property
    def is_over_state_quota(self) -> bool:
        """Whether the next operation is rejected if it would grow the state."""
        return self._is_too_large() if self._has_exact_quota and self.is_ordered else self.is_full

    def _run_maintenance(self, slot: Slot) -> None:
        """Expire sessions and keys, and check the state quota. All replicas do this at the same slots."""
        self.sessions.expire(slot)
        self.idempotency.end_generation()
        self._update_quota_status()

    def _update_quota_status(self) -> None:
        is_full = self._is_too_large()
        if is_full is not self.is_full:
            self.is_full = is_full
            self.settings.is_quota_exhausted = is_full

    def _is_too_large(self) -> bool:
        size = self.measure_size()
        return self.is_full if size is None else size > self._quota_bytes

    def measure_size(self) -> int | None:
        """Return the size in bytes that counts against the state quota, or None if the application raises.

        A discarded state keeps its last size, so that metrics and alarms do not suggest that the data was deleted.
        """
        if self.is_discarded:
            return self._size_before_discard
        try:
            return self.application.size()
        except Exception as error:
            reraise_if_local(error, get_rules(self.application.format))
            if not self.failures:
                self.failures.append(ApplicationFailed.from_exception("apply", error, "computing the state size"))
            return None

    def _handle_failed_command(self, command: Command[Any], error: Exception) -> Rejection:
        """Roll back a command that has raised an exception, and report it."""
        rules = get_rules(self.application.format)
        reraise_if_local(error, rules)
        self._undo()
        self.failures.append(ApplicationFailed.from_exception("apply", error, command))
        return Rejection(
            UNCERTAIN if may_differ_elsewhere(error, rules) else "failed", detail=describe_for_caller(error)
        )

    def _undo(self) -> None:
        roll_back(self._undo_log)
        self._rebuild_indexes()

    def _rebuild_indexes(self) -> None:
        """Rebuild the application's indexes. If they are tables, those writes must not count as an operation's."""
        self.application.rebuild_indexes()
        self._undo_log.clear()

    def finish_epoch(self, reconfiguration: Reconfiguration) -> None:
        """Convert the state after a reconfiguration into the initial state of the next epoch."""
        previous_version = self.application.version
        self.activate_version(reconfiguration.application_version, reconfiguration.format)
        if self.application.version > previous_version:
            assert isinstance(self.application, Upgradable)
            self.application.on_upgrade(previous_version)
            self.quotas.record_writes(None, self._undo_log)
            self._undo_log.clear()
        self.engine_state = b""
        if not self.is_ordered:
            self.slots_from_snapshot += reconfiguration.position - self.applied
            self.applied = reconfiguration.position

    def enter_incarnation(self, incarnation: str) -> None:
        """Set the cluster incarnation. This must precede the first command."""
        if incarnation != self.incarnation:
            self.incarnation = incarnation
            self._complete_recovery()
            self.on_incarnation_change()

    def _complete_recovery(self) -> None:
        """Notify the application if this is the first state of a recovered cluster.

        The recovery tools cannot do this, because nodes that are restored separately agree on the incarnation only
        when they meet. The stored snapshot stays marked, so the step is repeated whenever that snapshot is loaded.
        A discarded state has no rows to adjust, so the step then waits for `install_from`.
        """
        if self.incarnation and self.settings.is_recovery_pending and not self.is_discarded:
            self.settings.is_recovery_pending = False
            if isinstance(self.application, Recoverable):
                self.application.on_recovery(extract_start_ms(self.incarnation))
            self._undo_log.clear()

    def start_epoch(self, epoch: int) -> None:
        """Resume applying commands in `epoch`."""
        self.epoch = epoch
        self.reconfiguration = None

    @property
    def session_start(self) -> int:
        """The value of `Command.session_start` for a session created now."""
        return self.applied if self.is_ordered else self.sessions.generation

    @property
    def needs_barrier(self) -> bool:
        """Whether a barrier should be proposed, to sweep sessions, evict keys or update the quota status."""
        if self.is_ordered:
            return False
        has_changed = self._is_too_large() is not self.is_full
        return (
            self._slots_since_barrier >= self.sessions.barrier_interval_slots
            or self.sessions.needs_barrier
            or self.idempotency.needs_barrier
            or has_changed
        )

    @property
    def barrier(self) -> bytes:
        """The encoded barrier that this replica would propose."""
        return msgspec.msgpack.encode(Barrier(self.sessions.oldest_generation))

    @property
    def needs_usage_update(self) -> bool:
        """Whether `RECOMPUTE_USAGE` should be proposed because a user's usage has crossed the quota."""
        return not self.is_ordered and bool(self.quotas.find_stale_users())

    def tables(self) -> dict[int, ShardedTable[Any, Any]]:
        """Return the session, application and system tables, keyed by their IDs in snapshots [rules 23, 28]."""
        return {
            0: self.sessions.table,
            **dict(enumerate(self.application.tables(), 1)),
            USERS_TABLE_ID: self.users.table,
            TOKENS_TABLE_ID: self.users.tokens,
            IDEMPOTENCY_KEYS_TABLE_ID: self.idempotency.records,
            IDEMPOTENCY_COUNTERS_TABLE_ID: self.idempotency.counters,
            OWNERS_TABLE_ID: self.quotas.table,
            SETTINGS_TABLE_ID: self.settings.table,
            SESSION_HORIZONS_TABLE_ID: self.sessions.horizons,
            SESSION_COUNTERS_TABLE_ID: self.sessions.counters,
        }

    def begin_snapshot(self) -> SnapshotBuilder:
        """Start a copy-on-write snapshot of the state as of slot `applied`."""
        return SnapshotBuilder(self, self.applied)

    def set_checksum_base(self, slot: Slot, digest: str, checksum: int) -> None:
        """Record that a restart begins with a snapshot that was taken when the state had `checksum`."""
        self.checksum_base = ChecksumBase(slot, digest[:16], checksum)

    def discard(self) -> None:
        """Free the memory of the state, so that a snapshot can be loaded without holding two states at once.

        Until that snapshot is installed, nothing may be applied, read or copied. Copies in progress are abandoned,
        because a slow consumer, such as the client of a backup, would keep the old rows in memory.

        The users, the settings and the counters stay, like those of any node that is behind. They are small, and the
        node still needs them: without its users, it would take the cluster for one that has no access control.
        """
        self._size_before_discard = self.measure_size()
        self.is_discarded = True
        for holder in list(self.row_holders):
            holder.abandon()
        self.row_holders.clear()
        for table in (self.sessions.table, *self.application.tables(), self.idempotency.records, self.quotas.table):
            table.replace_contents(table.make_empty())
        self.application.release_indexes()
        self._undo_log.clear()
        self.idempotency.rebuild_indexes()
        self._release_memory()

    def install(self, slot: Slot, chunks: Iterable[Chunk], digest: str) -> None:
        """Atomically replace the state with a snapshot.

        Raises:
            SnapshotError: The chunks cannot be decoded or do not match `digest`.
        """
        loader = SnapshotLoader(self, slot)
        for chunk in chunks:
            loader.add(chunk)
        loader.verify(digest)
        self.install_from(loader)

    def install_from(self, loader: SnapshotLoader) -> None:
        """Replace the state with the contents of a loader whose snapshot has been verified."""
        for table_id, table in self.tables().items():
            table.replace_contents(loader.tables.pop(table_id))
        self.is_discarded = False
        self._rebuild_indexes()
        self.users.rebuild_indexes()
        self.quotas.rebuild_indexes()
        self.idempotency.rebuild_indexes()
        self._propagate_settings()
        self.is_full = self.settings.is_quota_exhausted
        self.snapshot_bytes = loader.size
        self.slots_from_snapshot += loader.slot - self.applied
        self.applied = loader.slot
        self.engine_state = loader.engine_state
        self.set_checksum_base(loader.slot, loader.digest, self.checksum)
        self._complete_recovery()


def iter_snapshot_chunks(state: ReplicatedState) -> Iterator[bytes]:
    """Yield all chunks of a new snapshot of `state`."""
    builder = state.begin_snapshot()
    while (chunk := builder.next_chunk()) is not None:
        yield chunk


def is_rejection(result: Any) -> bool:
    """Return whether `result` is a `Rejection` rather than an application result."""
    return type(result) is Rejection
