"""The key and row types that a table accepts."""

from annotationlib import type_repr
from copy import copy
from datetime import date, datetime, timezone
from enum import Enum
from itertools import repeat
from typing import Any, Final, Protocol
from uuid import UUID

import msgspec

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.statemachine.rules import LENIENT_RULES, Rules
from paxos_twisted.statemachine.tables.scope import Scope
from paxos_twisted.statemachine.values.annotations import UnsupportedTypeError
from paxos_twisted.statemachine.values.normalizers import make_normalizer, make_strict_normalizer
from paxos_twisted.statemachine.values.parts import (
    Alternatives,
    Constants,
    Entries,
    Fields,
    Items,
    Part,
    Positions,
    Scalar,
    Untyped,
    walk,
)
from paxos_twisted.statemachine.values.value_type import IMMUTABLE_SCALARS, ValueType, get_value_type

_SORTABLE_CLASSES: Final = (bool, int, str, bytes, UUID, date, datetime, tuple)


def get_key_type(table: str, annotation: Any) -> ValueType:
    """Return the type of a table's keys.

    Raises:
        TypeError: The keys have no total order.
    """
    try:
        key_type = get_value_type(annotation, "key")
    except UnsupportedTypeError as error:
        raise TypeError(f"the keys of table {table!r} are not supported: {error}") from None
    for _, part in walk(key_type.part):
        if part.cls not in _SORTABLE_CLASSES:
            raise TypeError(
                f"the keys of table {table!r} cannot contain {_describe(part)}; use int, str, bytes, bool, UUID, date, "
                "datetime or a tuple of those"
            )
    return key_type


def get_row_type(owner: str, annotation: Any, name: str = "row") -> ValueType:
    """Return the type of rows or events.

    Args:
        owner: What holds them, such as "table 'seats'".
        annotation: Their type.
        name: What error messages call one of them.

    Raises:
        TypeError: They cannot be replicated, or some part of them can be modified in place.
    """
    try:
        row_type = get_value_type(annotation, name)
    except UnsupportedTypeError as error:
        raise TypeError(f"the {name}s of {owner} are not supported: {error}") from None
    for path, part in walk(row_type.part, name):
        if not is_immutable(part):
            raise TypeError(
                f"the {name}s of {owner} cannot contain {_describe(part)} (in `{path}`): they must be immutable and "
                f"have a fixed encoding; {_advise(part)}"
            )
    return row_type


def is_immutable(part: Part) -> bool:
    """Return whether a value cannot be modified in place, although its items may be."""
    if isinstance(part, Fields):
        return part.is_frozen
    if isinstance(part, Scalar):
        return part.cls in IMMUTABLE_SCALARS or issubclass(part.cls, Enum)
    return isinstance(part, Alternatives | Constants) or part.cls in (tuple, frozendict)


def _describe(part: Part) -> str:
    return {Untyped: "Any", Alternatives: "a union", Constants: "a Literal"}.get(type(part)) or part.name


def _advise(part: Part) -> str:
    match part:
        case Items():
            return "use tuple[..., ...] or another table"
        case Entries():
            return "use a frozendict or another table"
        case Scalar():
            return "use bytes"
        case Untyped():
            return "declare the type, with the arguments of a generic class or a container"
    return "use a frozen dataclass or a Record"


class _Owner(Protocol):
    """What a schema needs to know about its table."""

    name: str
    scope: Scope


class RowSchema:
    """The types of a table, and the checks of its keys and rows. Use `get_row_schema` to create it."""

    def __init__(self, key: ValueType, row: ValueType) -> None:
        self.key = key
        self.row = row
        self.extended_classes: list[type] = []
        """The classes that `extend` has given the rows, oldest first."""
        self._earlier_types: dict[type, ValueType] = {}  # Those that it has replaced, which inherited methods build.
        wire_type = tuple[key.wire_type, row.wire_type]  # type: ignore[name-defined]
        self._normalize = make_normalizer(wire_type)
        self._normalize_strictly = make_strict_normalizer(wire_type)
        self._normalize_checked = make_strict_normalizer(wire_type, may_narrow=True)  # No field can be lost by then.
        self._has_datetime_keys = any(part.cls is datetime for _, part in walk(key.part))

    def extend(self, newer: RowSchema) -> RowSchema:
        """Return a schema like `newer` that also accepts the rows of this one."""
        schema = copy(newer)
        schema.extended_classes = [*self.extended_classes, newer.row.part.cls]
        schema._earlier_types = {**self._earlier_types, self.row.part.cls: self.row}
        return schema

    def validate(self, table: _Owner, key: Any, row: Any, rules: Rules | None = None) -> tuple[Any, Any]:
        """Return a key and a row as a snapshot would restore them, by the rules of the table's scope unless given.

        Raises:
            TypeError: They do not match their types.
            LimitError: The row is nested too deeply.
        """
        rules = rules or table.scope.rules
        row_type = self._earlier_types.get(type(row), self.row)
        try:
            if self._has_datetime_keys:
                _check_time_zones(key)
            if rules.keeps_classes or not row_type.is_native:  # Only the declared classes have stand-ins.
                self.key.check(key)
                row_type.check(row)
                normalize = self._normalize_checked
            else:
                normalize = self._normalize_strictly if rules.stores_values_exactly else self._normalize
            try:
                (stored_key, stored_row), _ = normalize((key, row_type.pack(row)))
            except (msgspec.ValidationError, OverflowError) as error:
                explanation = (self.key.explain(key) or row_type.explain(row)) if rules.keeps_classes else ""
                raise TypeError(explanation or str(error)) from None
            if rules.stores_values_exactly and (stored_key != key or type(stored_key) is not type(key)):
                _check_exact_key(key, stored_key)
            return stored_key, stored_row if self.row.is_native else self.row.unpack_for_storage(stored_row)
        except TypeError as error:
            place = describe_method(table.scope)
            raise TypeError(f"invalid (key, row) pair for table {table.name!r}{place}: {error}") from None

    def validate_deletion(self, table: _Owner, key: Any, row: Any) -> None:
        """Raise `TypeError` for a key such as 1.0, which equals the stored one but has another class."""
        if self._has_datetime_keys or not self.key.is_plainly_valid(key):
            self.validate(table, key, row, LENIENT_RULES)  # The row may predate the current rules.

    def check_missing_key(self, table: _Owner, key: Any) -> None:
        """Raise `TypeError` if a key was not found because of its type. None is no key, as in an empty field."""
        is_plain = self.key.is_plainly_valid(key) and not self._has_datetime_keys
        if not (is_plain or key is None or _is_comparable(self.key.part, key, is_bound=False)):
            raise TypeError(
                f"the keys of table {table.name!r} are of type {type_repr(self.key.part.annotation)}, so the "
                f"lookup of {key!r}{describe_method(table.scope)} can never find a row"
            )

    def check_bound(self, table: _Owner, bound: Any) -> None:
        """Raise `TypeError` for a bound of another type. Whether comparing it raises would depend on the shards."""
        if not _is_comparable(self.key.part, bound, is_bound=True):
            raise TypeError(f"{bound!r} cannot be compared with the keys of table {table.name!r}")


def describe_method(scope: Scope) -> str:
    """Return " in METHOD" for an error message, or "" if no method is running."""
    # A method can catch the error and return its text, so the text must stay as it was in the earlier formats.
    return f" in {scope.method}" if scope.method and scope.rules.keeps_classes else ""


_make_row_schema = cache_by_class(RowSchema)


def get_row_schema(table: str, key_type: Any, row_type: Any) -> RowSchema:
    """Return the schema of a table, or raise `TypeError` if it cannot have these types."""
    return _make_row_schema(get_key_type(table, key_type), get_row_type(f"table {table!r}", row_type))


def _check_exact_key(given: Any, stored: Any) -> None:
    """Raise `TypeError` unless looking up the key that was given finds the key that is stored."""
    if stored != given or hash(stored) != hash(given):
        raise TypeError(f"the key {given!r} would be stored as {stored!r}, and a lookup would not find it")


def _check_time_zones(key: Any) -> None:
    """Raise `TypeError` if a key contains a `datetime` without a fixed offset from UTC.

    A naive one cannot be compared with the others. One with a `ZoneInfo` is unequal to its own value in UTC, which is
    what the table stores, during the hour in which the clocks are set back.
    """
    for part in key if isinstance(key, tuple) else ():
        _check_time_zones(part)
    if isinstance(key, datetime) and not isinstance(key.tzinfo, timezone):
        raise TypeError(f"a datetime in a key needs a fixed time zone, as from astimezone(UTC): {key!r}")


def _is_comparable(part: Part, value: Any, *, is_bound: bool) -> bool:
    """Return whether a value can be compared with every key of a type. Only a bound may be a shorter tuple."""
    if isinstance(part, Positions | Items):
        items = part.items if isinstance(part, Positions) else repeat(part.item)
        return (
            isinstance(value, tuple)
            and (is_bound or isinstance(part, Items) or len(value) == len(part.items))
            and all(_is_comparable(*pair, is_bound=is_bound) for pair in zip(items, value, strict=False))
        )
    if part.cls is datetime:
        return isinstance(value, datetime) and value.utcoffset() is not None
    return isinstance(value, part.cls) and not isinstance(value, datetime)


def check_extension(old_type: Any, new_type: Any) -> None:
    """Check that rows of `old_type` decode as `new_type`, and then have the same encoding on all replicas.

    Raises:
        TypeError: `new_type` does not merely add fields to `old_type`, or a default has the wrong type.
    """
    old = get_value_type(old_type, "row").part
    new = get_value_type(new_type, "row").part
    if not (
        isinstance(old, Fields)
        and isinstance(new, Fields)
        and issubclass(new.cls, old.cls)
        and not issubclass(old.cls, tuple)
        and new.tag is None
    ):
        raise TypeError(f"{new_type!r} must be a subclass of the Record or dataclass {old_type!r}")
    if getattr(new.cls, "__post_init__", None) is not getattr(old.cls, "__post_init__", None):
        raise TypeError(f"{new.name} cannot have its own __post_init__, which existing rows might not pass")
    if _summarize(new)[: len(old.fields)] != _summarize(old):
        raise TypeError(f"{new.name} must not redefine the fields of {old.name}")
    for field in new.fields[len(old.fields) :]:
        if not _is_exact(get_value_type(field.part.annotation, field.name), field.default):
            raise TypeError(f"the new field {new.name}.{field.name} needs a default of exactly its type")


def _summarize(part: Fields) -> list[tuple[Any, ...]]:
    return [(field.name, field.part.annotation, field.default, field.default_factory) for field in part.fields]


def _is_exact(value_type: ValueType, default: Any) -> bool:
    encode = msgspec.msgpack.encode
    try:
        if not value_type.is_native:
            value_type.check(default)
        encoded = encode(value_type.pack(default))
        return encode(msgspec.msgpack.decode(encoded, type=value_type.wire_type)) == encoded
    except TypeError, msgspec.ValidationError:
        return False
