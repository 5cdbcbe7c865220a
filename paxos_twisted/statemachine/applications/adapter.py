"""The adapter that runs an `Application` as a `StateMachine`.

An application is ordinary Python, so it will have mistakes. Four rules keep them from harming the cluster:

1. A method can change only the tables and topics that `__init__` has created (`attributes`, `scope`).
2. If a command raises an exception, its effects are undone on every replica. A query has none.
3. What is stored or sent has exactly its declared type (`values`), on which both sides agree (`shapes`).
4. A method runs in the same environment on every replica (`guard`), which includes the stack (`stack_budget`).

`rules` says which of this applies to the logs of an older format.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property, partial, reduce
from itertools import islice
from operator import or_
from typing import Any, ClassVar, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec.structs import asdict

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import DUE_OPERATIONS_MAX, EVENT_BYTES_MAX, NATIVE_COMMAND_BYTES_MAX
from paxos_twisted.statemachine.applications.application import (
    Application,
    Message,
    MethodOptions,
    MetricsProvider,
    QuotaPolicy,
    remove_savepoint,
)
from paxos_twisted.statemachine.applications.attributes import (
    STATE_HINT,
    check_attributes,
    check_derived_attribute,
    is_stateful,
    list_tables,
    order_containers,
)
from paxos_twisted.statemachine.applications.context import Context, Request, Timer
from paxos_twisted.statemachine.applications.contract import Contract
from paxos_twisted.statemachine.applications.fingerprint import is_custom
from paxos_twisted.statemachine.applications.guard import MethodGuard
from paxos_twisted.statemachine.applications.indirect_tables import IndirectTables
from paxos_twisted.statemachine.applications.methods import (
    Declined,
    Interface,
    Signature,
    check_first_upgrade_hook,
    find_previous_version,
    get_interface,
    list_upgrade_hooks,
)
from paxos_twisted.statemachine.applications.permission_templates import PermissionTemplate
from paxos_twisted.statemachine.enums import HiddenMembers, find_later_members
from paxos_twisted.statemachine.failures import (
    QUERY_TIMEOUT_REASON,
    ApplicationFailed,
    LimitError,
    QueryTimeoutError,
    Rejected,
    reraise_if_local,
)
from paxos_twisted.statemachine.optional import (
    Derived,
    HasDeadlines,
    Recoverable,
    Timestamped,
    Upgradable,
    UsesLocalClock,
)
from paxos_twisted.statemachine.rules import LENIENT_RULES, Rules, get_rules
from paxos_twisted.statemachine.stack_budget import forget_patterns, run_with_small_budget
from paxos_twisted.statemachine.state_machine import Footprint, StateMachine, get_union_members
from paxos_twisted.statemachine.tables.index import ABSENT, ByteCounter
from paxos_twisted.statemachine.tables.row_validation import InvalidRow, RowValidator
from paxos_twisted.statemachine.tables.scope import (
    UNREGISTERED,
    UNRESTRICTED,
    ConstructionScope,
    QueryTimer,
    constructing,
)
from paxos_twisted.statemachine.tables.table import Table, UndoEntry, roll_back
from paxos_twisted.statemachine.topics import Topic, TopicDirectory, Topics
from paxos_twisted.statemachine.users import ALL_PERMISSIONS, extract_user_id
from paxos_twisted.statemachine.values.parts import walk

COST_MAX: Final = 10_000
"""Maximum cost of a method. The admission budget is smaller, so higher costs would make no difference."""

DESCRIPTION_CHARACTERS_MAX: Final = 300
"""Length to which a call is cut in traces and in `paxosctl log`."""

REJECTION_CHARACTERS_MAX: Final = 500
"""Length to which the reason and the text of a rejection are cut, because sessions cache them."""

RESULT_BYTES_MAX: Final = 64 * 1024
"""Maximum size of a command's result, which its session caches."""

TIMER_NAME: Final = "timer"

_encode = msgspec.msgpack.Encoder().encode


class FireTimer(Message, tag="paxos.timer"):
    """An operation that runs and deletes a timer. It has no effect unless the timer exists and is due."""

    at_ms: int
    call: bytes


class TimerFired(Message, tag="paxos.fired"):
    """The result of `FireTimer`."""


class _Handler(NamedTuple):
    """The method that handles the operations of one signature."""

    signature: Signature
    newest: Signature
    """The signature of the method that runs."""
    options: MethodOptions
    defaults: Mapping[str, Any]
    """The values of the parameters that were added after this signature."""
    permissions: tuple[PermissionTemplate, ...]

    def get_arguments(self, op: Any) -> dict[str, Any]:
        """Return the arguments for the method."""
        arguments = self.signature.get_arguments(op)
        return {**self.defaults, **arguments} if self.defaults else arguments

    def get_raw_arguments(self, op: Any) -> dict[str, Any]:
        """Return the arguments for keys and permissions. This runs none of the application's code."""
        return {**self.defaults, **asdict(op)} if self.defaults else asdict(op)

    def get_keys(self, arguments: Mapping[str, Any]) -> tuple[Any, ...] | None:
        """Return the declared keys and topics, or None if the method may access everything."""
        options = self.options
        if not (options.keys or options.topics):
            return None
        keys: list[Any] = []
        for name in options.keys:
            value = arguments[name]
            keys += value if isinstance(value, list | tuple) else (value,)
        return (*keys, *[topic.format_map(arguments) for topic in options.topics]) if options.topics else tuple(keys)


class ApplicationAdapter(Derived, Upgradable, Recoverable, Timestamped, HasDeadlines, UsesLocalClock):
    """Base class of the state machines that `get_state_machine_class` derives.

    Raises:
        TypeError: The application keeps state that would not be replicated.
    """

    definition: ClassVar[type[Application]]
    interface: ClassVar[Interface]
    _handlers: ClassVar[Mapping[type, _Handler]]
    _timer_type: ClassVar[Any]

    def __init__(self) -> None:
        self._request = request = Request(self._get_user_name, self._encode_timer)
        self._format = LATEST_FORMAT
        self._indexes: set[str] = set()  # The attributes that `rebuild_indexes` assigns for the empty state.
        self._has_assigned = False  # Whether the current method has assigned one of them.
        self._is_rebuild_due = False  # Whether they were rebuilt in the middle of the current command.
        self._undo_log: list[UndoEntry] = []  # Used until the replicated state attaches its own.
        self._decode_timer = msgspec.msgpack.Decoder(self._timer_type).decode
        self._later_members = find_later_members(self.definition)
        self._hidden_members = HiddenMembers(self._later_members)
        self._guard = MethodGuard(self.definition, request.scope) if is_custom(self.definition) else None
        request.scope.rules = self._select_rules(LATEST_FORMAT)
        construction = ConstructionScope()
        with constructing(construction), self._hidden_members.hide():
            self.application = self.definition()
        self.initial_accesses = construction.accesses.copy()
        """The number of times that `__init__` has read or written each table."""
        self._adopt_state(construction.created)
        self._methods = {name: self._bind(name) for name in self.interface.options}
        vars(self.application).update(context=Context(request), _savepoints=self)
        # The format is not known yet. In the old one, a helper may have the name of the hook and need not work as one.
        self.initial_hook_failure = self._run_upgrade_hooks(0)
        """The failure of an `on_upgrade` on the empty tables of a new cluster, or None."""
        self._initial_writes = self._undo_log.copy()  # What those hooks have written.
        self._undo_log.clear()

    def describe_converted_initial_value(self) -> str:
        """Return how `__init__` uses a value of the wrong class, or "". It runs before the format is known."""
        if not self.initial_accesses:
            return ""
        try:
            with (
                constructing(ConstructionScope(LENIENT_RULES._replace(keeps_classes=True))),
                self._hidden_members.hide(),
            ):
                self.definition()
        except TypeError as error:
            return str(error)
        return ""

    def _adopt_state(self, created: list[Any]) -> None:
        """Find the application's tables and topics, and check that it has no other state."""
        application = self.application
        request = self._request
        self._rebuild_indexes(self._indexes.add)
        for name in self._indexes:
            check_derived_attribute(name, getattr(application, name))
        attributes = {name: value for name, value in vars(application).items() if name not in self._indexes}
        self.fixed_attributes: Mapping[str, Any] = attributes
        """The application's attributes, except those that `rebuild_indexes` assigns."""
        helpers = check_attributes(application, attributes)
        if self._guard is not None:
            self._guard.helpers = helpers
        containers = order_containers(attributes, created)
        for container in created:
            for table in list_tables(container):
                table.scope = UNREGISTERED  # The loop below adopts all but those that a new version has replaced.
        topics = [container for container in containers if isinstance(container, Topic | Topics)]
        self.topics = TopicDirectory(topics) if topics else None
        self._families = [topic.family if isinstance(topic, Topic) else topic for topic in topics]
        tables = {id(table): table for container in containers for table in list_tables(container)}
        for table in tables.values():
            table.scope = request.scope
        request.timers.scope = request.clock.scope = UNRESTRICTED
        self._tables: list[Table[Any, Any]] = [request.timers, request.clock, *tables.values()]
        for table in self._tables:
            table.undo_log = self._undo_log
        self._byte_counters = self._count_bytes()
        self._extensions = self._find_extensions()
        direct = {id(table) for value in attributes.values() for table in list_tables(value)}
        indirect = [table for table in tables.values() if id(table) not in direct]
        self.indirect_tables = IndirectTables(indirect, attributes, request.scope, request.timers)

    def _find_extensions(self) -> set[type]:
        """Return the subclasses with which later versions have extended rows or results.

        Inherited methods and old clients know only the base classes, so a result may lose the further fields.
        """
        changed = [signature for signatures in self.interface.signatures.values() for signature in signatures[1:]]
        results = {part.cls for signature in changed for _, part in walk(signature.result.part)}
        return results.union(*(table.extended_classes for table in self._tables))

    def _count_bytes(self) -> list[ByteCounter]:
        """Start measuring the tables, unless the application has its own measure."""
        measure = getattr(self.definition, "measure_content", QuotaPolicy.measure_content)
        if isinstance(self.application, QuotaPolicy) and measure is not QuotaPolicy.measure_content:
            return []
        if not is_custom(self.definition):
            return []
        # A row of an unvalidated table can change in place, so its size would depend on when a replica has loaded it.
        tables = [*(table for table in self._tables if table.is_validated), *(each.events for each in self._families)]
        counters = [ByteCounter() for _ in tables]
        for table, counter in zip(tables, counters, strict=True):
            table.add_derived(counter)
        return counters

    def _bind(self, name: str) -> Callable[..., Any]:
        return remove_savepoint(getattr(self.definition, name)).__get__(self.application)  # type: ignore[no-any-return]

    @property
    def format(self) -> int:
        return self._format

    @format.setter
    def format(self, format_version: int) -> None:
        self._format = format_version
        self._request.scope.rules = rules = self._select_rules(format_version)
        self.indirect_tables.follow_rules()
        self._forget_patterns()  # The previous format may have had no budget.
        if self._initial_writes and not rules.runs_upgrade_hooks:
            # A replay from the first slot would otherwise start with rows that the old format never had.
            self._undo_initial_writes()
            self.rebuild_indexes()

    def _select_rules(self, format_version: int) -> Rules:
        rules = get_rules(format_version)
        # The classes of our own applications' values are checked by mypy, which saves that time in every command.
        return rules._replace(keeps_classes=False) if self._guard is None else rules

    @cached_property
    def contract(self) -> Contract:
        """The types and permissions on which clients and replicas must agree."""
        return Contract(self.interface, self._tables, self.topics, self._later_members)

    @property
    def has_used_context(self) -> bool:
        """Whether any method so far has used the caller, the time or a timer."""
        return self._request.has_used_context

    # Execution

    def apply(self, op: Any, client: int) -> Any:
        if type(op) is FireTimer:
            return self.fire_timer(op, is_over_quota=False)
        self._undo_log.clear()
        request = self._request
        request.time_ms = self.time_ms
        request.user_id = extract_user_id(client)
        if self._guard is None:
            return self._run(op)
        # A query needs the budget too, or it could leave something in a library's cache that no command can compute.
        undo = (lambda: None) if type(op) in self.read_types else self._roll_back
        return self._guard.run_with_budget(partial(self._run, op), undo)

    def _run_with_budget[T](self, function: Callable[[], T]) -> T:
        if self._guard is None:
            return function()
        savepoint = len(self._request.timers.undo_log or ())
        return self._guard.run_with_budget(function, partial(self._roll_back, savepoint))

    def _run(self, op: Any) -> Any:
        """Call the method of an operation within its scope, and undo its writes if it raises `Rejected`."""
        signature, newest, options, _, _ = handler = self._handlers[type(op)]
        request = self._request
        scope = request.scope
        arguments = handler.get_arguments(op if signature.is_flat else signature.copy_op(op))
        keys = handler.get_keys(arguments)
        request.has_read_time = self._has_assigned = False
        method = self._methods[signature.name]
        scope.enter(signature.name, keys, options.is_query)
        try:
            try:
                value = method(**arguments) if self._guard is None else self._call_custom(handler, arguments)
            finally:
                scope.leave()
            bytes_max = NATIVE_COMMAND_BYTES_MAX if options.is_query else RESULT_BYTES_MAX
            if not options.is_internal and (scope.rules.keeps_classes or not newest.result.is_native):
                newest.check_result(value, method, self._extensions)
            result = None if options.is_internal else signature.make_result(value, method, bytes_max, scope.rules)
        except Rejected as error:
            # A query runs on one replica. A rebuild there could reorder a dictionary that later commands iterate over.
            if not options.is_query and (request.timers.undo_log or self._may_have_changed_indexes()):
                self._roll_back()
            result = Declined(_to_text(error.reason), _to_text(error))
        except BaseException as error:
            if isinstance(error, Exception):
                raise
            raise RuntimeError(f"{signature.name} raised {type(error).__name__}") from error
        if request.has_read_time and keys is None and not options.is_query:
            request.save_time()
        return result

    def _call_custom(self, handler: _Handler, arguments: Mapping[str, Any]) -> Any:
        """Call a method of a custom application, which needs the precautions that ours can do without."""
        name = handler.signature.name
        call = self._call_query if handler.options.is_query else self._call_command
        if not self._later_members:
            return call(name, arguments)
        with self._hidden_members.hide():
            return call(name, arguments)

    def _call_command(self, name: str, arguments: Mapping[str, Any]) -> Any:
        self._is_rebuild_due = False
        value = self._call_guarded(name, self._methods[name], arguments, is_query=False)
        # The command may have been between a write and the matching update of an attribute when that was rebuilt.
        if self._is_rebuild_due:
            self.rebuild_indexes()
        return value

    def _call_query(self, name: str, arguments: Mapping[str, Any]) -> Any:
        timer = QueryTimer(self.local_clock)
        self._request.scope.limit(timer)
        try:
            try:
                return self._call_guarded(name, self._methods[name], arguments, is_query=True)
            finally:
                self._request.scope.limit(None)
                if timer.has_expired:  # The query may have caught the error, and returned a partial result.
                    timer.check()
        except QueryTimeoutError as error:
            self.on_failure(ApplicationFailed.from_exception("read", error, name))
            # An ordinary rejection is final for every client. One that does not know a new code would retry.
            raise Rejected(QUERY_TIMEOUT_REASON, str(error)) from None

    def _call_guarded(
        self, name: str, method: Callable[..., Any], arguments: Mapping[str, Any], *, is_query: bool
    ) -> Any:
        if self._guard is None:
            return method(**arguments)
        return self._guard.run(name, method, arguments, is_query=is_query)

    def run_nested(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Run a command that a method has called, and undo its effects if it raises an exception."""
        scope = self._request.scope
        if scope.is_read_only or not scope.rules.has_savepoints:
            return function(*args, **kwargs)
        undo_log = self._request.timers.undo_log
        assert undo_log is not None
        if scope.allowance is not None:  # The rollback needs some stack too.
            scope.allowance.check()
        savepoint = len(undo_log)
        try:
            return function(*args, **kwargs)
        except Exception as error:
            if not scope.rules.has_stack_budget:
                reraise_if_local(error, scope.rules)
            if len(undo_log) > savepoint or self._may_have_changed_indexes():
                self._is_rebuild_due = True
                self._roll_back(savepoint)
            raise

    def fire_timer(self, op: FireTimer, *, is_over_quota: bool) -> TimerFired:
        """Run and delete a timer, if it exists and is due. One that fails is deleted too.

        Args:
            op: The timer.
            is_over_quota: Whether the state quota, or that of the user who set the timer, is exhausted.
        """
        self._undo_log.clear()
        request = self._request
        request.time_ms = self.time_ms
        request.user_id = None
        timer = op.at_ms, op.call
        if timer not in request.timers or op.at_ms > request.time_ms:
            return TimerFired()
        del request.timers[timer]  # The method may set it again.
        try:
            call = self._decode_timer(op.call)
            may_grow = is_over_quota and self.would_grow_state(call)
            result = self._run_with_budget(partial(self._run, call))
            if not isinstance(result, Declined):
                if may_grow:
                    self._check_for_endless_growth()
                return TimerFired()
            self.on_failure(ApplicationFailed("timer", f"{self.describe(op)}: {result.text}", "Rejected"))
        except Exception as error:
            reraise_if_local(error, self._request.scope.rules)
            self._roll_back()
            self.on_failure(ApplicationFailed.from_exception("timer", error, self.describe(op)))
        request.timers.pop(timer, None)
        return TimerFired()

    def _check_for_endless_growth(self) -> None:
        """Raise `LimitError` if the timer that has just run has both enlarged the state and set another timer.

        A timer was admitted together with the command that set it, so it runs even if a quota is exhausted by now.
        Only a chain of timers could then grow the state without bound.
        """
        timers = self._request.timers
        growth = ByteCounter()
        has_set_timer = False
        visited = set()
        for table, key, old_row in timers.undo_log or ():
            if (table.name, key) not in visited:  # Only the first entry has the row from before the timer.
                visited.add((table.name, key))
                new_row = table.get(key, ABSENT)
                growth.update(key, old_row, new_row)
                has_set_timer |= table is timers and new_row is not ABSENT
        if has_set_timer and growth.total > 0:
            raise LimitError("a quota is exhausted, so a timer that enlarges the state cannot set another timer")

    @property
    def derived_tables(self) -> list[str]:
        """The attributes to which `rebuild_indexes` assigns a table."""
        return sorted(name for name in self._indexes if list_tables(getattr(self.application, name)))

    def _may_have_changed_indexes(self) -> bool:
        return self._has_assigned or any(is_stateful(getattr(self.application, name)) for name in self._indexes)

    def find_timer_row(self, op: FireTimer) -> tuple[Table[Timer, None], Timer]:
        """Return the table and the key of the timer that an operation would fire."""
        return self._request.timers, (op.at_ms, op.call)

    def _roll_back(self, savepoint: int = 0) -> None:
        roll_back(self._request.timers.undo_log or [], savepoint)
        self.rebuild_indexes()

    def _encode_timer(self, method: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        signature = self.interface.find(method)
        scope = self._request.scope
        handler = self._handlers[signature.op_type]
        if not handler.options.is_internal:
            raise TypeError(f"a timer cannot run {signature.name}; mark it with @command(internal=True)")
        op = signature.make_op(args, kwargs, scope.rules)
        arguments = handler.get_arguments(op)
        for older in reversed(self.interface.signatures[signature.name]):  # Encode it the same way in every version.
            added = self._handlers[older.op_type].defaults
            if all(arguments[name] == default for name, default in added.items()):
                with suppress(TypeError):
                    kept = {name: value for name, value in arguments.items() if name not in added}
                    op = older.make_op((), kept, scope.rules)
        if scope.keys is not None:  # All commands that can change a timer must conflict.
            keys = handler.get_keys(arguments)
            if not keys or keys[0] not in scope.keys:
                raise TypeError(
                    f"{scope.method} declares keys, so the first key of {signature.name} must be among them"
                )
        if len(encoded := _encode(op)) > EVENT_BYTES_MAX:
            raise LimitError(f"the arguments of a timer must not exceed {EVENT_BYTES_MAX} bytes, got {len(encoded)}")
        return encoded

    def _get_user_name(self, user_id: int) -> str:
        return self.get_user_name(user_id)

    def due_operations(self, now_ms: int) -> Sequence[FireTimer]:
        return [FireTimer(*timer) for timer in islice(self._request.timers, DUE_OPERATIONS_MAX) if timer[0] <= now_ms]

    # State

    def tables(self) -> Iterable[Table[Any, Any]]:
        if self._request.scope.rules.replicates_indirect_tables:
            return self._tables
        return self._tables[: len(self._tables) - len(self.indirect_tables.tables)]  # Those come last.

    def rebuild_indexes(self) -> None:
        self._rebuild_indexes(lambda name: None)

    def _rebuild_indexes(self, on_assignment: Callable[[str], object]) -> None:
        attributes = vars(self.application)
        attributes["_on_assignment"] = on_assignment
        with self._observing("rebuild_indexes"):
            self.application.rebuild_indexes()
        attributes["_on_assignment"] = self._check_assignment
        self._forget_patterns()  # This also follows the loading of a snapshot, which runs each `__post_init__`.

    def _forget_patterns(self) -> None:
        if self._guard is not None and not self._guard.has_budget:
            forget_patterns()

    @contextmanager
    def _observing(self, hook: str, keys: tuple[Any, ...] | None = None, *, may_write: bool = False) -> Iterator[None]:
        """Keep a hook from writing and from using the context, because replicas call it at different times."""
        request = self._request
        scope = request.scope
        outer = scope.method, scope.keys, scope.is_read_only  # A savepoint rebuilds the indexes within a command.
        was_active = request.is_active
        scope.enter(hook, keys, not may_write)
        request.is_active = False
        try:
            with self._guarding(hook):
                yield
        finally:
            scope.enter(*outer)
            request.is_active = was_active

    @contextmanager
    def _guarding(self, hook: str) -> Iterator[None]:
        """Give a hook the environment of a command. Otherwise, a rebuilt total could differ from a maintained one."""
        if self._guard is None:
            yield
            return
        outer = self._guard.enter()
        try:
            with self._hidden_members.hide():
                yield
        finally:
            if changed := self._guard.leave(outer):  # Raising an exception could stop the node.
                text = f"{hook} changed {changed}, which has been undone; assign derived data to the application itself"
                self.on_failure(ApplicationFailed("read", text, "RuntimeError"))

    def _check_assignment(self, name: str) -> None:
        if name not in self._indexes:
            raise AttributeError(f"attribute {name} would not be replicated; {STATE_HINT}")
        if self._request.scope.is_read_only:
            raise AttributeError(f"{self._request.scope.method} must not modify {name}, because it is not a command")
        self._has_assigned = True

    def release_indexes(self) -> None:
        self._initial_writes.clear()  # The tables have been emptied, so there is nothing left to undo.
        super().release_indexes()

    def take_over(self, previous: StateMachine) -> None:
        self._undo_initial_writes()  # The hooks run again, on the rows that are taken over.
        super().take_over(previous)

    def _undo_initial_writes(self) -> None:
        """Return the tables of an unused instance to the rows that `__init__` has written."""
        roll_back(self._initial_writes)
        if undo_log := self._request.timers.undo_log:
            undo_log.clear()  # Undoing is not a write of any command.

    def on_upgrade(self, previous_version: int) -> None:
        # The upgrade is decided. Stopping for a failed hook would take down every node, also after a restart.
        # Canceling the upgrade is no better. Every later replay would have to fail in the same way to reach the
        # same state, so the faulty hook could never be replaced. The version becomes active without the hook's
        # writes.
        if self._request.scope.rules.runs_upgrade_hooks and (failure := self._run_upgrade_hooks(previous_version)):
            self.on_failure(failure)

    def _run_upgrade_hooks(self, previous_version: int) -> ApplicationFailed | None:
        """Run the hooks of the versions after `previous_version`. If one fails, undo them all and describe why."""
        try:
            for hook in list_upgrade_hooks(self.definition, previous_version):
                self._run_with_budget(partial(self._run_upgrade_hook, hook))
                self.rebuild_indexes()
        except Exception as error:
            reraise_if_local(error, self._request.scope.rules)
            self._roll_back()
            return ApplicationFailed.from_exception("upgrade", error, f"version {self.version}")
        return None

    def _run_upgrade_hook(self, hook: Callable[..., Any]) -> None:
        with self._observing("on_upgrade", may_write=True):
            self._call_guarded("on_upgrade", hook.__get__(self.application), {}, is_query=False)

    def on_recovery(self, time_ms: int) -> None:
        request = self._request
        request.clock.clear()  # It may be far ahead, which is one reason for a restore.
        request.time_ms = time_ms
        request.user_id = None
        request.scope.method = "on_recovery"
        with self._guarding("on_recovery"):
            self.application.on_recovery()
        self._forget_patterns()

    def on_import(self) -> None:
        self.application.on_import()

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        """Yield the imported rows that are inconsistent, as for `RowValidator`."""
        for family in self._families:
            yield from family.find_invalid_rows()
        if isinstance(self.application, RowValidator):
            yield from self.application.find_invalid_rows()

    # Options

    @property
    def client_operations(self) -> Mapping[str, Sequence[Any]]:
        interface = self.interface
        return {
            signatures[0].op_type.__name__: [signature.op_type for signature in signatures]
            for name, signatures in interface.signatures.items()
            if not interface.options[name].is_internal
        }

    def op_name(self, op: Any) -> str:
        return TIMER_NAME if type(op) is FireTimer else self._handlers[type(op)].signature.name

    @property
    def op_names(self) -> tuple[str, ...]:
        names = [name for name, options in self.interface.options.items() if not options.is_internal]
        return tuple(dict.fromkeys((*names, TIMER_NAME)))

    def describe(self, op: Any) -> str:
        try:
            if type(op) is FireTimer:
                return f"{TIMER_NAME} {self._decode_timer(op.call)!r}"
            if self._guard is None:  # A built-in application, which has a command-line syntax.
                return ""
            arguments = (f"{name}={value!r:.{DESCRIPTION_CHARACTERS_MAX}}" for name, value in asdict(op).items())
            text = " ".join((self.op_name(op), *arguments))
            return text if len(text) <= DESCRIPTION_CHARACTERS_MAX else f"{text[: DESCRIPTION_CHARACTERS_MAX - 1]}…"
        except Exception:  # The call is malformed, or an argument has a faulty `__repr__`.
            return ""

    def outcome(self, result: Any) -> str:
        return "rejected" if result.is_declined else "ok"

    def required_permissions(self, op: Any) -> Sequence[str]:
        if type(op) is FireTimer:
            return (ALL_PERMISSIONS,)
        handler = self._handlers[type(op)]
        arguments = handler.get_raw_arguments(op)
        is_escaped = self._request.scope.rules.separates_permissions
        return [permission.format(arguments, is_escaped) for permission in handler.permissions]

    def cost(self, op: Any) -> int:
        cost = 1 if type(op) is FireTimer else self._handlers[type(op)].options.cost
        if isinstance(cost, int):
            return cost
        signature = self._handlers[type(op)].signature
        try:
            call = op if signature.is_flat else signature.op_type(**signature.get_arguments(signature.copy_op(op)))
            estimate = cost(call) if self._guard is None else run_with_small_budget(partial(cost, call))
            return min(max(int(estimate), 1), COST_MAX)
        except Exception as error:
            self.on_failure(ApplicationFailed.from_exception("propose", error, op))
            return 1

    def footprint(self, op: Any) -> Footprint:
        call = self._decode_timer(op.call) if type(op) is FireTimer else op
        handler = self._handlers[type(call)]
        keys = handler.get_keys(handler.get_raw_arguments(call))
        if handler.signature.has_uuids and keys:  # Engines know only integers and strings.
            keys = tuple(str(key) if type(key) is UUID else key for key in keys)
        return Footprint(keys or (), writes=not handler.options.is_query, everything=not keys)

    def may_grow_state(self, op: Any) -> bool:
        return type(op) is not FireTimer and self._handlers[type(op)].options.grows

    def would_grow_state(self, op: Any) -> bool:
        if not (self.may_grow_state(op) and isinstance(self.application, QuotaPolicy)):
            return self.may_grow_state(op)
        return self._run_with_budget(partial(self._ask_quota_policy, self.application, op))

    def _ask_quota_policy(self, policy: QuotaPolicy, op: Any) -> bool:
        handler = self._handlers[type(op)]
        arguments = handler.get_arguments(handler.signature.copy_op(op))
        with self._observing("would_grow_state", handler.get_keys(arguments)):
            return policy.would_grow_state(handler.signature.name, arguments)

    def size(self) -> int:
        with self._observing("measure_content"):
            content = self.application.measure_content() if isinstance(self.application, QuotaPolicy) else 0
        if self._request.scope.rules.measures_rows:
            content += sum(counter.total for counter in self._byte_counters)
        return super().size() + content

    def collect_metrics(self) -> Sequence[float | Mapping[str, int]]:
        with self._observing("collect_metrics"):
            return self.application.collect_metrics() if isinstance(self.application, MetricsProvider) else ()


@cache_by_class
def get_state_machine_class(cls: type[Application] | type[StateMachine]) -> type[StateMachine]:
    """Return the state machine that runs an application. Those of its earlier versions are its base classes.

    Raises:
        TypeError: A method cannot be replicated.
    """
    if issubclass(cls, StateMachine):
        return cls
    interface = get_interface(cls)
    previous = find_previous_version(cls)
    if previous is None:
        check_first_upgrade_hook(cls)
    handlers = [
        _Handler(
            signature,
            signatures[-1],
            interface.options[name],
            _find_added_defaults(signature, signatures[-1]),
            tuple(map(PermissionTemplate, interface.options[name].permissions)),
        )
        for name, signatures in interface.signatures.items()
        for signature in signatures
    ]
    public = [handler.signature for handler in handlers if not handler.options.is_internal]
    internal = [handler.signature.op_type for handler in handlers if handler.options.is_internal]
    results = [result for signature in public for result in get_union_members(signature.result_type)]
    namespace = {
        "__module__": cls.__module__,
        "definition": cls,
        "interface": interface,
        "version": cls.version,
        "harmless_edits": cls.harmless_edits,
        "metrics": cls.metrics if issubclass(cls, MetricsProvider) else (),
        "op_type": reduce(or_, [*(signature.op_type for signature in public), FireTimer]),
        "result_type": reduce(or_, [*results, Declined, TimerFired]),
        "read_types": tuple(handler.signature.op_type for handler in handlers if handler.options.is_query),
        "has_deadlines": bool(internal),
        "has_nested_operations": not all(signature.is_flat for signature in public),
        "_handlers": {handler.signature.op_type: handler for handler in handlers},
        "_timer_type": reduce(or_, internal) if internal else TimerFired,
    }
    if hasattr(cls, "name"):
        namespace["name"] = cls.name
    return type(
        cls.__name__, (ApplicationAdapter if previous is None else get_state_machine_class(previous),), namespace
    )


def get_contract(application: StateMachine) -> Contract | None:
    """Return the contract of a custom `Application`, or None. The format version covers the built-in ones."""
    return (
        application.contract
        if isinstance(application, ApplicationAdapter) and is_custom(application.definition)
        else None
    )


def _find_added_defaults(signature: Signature, newest: Signature) -> dict[str, Any]:
    names = {field[0] for field in signature.fields}
    return {field[0]: field[2] for field in newest.fields if field[0] not in names}


def _to_text(value: object) -> str:
    return str(value)[:REJECTION_CHARACTERS_MAX].encode(errors="replace").decode()
