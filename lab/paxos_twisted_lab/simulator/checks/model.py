"""A minimal reference model that computes the results that the cluster should return.

It executes each command once, in order of first execution, on an unreplicated instance of the application with no
engine, sessions, snapshots or rollback. It shares no code with `statemachine/clients/sessions.py`. The application's
own logic is verified separately against its checker model, by `search_order` and in the application's tests.
"""

import os
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from operator import itemgetter
from typing import Any, Final

import msgspec

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.common.types import Slot
from paxos_twisted.protocol.command import ApplicationVersion, Command, InternalCommand, KeyedCommand, UserChange
from paxos_twisted.statemachine.applications.adapter import ApplicationAdapter
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.optional import Hosted, Redacts, Timestamped, Upgradable, get_definition
from paxos_twisted.statemachine.replicated_state import is_rejection
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import ALL_PERMISSIONS, SPEAK_AS_PREFIX, extract_user_id, implies
from paxos_twisted_lab.simulator.checks.determinism import scan_for_nondeterminism, watch_for_nondeterminism
from paxos_twisted_lab.simulator.checks.equality import is_same
from paxos_twisted_lab.simulator.checks.outside_state import OutsideStateCheck
from paxos_twisted_lab.simulator.checks.replay import find_process_dependence, get_replay_process
from paxos_twisted_lab.simulator.checks.replay_worker import (
    WORKER_VARIABLE,
    Call,
    Epoch,
    Step,
    encode_effects,
    encode_rows,
)

CHAINED_TIMERS_MAX: Final = 100
"""The number of timers that `run_remaining_timers` adds to the pending ones, because a chain may never end."""

END_OF_TIME_MS: Final = 253_370_764_800_000
"""The start of the year 9999. A timer that is due later stands for "never", and no `datetime` may hold its time."""


class ModelError(AssertionError):
    """A replica's result or state differs from the reference model."""

    def __init__(self, invariant: str, description: str, slots: Iterable[Slot] = ()) -> None:
        super().__init__(f"{invariant}: {description}")
        self.invariant = invariant
        self.description = description
        self.slots = tuple(slots)


class IdempotencyModel:
    """The documented contract of idempotency keys, with no knowledge of how replicas store or evict them.

    Once its retention has ended, a key may be either replayed or executed again. The result shows which happened, so
    the workload must use operations that never return the same result twice.
    """

    def __init__(self) -> None:
        self.retained = LIMITS.idempotency_keys
        """The number of newer keys of the same user after which a key may be forgotten."""
        self.replays = self.conflicts = self.evictions = 0
        self._counts: Counter[int] = Counter()  # Executions by user ID.
        self._uses: dict[tuple[int, str], tuple[int, Slot, Any, Any]] = {}  # (count, slot, operation, result)

    def check_conflict(self, slot: Slot, command: KeyedCommand[Any]) -> None:
        """Check that a command that was rejected for reusing a key differs from the key's latest execution."""
        use = self._uses.get((extract_user_id(command.client), command.idempotency_key))
        if use is None or is_same(use[2], command.op):
            raise ModelError("exactly-once", f"slot {slot} rejects a valid idempotency key [{command!r}]", [slot])
        self.conflicts += 1

    def check_replay(self, slot: Slot, command: KeyedCommand[Any], result: Any) -> bool:
        """Return whether `result` is a replay. If not, check that the command may be executed, and record it."""
        user_id = extract_user_id(command.client)
        key = command.idempotency_key
        if (user_id, key) in self._uses:
            count, first_slot, op, first_result = self._uses[user_id, key]
            if is_same((op, first_result), (command.op, result)):
                self.replays += 1
                return True
            if self._counts[user_id] - count < self.retained:
                raise ModelError(
                    "exactly-once",
                    f"idempotency key {key} takes effect in slot {first_slot}, and again in slot {slot}",
                    slots=[first_slot, slot],
                )
            self.evictions += 1
        self._counts[user_id] += 1
        self._uses[user_id, key] = self._counts[user_id], slot, command.op, result
        return False


class ReferenceModel:
    """The expected state and results for the commands, in order of first execution."""

    def __init__(self, application: StateMachine, version: ApplicationVersion | None = None) -> None:
        """Create a model that has exclusive use of a fresh `application`, or of its earlier `version`."""
        self._newest = get_definition(application)
        self._installed_versions = get_installed_versions(application)
        if version is not None:
            application = self._installed_versions.switch(application, version)
        self.application = application
        self.first_executions: dict[tuple[int, int], tuple[Slot, Any]] = {}
        """Maps (client, seq) to the slot and result of its first execution."""
        self.rereads: dict[tuple[int, int], list[tuple[Slot, Any]]] = {}
        """Maps (client, seq) of a logged read to the slot and result of each repeated execution."""
        self.reads: dict[tuple[int, int], list[tuple[Slot, Any]]] = {}
        """Maps (client, seq) of a read that bypassed the log to the applied slot and result of each execution."""
        self.stale_reads: list[tuple[int, int, Slot]] = []
        """(arrival time in ms, maximum staleness in ms, applied slot) for each stale read."""
        self.results: list[Any] = []
        """The result of each slot, or None for a no-op."""
        self.rejection_reasons: dict[tuple[int, int], str] = {}
        """The latest rejection reason of each request that the replicated state rejected."""
        self.idempotency = IdempotencyModel()
        self._permissions: list[tuple[str, ...]] = [(ALL_PERMISSIONS,)]
        """The permissions of every user ever created, indexed by user ID."""
        self._user_ids: dict[str, int] = {}
        """The IDs of the current users, by name."""
        definition = get_definition(application)
        self.is_custom = definition is not None and not definition.__module__.startswith("paxos_twisted.")
        self.succeeded: set[str] = set()
        """The methods of a custom application that have had a successful call."""
        self._user_names = [OPERATOR]
        if isinstance(application, Hosted):
            application.get_user_name = self._user_names.__getitem__
        self._forbidden: set[tuple[int, int]] = set()
        self._journal: list[Step] | None = None  # What `check_replay` repeats.
        self._outside_state = OutsideStateCheck(self._newest) if self.is_custom and self._newest else None

    def watch_replica(self, application: StateMachine) -> None:
        """Make the other checks fail once a method of a replica's application keeps state outside its tables."""
        if self._outside_state is not None:
            self._outside_state.watch(application)

    @contextmanager
    def _watching(self, call: str) -> Iterator[None]:
        """Check for state outside the tables in a call that the model may run before any replica does."""
        if self._outside_state is None:
            yield
            return
        assert isinstance(self.application, ApplicationAdapter)
        with self._outside_state.checking(self.application, call):
            yield

    def _check_outside_state(self) -> None:
        if self._outside_state is not None and self._outside_state.problem:
            raise ModelError("determinism", self._outside_state.problem)

    def start_journal(self) -> None:
        """Record the commands of a custom application from now on, for `check_replay`."""
        application = self.application
        if self.is_custom and self._newest is not None and WORKER_VARIABLE not in os.environ:
            self._journal = [Epoch(application.format, application.version, encode_rows(application))]
            get_replay_process(self._newest)

    def check_replay(self) -> None:
        """Repeat the recorded commands in another process.

        Raises:
            ModelError: One of them has other effects there.
        """
        if self._journal is not None and (problem := find_process_dependence(self._newest, self._journal)):
            raise ModelError("determinism", problem)

    def enter_epoch(self, format_version: int, version: ApplicationVersion | None) -> None:
        """Switch to the format and the application version that a reconfiguration names."""
        previous_version = self.application.version
        self.application.format = format_version
        if version is not None:
            self.application = self._installed_versions.switch(self.application, version)
        is_upgraded = self.application.version > previous_version
        if is_upgraded:
            assert isinstance(self.application, Upgradable)
            with self._watching("on_upgrade"):
                self.application.on_upgrade(previous_version)
        if self._journal is not None:
            rows = encode_rows(self.application) if is_upgraded else b""
            self._journal.append(Epoch(format_version, self.application.version, rows))

    def has_user(self, name: str) -> bool:
        """Return whether a user exists."""
        return name in self._user_ids

    def check(self, slot: Slot, command: Command[Any] | InternalCommand | None, result: Any) -> None:
        """Compare a replica's result with the model. The first replica to reach a slot advances the model.

        Raises:
            ModelError: Exactly-once execution, authorization or state equality is violated.
        """
        self._check_outside_state()
        results = self.results
        if slot < len(results):
            if not is_same(results[slot], result):
                raise ModelError(
                    "state-equality",
                    f"slot {slot} has different results on two nodes [{results[slot]!r}, {result!r}]",
                    slots=[slot],
                )
            return
        assert slot == len(results)
        results.append(result)
        if not isinstance(command, Command):
            if result is not None:
                raise ModelError("state-equality", f"a no-op in slot {slot} had the result {result!r}", slots=[slot])
            if isinstance(command, UserChange):
                self._change_users(command)
            return
        key = (command.client, command.seq)
        previous = self.first_executions.get(key)
        is_cached = type(command.op) not in self.application.read_types
        if is_rejection(result):
            if result.reason == "key-reused" and key not in self.rejection_reasons:
                assert isinstance(command, KeyedCommand)
                self.idempotency.check_conflict(slot, command)
            self.rejection_reasons[key] = result.reason
            if result.reason == "forbidden" and not (is_cached and key in self._forbidden):
                if self._is_authorized(command.client, command.op) or (is_cached and previous is not None):
                    raise ModelError(
                        "exactly-once",
                        f"slot {slot} denies an operation to a user who has permission for it [{command!r}]",
                        slots=[slot],
                    )
                self._forbidden.add(key)
            return
        is_reread = previous is not None and not is_cached
        if previous is not None and not is_reread:
            if not is_same(result, previous[1]):
                raise ModelError(
                    "exactly-once",
                    f"a request takes effect in slot {previous[0]}, and again in slot {slot} "
                    f"[{key}: {previous[1]!r}, {result!r}]",
                    slots=[previous[0], slot],
                )
            return
        if (is_cached and key in self._forbidden) or not self._is_authorized(command.client, command.op):
            raise ModelError(
                "exactly-once",
                f"slot {slot} executes an operation without the required permission [{command!r}: {result!r}]",
                slots=[slot],
            )
        if isinstance(command, KeyedCommand) and self.idempotency.check_replay(slot, command, result):
            expected = result
        else:
            self.set_time(getattr(command, "time_ms", 0))
            expected = self._execute(command.op, command.client)
        if not is_same(result, expected):
            raise ModelError(
                "exactly-once", f"slot {slot} ({command!r}) returned {result!r}, expected {expected!r}", slots=[slot]
            )
        if is_reread:
            self.rereads.setdefault(key, []).append((slot, result))
        else:
            self.first_executions[key] = (slot, result)

    def set_time(self, time_ms: int) -> None:
        """Set the time of the next operation."""
        if isinstance(self.application, Timestamped):
            self.application.time_ms = time_ms

    def _change_users(self, change: UserChange) -> None:
        user_id = self._user_ids.get(change.name)
        if change.kind == "set" and user_id is None:
            self._user_ids[change.name] = user_id = len(self._permissions)
            self._permissions.append(())
            self._user_names.append(change.name)
        if change.kind == "set" and user_id is not None:
            self._permissions[user_id] = (*change.permissions, SPEAK_AS_PREFIX + change.name)
        elif change.kind == "delete" and user_id is not None:
            self._permissions[user_id] = ()
            del self._user_ids[change.name]

    def _execute(self, op: Any, client: int) -> Any:
        application = self.application
        if not self.is_custom:
            result = application.apply(op, client)
        else:
            result, use = watch_for_nondeterminism(partial(application.apply, op, client))
            if use := use or scan_for_nondeterminism(get_definition(application) or type(application)):
                raise ModelError("determinism", f"{use}; use self.context.now_ms, or pass the value as an argument")
            if self._journal is not None and not application.is_read(op):
                assert isinstance(application, Timestamped)
                user = self._user_names[extract_user_id(client)]
                effects = encode_effects(application, result)
                slot = len(self.results) - 1
                self._journal.append(Call(slot, msgspec.msgpack.encode(op), client, user, application.time_ms, effects))
            if application.outcome(result) == "ok":
                self.succeeded.add(application.op_name(op))
        return (
            result
            if not isinstance(application, Redacts) or self._has_permissions(client, application.result_permissions(op))
            else application.redact(op, result)
        )

    def _is_authorized(self, client: int, op: Any) -> bool:
        return self._has_permissions(client, self.application.required_permissions(op))

    def _has_permissions(self, client: int, required: Iterable[str]) -> bool:
        user_id = extract_user_id(client)
        if user_id and user_id not in self._user_ids.values():
            return False
        return all(
            any(implies(permission, requirement) for permission in self._permissions[user_id])
            for requirement in required
        )

    def check_read(self, slot: Slot, op: Any, client: int, result: Any) -> None:
        """Check the result of a read served at `slot`, if that is also the model's latest slot.

        Raises:
            ModelError: The result is wrong, or the user lacks permission.
        """
        self._check_outside_state()
        if slot == len(self.results) - 1 and not is_rejection(result):
            expected = self._execute(op, client)
            if not is_same(result, expected) or not self._is_authorized(client, op):
                raise ModelError(
                    "exactly-once",
                    f"a read at slot {slot} is inconsistent with the log [{op!r}: {result!r}, {expected!r}]",
                    slots=[slot],
                )

    def check_state(self, replica: StateMachine) -> None:
        """Check that a fully caught-up replica has the same rows as the model.

        Raises:
            ModelError: A table differs.
        """
        self._check_outside_state()
        for model_table, table in zip(self.application.tables(), replica.tables(), strict=True):
            expected = dict(model_table.items())
            actual = dict(table.items())
            if actual != expected:
                raise ModelError(
                    "state-equality",
                    f"{model_table.name}: {sorted(actual.items())} instead of {sorted(expected.items())}",
                )

    def run_remaining_timers(self, now_ms: int) -> None:
        """Run an `Application`'s pending timers, and some of those that they set. No replica can be checked afterward.

        Raises:
            ModelError: A timer raises an exception other than `Rejected`, or is nondeterministic.
        """
        application = self.application
        assert isinstance(application, ApplicationAdapter)
        if not (due := application.due_operations(END_OF_TIME_MS)):
            return
        timers, _ = application.find_timer_row(due[0])
        pending = [timer for timer in timers if timer[0] <= END_OF_TIME_MS]
        limit = len(pending) + CHAINED_TIMERS_MAX
        self._run_timers(application, now_ms, limit)
        # A chain with a short period has kept the later timers from their turn. They now run late, as after an outage.
        if remaining := [at_ms for at_ms, call in pending if (at_ms, call) in timers]:
            self._run_timers(application, max(*remaining, application.time_ms), limit)

    def _run_timers(self, application: ApplicationAdapter, now_ms: int, limit: int) -> None:
        """Run up to `limit` timers in order, each when it is due, but not before `now_ms`."""
        failures: list[ApplicationFailed] = []
        application.on_failure = failures.append
        self._journal = None
        for _ in range(limit):
            if not (due := application.due_operations(END_OF_TIME_MS)):
                return
            application.time_ms = now_ms = max(now_ms, due[0].at_ms)
            with self._watching(application.describe(due[0])):
                self._execute(due[0], 0)
            self._check_outside_state()
            # A test that ends in the middle of a process may leave a timer that has every reason to decline.
            if failure := next((each for each in failures if each.error_type != "Rejected"), None):
                raise ModelError(
                    "application-error", f"a timer raises an exception after the end of the test: {failure.text}"
                )

    def find_effect(self, client: int, seq: int, result: Any) -> tuple[Slot, Any] | None:
        """Return the slot and result of a request's execution, or None if it had none.

        For a read that was executed repeatedly, return the earliest execution that produced `result`. A read that
        bypassed the log may be retried through it.
        """
        key = client, seq
        first = self.first_executions.get(key)
        executions = [*([first] if first else []), *self.rereads.get(key, ()), *self.reads.get(key, ())]
        return min((effect for effect in executions if is_same(effect[1], result)), key=itemgetter(0), default=first)
