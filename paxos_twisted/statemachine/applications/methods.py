"""The messages that are derived from an application's methods.

Each signature has an operation, whose fields are the parameters, and a result. A new version that changes a signature
gets new messages. The old ones remain valid and run the new method, so that old clients, retries and timers still work.

Adding fields to the old messages would make replicas differ. A result that one replica has cached in memory would be
encoded without the new fields, and the same result restored from a snapshot with them, so their digests would not
match.
"""

import inspect
import string
from collections.abc import Callable, Container, Iterator, Mapping
from decimal import Decimal
from typing import Any, ClassVar, Final, Union, get_type_hints
from uuid import UUID

import msgspec
from msgspec.structs import asdict

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.common.limits import DECIMAL_EXPONENT_MAX
from paxos_twisted.statemachine.applications.application import (
    OPTIONS_ATTRIBUTE,
    Application,
    Message,
    MethodOptions,
    remove_savepoint,
)
from paxos_twisted.statemachine.failures import LimitError
from paxos_twisted.statemachine.rules import LATEST_RULES, Rules
from paxos_twisted.statemachine.state_machine import get_union_members
from paxos_twisted.statemachine.tables.table_schema import is_immutable
from paxos_twisted.statemachine.values.normalizers import list_leaves, make_normalizer, make_strict_normalizer
from paxos_twisted.statemachine.values.parts import Entries, Fields, Items, Part, walk
from paxos_twisted.statemachine.values.value_type import INVALID_VALUE_ERRORS, ValueType, check_default, get_value_type

_RESERVED_NAMES: Final = frozenset((*dir(Application), *Application.__annotations__)) - {"on_upgrade"}
"""The names that a method cannot have. Stored logs may have calls of a command that is named `on_upgrade`."""

_KEYWORD_KINDS: Final = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


class Declined(Message, tag="paxos.declined"):
    """The result of a method that raised `Rejected`."""

    reason: str
    text: str

    @property
    def is_declined(self) -> bool:
        return True


class ReturnValue(Message):
    """Base class for the results of methods that do not return a `Message`."""

    value: Any
    value_type: ClassVar[ValueType]


def unwrap_result(result: Any) -> Any:
    """Return what a method returned, given the result of its operation."""
    return result.value_type.unpack(result.value) if isinstance(result, ReturnValue) else result


class Signature:
    """The messages of one signature of a method.

    Args:
        name: The method's name.
        function: The method.
        number: The number of the method's earlier signatures.

    Raises:
        TypeError: A parameter or the return value has no annotation, or one that cannot be replicated.
    """

    def __init__(self, name: str, function: Callable[..., Any], number: int) -> None:
        self.name = name
        self._function = function
        self._signature = inspect.signature(function)
        self.fields, self.return_type = read_annotations(function)
        suffix = str(number + 1) if number else ""
        class_name = name.title().replace("_", "") + suffix
        tag = f"{name}.{suffix}".rstrip(".")
        self.tag = tag
        """The name of this signature on the wire, such as "add" or "add.2"."""
        self.parameters = {field[0]: get_value_type(field[1], field[0]) for field in self.fields}
        """The type of each parameter."""
        self.result = get_value_type(self.return_type, "result")
        self._packed_parameters = {name: each for name, each in self.parameters.items() if not each.is_native}
        fields = sorted(map(self._make_field, self.fields), key=len)  # Required fields must come first.
        namespace = {"__doc__": inspect.getdoc(function)}
        self.op_type: Any = msgspec.defstruct(class_name, fields, bases=(Message,), tag=tag, namespace=namespace)
        self.result_type = self.return_type
        self._wrap: Callable[[Any], Any] | None = None
        # Up to format 9, a type such as `list[SomeMessage]` is mistaken for a union of messages.
        self._was_unwrapped = self.result.is_native and all(
            inspect.isclass(cls) and issubclass(cls, Message) for cls in get_union_members(self.return_type)
        )
        is_class_or_union = inspect.isclass(self.return_type) or isinstance(self.return_type, Union)  # type: ignore[arg-type]
        if not (self._was_unwrapped and is_class_or_union):
            self.result_type = self._wrap = msgspec.defstruct(
                f"{class_name}Return",
                [("value", self.result.wire_type)],
                bases=(ReturnValue,),
                tag=f"{tag}()",
                namespace={"value_type": self.result},
            )
        self.described_result_type = self.return_type if self._was_unwrapped else self.result_type
        """What the schema says about the result. Data directories store the schema's digest, so it cannot change."""
        self._normalize_op = make_normalizer(self.op_type)
        self._normalize_op_strictly = make_strict_normalizer(self.op_type)
        self._normalize_checked_op = make_strict_normalizer(self.op_type, may_narrow=True)
        self._normalize_result = make_normalizer(self.result_type)
        self._normalize_result_strictly = make_strict_normalizer(self.result_type, may_narrow=True)
        self.has_uuids = any(_get_item_class(each.part) is UUID for each in self.parameters.values())
        """Whether an argument is a `UUID`, or a sequence of them."""
        self.has_decimals = any(part.cls is Decimal for each in self.parameters.values() for _, part in walk(each.part))
        """Whether an argument can contain a `Decimal`."""
        self.is_flat = all(_is_flat(each.part) for each in self.parameters.values())
        """Whether the arguments are immutable, and cannot be nested deeper than their annotations."""

    def _make_field(self, field: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the name, the wire type and any default of an operation's field."""
        name, _, *defaults = field
        value_type = self.parameters[name]
        for default in defaults:
            check_default(name, default)
            if not value_type.is_native:
                value_type.check(default)
        return name, value_type.wire_type, *map(value_type.pack, defaults)

    def make_op(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], rules: Rules = LATEST_RULES) -> Any:
        """Build the operation for a call, as a replica would decode it.

        Raises:
            TypeError: The arguments do not match the signature.
        """
        try:
            _, *arguments = self._signature.bind(None, *args, **kwargs).arguments.items()
            for name, value in arguments:
                if rules.keeps_classes or name in self._packed_parameters:  # Only the declared classes have stand-ins.
                    self.parameters[name].check(value)
            return self._normalize_arguments(dict(arguments), rules)
        except INVALID_VALUE_ERRORS as error:
            raise TypeError(f"invalid arguments for {self._function.__qualname__}: {self.explain(error)}") from None

    def _normalize_arguments(self, arguments: dict[str, Any], rules: Rules) -> Any:
        packed = {
            name: each.pack(arguments[name]) for name, each in self._packed_parameters.items() if name in arguments
        }
        normalize = self._normalize_op_strictly if rules.stores_values_exactly else self._normalize_op
        if rules.keeps_classes:  # No field can be lost.
            normalize = self._normalize_checked_op
        try:
            return normalize(self.op_type(**arguments | packed))[0]
        except INVALID_VALUE_ERRORS:
            for name, value in arguments.items() if rules.keeps_classes else ():
                if explanation := self.parameters[name].explain(value):
                    raise TypeError(explanation) from None
            raise

    def describe_extreme_decimal(self, op: Any) -> str:
        """Return which argument of a decoded operation exceeds `DECIMAL_EXPONENT_MAX`, or ""."""
        for name, argument in asdict(op).items() if self.has_decimals else ():
            for value in list_leaves(argument):
                if type(value) is Decimal and value.is_finite() and abs(value.adjusted()) >= DECIMAL_EXPONENT_MAX:
                    return f"`{name}` has a Decimal whose exponent exceeds the limit of {DECIMAL_EXPONENT_MAX}"
        return ""

    def get_arguments(self, op: Any) -> dict[str, Any]:
        """Return the arguments of an operation by name, with their declared classes."""
        arguments = asdict(op)
        for name, value_type in self._packed_parameters.items():
            arguments[name] = value_type.unpack(arguments[name])
        return arguments

    def explain(self, error: Exception) -> str:
        """Return the message of an error from decoding an operation, with the parameter's name instead of its index."""
        names = ("method", *self.op_type.__struct_fields__)
        message, separator, path = str(error).rpartition(" - at ")  # The message may quote the client's value.
        for index, name in enumerate(names):
            path = path.replace(f"`$[{index}]", f"`{name}", 1)
        return message + separator + path

    def copy_op(self, op: Any) -> Any:
        """Return a deep copy of an operation."""
        return self._normalize_op(op)[0]

    def check_result(self, value: Any, method: Any, extensions: Container[type]) -> None:
        """Raise `TypeError` unless the return value of `method` has the declared classes, or those of `extensions`."""
        try:
            self.result.check(value, extensions)
        except TypeError as error:
            raise TypeError(f"{locate(method)} returned an invalid {type(value).__name__}: {error}") from None

    def make_result(self, value: Any, method: Any, bytes_max: int, rules: Rules) -> Any:
        """Build the result for the return value of `method`, as a snapshot would restore it.

        Raises:
            TypeError: The encoding of the value does not match the annotation.
            LimitError: It is too large, or nested too deeply.
        """
        normalize = self._normalize_result_strictly if rules.stores_values_exactly else self._normalize_result
        try:
            result, size = normalize(value if self._wrap is None else self._wrap(self.result.pack(value)))
        except LimitError:
            raise
        except INVALID_VALUE_ERRORS as error:
            problem = self.result.explain(value) or error
            raise TypeError(f"{locate(method)} returned an invalid {type(value).__name__}: {problem}") from None
        if self._was_unwrapped and not rules.keeps_classes:
            result = unwrap_result(result)
        if size > bytes_max:
            raise LimitError(f"the result of {self.name} has {size} bytes, which exceed the limit of {bytes_max}")
        return result


class Interface:
    """The methods of one version of an application. Use `get_interface` to create it.

    Raises:
        TypeError: A method cannot be replicated.
    """

    def __init__(self, cls: type[Application]) -> None:
        previous_class = find_previous_version(cls)
        previous = None if previous_class is None else get_interface(previous_class)
        self.options: dict[str, MethodOptions] = {}
        """The options of each method, by name."""
        self.signatures: dict[str, list[Signature]] = {}
        """The signatures of each method, oldest first."""
        self._by_function: dict[Any, Signature] = {} if previous is None else dict(previous._by_function)
        for name, options in _find_methods(cls).items():
            function = getattr(cls, name)
            earlier = [] if previous is None else previous.signatures.get(name, [])
            try:
                if previous is not None and earlier:
                    _check_compatibility(function, options, earlier, previous.options[name])
                is_unchanged = earlier and read_annotations(function) == (earlier[-1].fields, earlier[-1].return_type)
                signatures = earlier if is_unchanged else [*earlier, Signature(name, function, len(earlier))]
                _check_options(signatures[-1], options)
            except (TypeError, NameError) as error:
                raise TypeError(f"{locate(function)}: {error}") from error
            self.options[name] = options
            self.signatures[name] = signatures
            self._by_function[function] = signatures[-1]
        if not self.options:
            raise TypeError(f"{cls.__name__} has no method that is marked with @command or @query")

    def find(self, method: Any) -> Signature:
        """Return the signature of a method, such as `Jobs.claim`.

        Raises:
            TypeError: It is not a command or query of this application.
        """
        function = getattr(method, "__func__", method)
        if not inspect.isfunction(function) or function not in self._by_function:
            raise TypeError(f"expected a command or query of the application ({', '.join(self.options)}): {method!r}")
        return self._by_function[function]


get_interface: Callable[[type[Application]], Interface] = cache_by_class(Interface)


def get_operation_type(application: type[Application], method: Callable[..., Any]) -> Any:
    """Return the struct that represents calls of a method in histories, generators and command lines.

    Args:
        application: The application's class.
        method: One of its commands or queries. The struct's fields are its parameters.
    """
    return get_interface(application).find(method).op_type


def find_previous_version(cls: type[Application]) -> type[Application] | None:
    """Return the nearest base class that is another version of the application, or None."""
    bases = (base for base in cls.__mro__ if issubclass(base, Application) and base.version != cls.version)
    return next((base for base in bases if _find_methods(base)), None)


def list_upgrade_hooks(cls: type[Application], previous_version: int) -> list[Callable[..., Any]]:
    """Return the `on_upgrade` of each version after `previous_version` that has its own, oldest first."""
    if cls.version <= previous_version:
        return []
    base = find_previous_version(cls)
    hooks = [] if base is None else list_upgrade_hooks(base, previous_version)
    is_own = cls.on_upgrade is not (base or Application).on_upgrade
    is_hook = is_own and "on_upgrade" not in _find_methods(cls)
    return [*hooks, cls.on_upgrade] if is_hook else hooks


def check_first_upgrade_hook(cls: type[Application]) -> None:
    """Raise `TypeError` if the `on_upgrade` of a first version has parameters, which shows that it is not a hook.

    If they had defaults, it would run nevertheless, and a replay would start with rows that the cluster never had.
    """
    if any(len(inspect.signature(hook).parameters) > 1 for hook in list_upgrade_hooks(cls, 0)):
        raise TypeError(
            f"{locate(cls.on_upgrade)} has parameters, but on_upgrade is a hook that takes none; rename the method, "
            "which is a harmless edit. See `paxosctl guide application-upgrades`"
        )


def read_annotations(function: Callable[..., Any]) -> tuple[list[tuple[Any, ...]], Any]:
    """Return the (name, type) or (name, type, default) of each parameter, and the return type."""
    function = remove_savepoint(function)
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise TypeError("commands and queries cannot use async or yield")
    hints = get_type_hints(function, include_extras=True)
    parameters = list(inspect.signature(function).parameters.values())
    if not parameters or parameters[0].name != "self":
        raise TypeError("the first parameter must be self")
    fields = []
    for parameter in parameters[1:]:
        if parameter.name not in hints or parameter.kind not in _KEYWORD_KINDS:
            raise TypeError(f"parameter {parameter.name} needs a type annotation, and must not use *, ** or /")
        default = () if parameter.default is parameter.empty else (parameter.default,)
        fields.append((parameter.name, hints[parameter.name], *default))
    if "return" not in hints:
        raise TypeError("the return value needs a type annotation, such as -> None")
    return fields, hints["return"]


def locate(function: Any) -> str:
    """Return the name and the location of a method, for error messages."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return repr(function) if code is None else f"{function.__qualname__} ({code.co_filename}:{code.co_firstlineno})"


def _find_methods(cls: type[Application]) -> dict[str, MethodOptions]:
    """Return the options of each method. An override inherits them, unless its decorator has arguments."""
    methods: dict[str, MethodOptions] = {}
    for base in reversed(cls.__mro__):
        for name, value in vars(base).items():
            options = getattr(value, OPTIONS_ATTRIBUTE, None)
            if options and not (options.is_default and name in methods and methods[name].is_query == options.is_query):
                methods[name] = options
    return methods


def _check_compatibility(
    function: Callable[..., Any], options: MethodOptions, earlier: list[Signature], old_options: MethodOptions
) -> None:
    if (options.is_query, options.is_internal) != (old_options.is_query, old_options.is_internal):
        raise TypeError("a new version cannot change whether a method is a query or internal; add another method")
    for signature in earlier:
        try:
            inspect.signature(function).bind(None, **{field[0]: None for field in signature.fields})
        except TypeError as error:
            raise TypeError(f"a new version must keep the parameters, and give new ones a default: {error}") from None


def _check_options(signature: Signature, options: MethodOptions) -> None:
    if signature.name in _RESERVED_NAMES:
        raise TypeError(f"the name {signature.name} belongs to the Application class")
    if not (callable(options.cost) or (type(options.cost) is int and options.cost > 0)):
        raise TypeError(f"the cost must be a positive integer or a function, got {options.cost!r}")
    for name in (*options.keys, *_find_placeholders((*options.topics, *options.permissions))):
        if name not in signature.parameters:
            raise TypeError(f"the options refer to {name!r}, which is not a parameter")
    for name in options.keys:
        if _get_item_class(signature.parameters[name].part) not in (int, str, UUID):
            raise TypeError(f"key {name} must be an int, a str, a UUID, or a list or tuple[..., ...] of them")


def _get_item_class(part: Part) -> Any:
    """Return the class of the items of a sequence, or else that of the type itself."""
    return part.item.cls if isinstance(part, Items) else part.cls


def _is_flat(part: Part) -> bool:
    return all(is_immutable(inner) and not isinstance(inner, Fields | Entries) for _, inner in walk(part))


def _find_placeholders(templates: tuple[str, ...]) -> Iterator[str]:
    for template in templates:
        for _, field, _, _ in string.Formatter().parse(template):
            if field is not None:
                yield field
