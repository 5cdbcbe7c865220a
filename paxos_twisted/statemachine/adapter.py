"""The adapter that runs an `Application` as a `StateMachine`, and contains the mistakes that it can make."""

import inspect
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import Enum
from functools import cached_property, reduce
from itertools import islice
from operator import or_
from typing import Any, ClassVar, Final, NamedTuple

import msgspec
from msgspec.structs import asdict

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.common.limits import DUE_OPERATIONS_MAX, EVENT_BYTES_MAX, NATIVE_COMMAND_BYTES_MAX
from paxos_twisted.statemachine.application import (
    Application,
    Message,
    MethodOptions,
    MetricsProvider,
    QuotaPolicy,
    Rejected,
)
from paxos_twisted.statemachine.context import Context, Request
from paxos_twisted.statemachine.failures import ApplicationFailed, reraise_if_nondeterministic
from paxos_twisted.statemachine.methods import Declined, Interface, Signature, find_previous_version, get_interface
from paxos_twisted.statemachine.row_validation import InvalidRow, RowValidator
from paxos_twisted.statemachine.state_machine import Footprint, StateMachine, get_union_members
from paxos_twisted.statemachine.table import Table, UndoEntry, roll_back
from paxos_twisted.statemachine.topics import Topic, TopicDirectory, Topics
from paxos_twisted.statemachine.users import ALL_PERMISSIONS, extract_user_id

COST_MAX: Final = 10_000
"""Maximum cost of a method. A reactor turn has a smaller budget, so higher costs would make no difference."""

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
    options: MethodOptions
    defaults: Mapping[str, Any]
    """The values of the parameters that were added after this signature."""

    def get_arguments(self, op: Any) -> dict[str, Any]:
        return {**self.defaults, **asdict(op)} if self.defaults else asdict(op)

    def get_keys(self, arguments: Mapping[str, Any]) -> tuple[int | str, ...] | None:
        """Return the declared keys and topics, or None if the method may access everything."""
        options = self.options
        if not (options.keys or options.topics):
            return None
        keys: list[int | str] = []
        for name in options.keys:
            value = arguments[name]
            keys += value if isinstance(value, list | tuple) else (value,)
        return (*keys, *[topic.format_map(arguments) for topic in options.topics]) if options.topics else tuple(keys)


class ApplicationAdapter(StateMachine):
    """Base class of the state machines that `get_state_machine_class` derives.

    Raises:
        TypeError: The application keeps state that would not be replicated.
    """

    definition: ClassVar[type[Application]]
    interface: ClassVar[Interface]
    uses_time = True
    _handlers: ClassVar[Mapping[type, _Handler]]
    _timer_type: ClassVar[Any]

    def __init__(self) -> None:
        self.application = application = self.definition()
        self._request = request = Request(self._get_user_name, self._encode_timer)
        self._indexes: set[str] = set()  # The attributes that `rebuild_indexes` assigns for the empty state.
        self._has_assigned = False  # Whether the current method has assigned one of them.
        self._undo_log: list[UndoEntry] = []  # Used until the replicated state attaches its own.
        self._decode_timer = msgspec.msgpack.Decoder(self._timer_type).decode
        self._rebuild_indexes(self._indexes.add)
        attributes = {name: value for name, value in vars(application).items() if name not in self._indexes}
        for name in self._indexes:
            if isinstance(getattr(application, name), defaultdict):
                raise TypeError(f"reading the defaultdict {name} would change it on one replica; use dict.setdefault")
        _check_attributes(self.definition, attributes)
        vars(application)["context"] = Context(request)
        topics = [value for value in attributes.values() if isinstance(value, Topic | Topics)]
        self.topics = TopicDirectory(topics) if topics else None
        self._families = [topic.family if isinstance(topic, Topic) else topic for topic in topics]
        tables = {id(table): table for value in attributes.values() for table in _list_tables(value)}
        self._tables: list[Table[Any, Any]] = [request.timers, request.clock, *tables.values()]
        for table in self._tables:
            table.undo_log = self._undo_log
        for table in tables.values():
            table.scope = request.scope

    @property
    def has_used_context(self) -> bool:
        """Whether any method so far has used the caller, the time or a timer."""
        return self._request.has_used_context

    # Execution

    def apply(self, op: Any, client: int) -> Any:
        self._undo_log.clear()
        request = self._request
        request.time_ms, request.user_id = self.time_ms, extract_user_id(client)
        if type(op) is FireTimer:
            return self._fire(op)
        return self._run(op)

    def _run(self, op: Any) -> Any:
        """Call the method of an operation within its scope, and undo its writes if it raises `Rejected`."""
        signature, options, _ = handler = self._handlers[type(op)]
        request, scope = self._request, self._request.scope
        arguments = handler.get_arguments(op if signature.is_flat else signature.copy_op(op))
        keys = handler.get_keys(arguments)
        request.has_read_time = self._has_assigned = False
        method = getattr(self.application, signature.name)
        scope.enter(signature.name, keys, is_read_only=options.is_query)
        try:
            try:
                value = method(**arguments)
            finally:
                scope.leave()
            bytes_max = NATIVE_COMMAND_BYTES_MAX if options.is_query else RESULT_BYTES_MAX
            result = None if options.is_internal else signature.make_result(value, method, bytes_max)
        except Rejected as error:
            if request.timers.undo_log or self._may_have_changed_indexes():
                self._roll_back()
            result = Declined(_to_text(error.reason), _to_text(error))
        except BaseException as error:
            if isinstance(error, Exception):
                raise
            raise RuntimeError(f"{signature.name} raised {type(error).__name__}") from error
        if request.has_read_time and keys is None and not options.is_query:
            request.save_time()
        return result

    def _fire(self, op: FireTimer) -> TimerFired:
        request, timer = self._request, (op.at_ms, op.call)
        if timer in request.timers and op.at_ms <= request.time_ms:
            request.user_id = None
            del request.timers[timer]  # The method may set it again.
            try:
                if not isinstance(result := self._run(self._decode_timer(op.call)), Declined):
                    return TimerFired()
                self.on_failure(ApplicationFailed("apply", f"{self.describe(op)}: {result.text}", "Rejected"))
            except Exception as error:
                reraise_if_nondeterministic(error)
                self._roll_back()
                self.on_failure(ApplicationFailed.from_exception("apply", error, self.describe(op)))
            request.timers.pop(timer, None)
        return TimerFired()

    def _may_have_changed_indexes(self) -> bool:
        return self._has_assigned or any(_is_stateful(getattr(self.application, name)) for name in self._indexes)

    def _roll_back(self) -> None:
        roll_back(self._request.timers.undo_log or [])
        self.rebuild_indexes()

    def _encode_timer(self, method: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        signature, scope = self.interface.find(method), self._request.scope
        handler = self._handlers[signature.op_type]
        if not handler.options.is_internal:
            raise TypeError(f"a timer cannot run {signature.name}; mark it with @command(internal=True)")
        op = signature.make_op(args, kwargs)
        arguments = handler.get_arguments(op)
        for older in reversed(self.interface.signatures[signature.name]):  # Encode it the same way in every version.
            added = self._handlers[older.op_type].defaults
            if all(arguments[name] == default for name, default in added.items()):
                with suppress(TypeError):
                    op = older.make_op((), {name: value for name, value in arguments.items() if name not in added})
        if scope.keys is not None:  # All commands that can change a timer must conflict.
            keys = handler.get_keys(arguments)
            if not keys or keys[0] not in scope.keys:
                raise TypeError(
                    f"{scope.method} declares keys, so the first key of {signature.name} must be among them"
                )
        if len(encoded := _encode(op)) > EVENT_BYTES_MAX:
            raise ValueError(f"the arguments of a timer must not exceed {EVENT_BYTES_MAX} bytes, got {len(encoded)}")
        return encoded

    def _get_user_name(self, user_id: int) -> str:
        return self.get_user_name(user_id)

    def due_operations(self, now_ms: int) -> Sequence[FireTimer]:
        return [FireTimer(*timer) for timer in islice(self._request.timers, DUE_OPERATIONS_MAX) if timer[0] <= now_ms]

    # State

    def tables(self) -> Iterable[Table[Any, Any]]:
        return self._tables

    def rebuild_indexes(self) -> None:
        self._rebuild_indexes(lambda name: None)

    def _rebuild_indexes(self, on_assignment: Callable[[str], object]) -> None:
        attributes = vars(self.application)
        attributes["_on_assignment"] = on_assignment
        with self._observing("rebuild_indexes"):
            self.application.rebuild_indexes()
        attributes["_on_assignment"] = self._check_assignment

    @contextmanager
    def _observing(self, hook: str, keys: tuple[int | str, ...] | None = None) -> Iterator[None]:
        """Keep a hook from writing and from using the context, because replicas call it at different times."""
        request = self._request
        request.scope.enter(hook, keys, is_read_only=True)
        request.is_active = False
        try:
            yield
        finally:
            request.scope.leave()
            request.is_active = True

    def _check_assignment(self, name: str) -> None:
        if name not in self._indexes:
            raise AttributeError(f"attribute {name} would not be replicated; {_STATE_HINT}")
        if self._request.scope.is_read_only:
            raise AttributeError(f"{self._request.scope.method} must not modify {name}, because it is not a command")
        self._has_assigned = True

    def on_recovery(self, time_ms: int) -> None:
        request = self._request
        request.clock.clear()  # It may be far ahead, which is one reason for a restore.
        request.time_ms, request.user_id = time_ms, None
        self.application.on_recovery()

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
    def client_operations(self) -> Mapping[str, Any]:
        interface = self.interface
        return {
            signatures[0].op_type.__name__: signatures[-1].op_type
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
            return f"{TIMER_NAME} {self._decode_timer(op.call)!r}" if type(op) is FireTimer else ""
        except Exception:  # The call is malformed, or an argument has a faulty `__repr__`.
            return ""

    def outcome(self, result: Any) -> str:
        return "rejected" if result.is_declined else "ok"

    def required_permissions(self, op: Any) -> Sequence[str]:
        if type(op) is FireTimer:
            return (ALL_PERMISSIONS,)
        handler = self._handlers[type(op)]
        arguments = handler.get_arguments(op)
        return [permission.format_map(arguments) for permission in handler.options.permissions]

    def cost(self, op: Any) -> int:
        cost = 1 if type(op) is FireTimer else self._handlers[type(op)].options.cost
        if type(cost) is int:
            return cost
        signature = self._handlers[type(op)].signature
        try:
            return min(max(int(cost(op if signature.is_flat else signature.copy_op(op))), 1), COST_MAX)  # type: ignore[operator]
        except Exception as error:
            self.on_failure(ApplicationFailed.from_exception("propose", error, op))
            return 1

    def footprint(self, op: Any) -> Footprint:
        call = self._decode_timer(op.call) if type(op) is FireTimer else op
        handler = self._handlers[type(call)]
        keys = handler.get_keys(handler.get_arguments(call))
        return Footprint(keys or (), writes=not handler.options.is_query, everything=not keys)

    def may_grow_state(self, op: Any) -> bool:
        return type(op) is not FireTimer and self._handlers[type(op)].options.grows

    def would_grow_state(self, op: Any) -> bool:
        if not (self.may_grow_state(op) and isinstance(self.application, QuotaPolicy)):
            return self.may_grow_state(op)
        handler = self._handlers[type(op)]
        arguments = handler.get_arguments(handler.signature.copy_op(op))
        with self._observing("would_grow_state", handler.get_keys(arguments)):
            return self.application.would_grow_state(handler.signature.name, arguments)

    def size(self) -> int:
        with self._observing("measure_content"):
            content = self.application.measure_content() if isinstance(self.application, QuotaPolicy) else 0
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
    interface, previous = get_interface(cls), find_previous_version(cls)
    handlers = [
        _Handler(signature, interface.options[name], _find_added_defaults(signature, signatures[-1]))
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


_STATE_HINT: Final = "keep state in a Table, or assign derived data in rebuild_indexes"


def _check_attributes(cls: type[Application], attributes: Mapping[str, Any]) -> None:
    """Raise `TypeError` for an attribute that can hold state, unless it is a table or topic of the instance."""
    for name, value in inspect.getmembers_static(cls):
        if _list_tables(value):
            raise TypeError(f"{name} is a class attribute; create it in __init__")
        if (
            not name.startswith("__")
            and name != "harmless_edits"
            and value is not MetricsProvider.counts
            and _is_stateful(value)
        ):
            raise TypeError(f"class attribute {name} is mutable; keep state in a Table, and constants in the module")
    for name, value in attributes.items():
        if not _list_tables(value) and _is_stateful(value):
            raise TypeError(f"attribute {name} is mutable and would not be replicated; {_STATE_HINT}")


def _is_stateful(value: Any) -> bool:
    """Return whether a value can change, or can hold a table."""
    if isinstance(value, Enum) or type(value).__name__.endswith("Logger"):
        return False
    if (
        type(value).__hash__ is None
        or isinstance(value, Iterator | cached_property | Topic)
        or hasattr(value, "cache_info")
    ):
        return True
    if isinstance(value, tuple):
        return any(map(_is_stateful, value))
    parts = getattr(value, "__dict__", None)
    if parts is None or callable(value) or hasattr(value, "__get__") or inspect.ismodule(value):
        return any(map(_list_tables, (parts or {}).values()))
    is_frozen = any("__setattr__" in vars(base) for base in type(value).__mro__[:-1])
    return not is_frozen or any(map(_is_stateful, parts.values()))


def _list_tables(value: Any) -> list[Table[Any, Any]]:
    family = value.family if isinstance(value, Topic) else value
    if isinstance(family, Topics):
        return [family.events, family.ranges, family.horizon]
    return [value] if isinstance(value, Table) else []


def _find_added_defaults(signature: Signature, newest: Signature) -> dict[str, Any]:
    names = {field[0] for field in signature.fields}
    return {field[0]: field[2] for field in newest.fields if field[0] not in names}


def _to_text(value: object) -> str:
    return str(value)[:REJECTION_CHARACTERS_MAX].encode(errors="replace").decode()
