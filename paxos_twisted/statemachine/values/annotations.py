"""The one function that takes a type annotation apart, for rows, keys, arguments, results and events.

Aliases, `Annotated`, `NewType` and type variables end here, so the code that judges a type or a value never sees them.
"""

import dataclasses
import typing
from annotationlib import Format, get_annotations
from collections import abc
from types import NoneType, get_original_bases
from typing import Annotated, Any, Final, Literal, TypeAliasType, TypeVar, Union, get_args, get_origin, get_type_hints

import msgspec
lazy import attr

from paxos_twisted.statemachine.values.parts import (
    Alternatives,
    Constants,
    Entries,
    Field,
    Fields,
    Items,
    Keywords,
    Part,
    Positions,
    Scalar,
    Untyped,
)

_QUALIFIERS: Final = (typing.Final, typing.Required, typing.NotRequired, typing.ReadOnly)
_SEQUENCES: Final = (abc.Collection, abc.Sequence, abc.MutableSequence)
_MAPPINGS: Final = (abc.Mapping, abc.MutableMapping)
_SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)

_NESTING_MAX: Final = 20
"""The number of times that a generic type may occur inside itself with other arguments. `Box[Box[int]]` has two."""

type _Bindings = dict[Any, Any]


class UnsupportedTypeError(TypeError):
    """A type cannot be replicated.

    Args:
        path: The names of the fields that lead to the part at fault.
        problem: What is wrong with it, and what to use instead.
    """

    def __init__(self, path: str, problem: str) -> None:
        super().__init__(f"`{path}`: {problem}" if path else problem)


def take_apart(annotation: Any, path: str = "") -> Part:
    """Return the parts of a type.

    Args:
        annotation: The type.
        path: What error messages call the value, such as the name of a parameter.

    Raises:
        UnsupportedTypeError: An alias contains itself, or an annotation names something that does not exist.
    """
    return _Reader().read(annotation, path)


class _Reader:
    """The state of one traversal."""

    def __init__(self) -> None:
        self._classes: list[Fields] = []  # A list, because an annotation need not be hashable.
        self._open_aliases: list[TypeAliasType] = []  # Those entered since the innermost class.
        self._open_classes: list[type] = []
        self._misread_aliases = 0

    def read(self, annotation: Any, path: str) -> Part:
        misread_aliases = self._misread_aliases
        part = self._read(annotation, path)
        # The part of a class has the class as its annotation, even if an alias has led there.
        if self._misread_aliases > misread_aliases and not isinstance(part, Fields):
            part.is_misread = True
        return part

    def _read(self, annotation: Any, path: str) -> Part:
        origin = get_origin(annotation) or annotation
        args = get_args(annotation)
        if origin is Annotated:
            constraints = tuple(each for each in args[1:] if isinstance(each, msgspec.Meta))
            return self._wrap(annotation, self.read(args[0], path), constraints)
        if any(origin is qualifier for qualifier in _QUALIFIERS):
            return self.read(args[0] if args else Any, path)
        if isinstance(origin, typing.NewType):
            return self._wrap(annotation, self.read(origin.__supertype__, path))
        if isinstance(origin, TypeVar):
            return self.read(origin.__bound__ or Any, path)
        if isinstance(origin, TypeAliasType):
            return self._read_alias(annotation, origin, path)
        if origin is Union:
            return self._read_union(annotation, path)
        if origin is Literal:
            return Constants(annotation, values=args)
        if origin is Any:
            return Untyped(Any)
        if origin is None:
            return Scalar(NoneType, NoneType)
        if not isinstance(origin, type):
            raise UnsupportedTypeError(path, f"{annotation!r} is not supported; use a class or a `type` alias")
        return self._read_container(annotation, origin, path) or self._read_class(annotation, origin, path)

    def _wrap(self, annotation: Any, inner: Part, constraints: tuple[msgspec.Meta, ...] = ()) -> Part:
        if isinstance(inner, Fields):  # It is shared with the other places that use the class.
            return inner
        return dataclasses.replace(inner, annotation=annotation, constraints=inner.constraints + constraints)

    def _read_alias(self, annotation: Any, alias: TypeAliasType, path: str) -> Part:
        try:
            value = alias.__value__
        except NameError as error:
            raise UnsupportedTypeError(path, f"the alias {alias.__name__} cannot be resolved: {error}") from None
        args = get_args(annotation)
        # A generic alias can be its own argument, as in `Pair[Pair[int]]`.
        if self._open_aliases.count(alias) > (_NESTING_MAX if args else 0):
            raise UnsupportedTypeError(
                path,
                f"the alias {alias.__name__} contains itself; let a frozen dataclass hold the inner values, as in "
                f"`type {alias.__name__} = int | Branch` with `children: tuple[{alias.__name__}, ...]` in Branch",
            )
        self._open_aliases.append(alias)
        inner = self.read(_substitute(value, dict(zip(alias.__type_params__, args, strict=False))), path)
        self._open_aliases.pop()
        # msgspec assigns the arguments in the order in which the value mentions the parameters.
        if args and getattr(value, "__parameters__", None) != alias.__type_params__:
            self._misread_aliases += 1
        return self._wrap(annotation, inner)

    def _read_union(self, annotation: Any, path: str) -> Part:
        parts = [self.read(member, path) for member in get_args(annotation) if member is not msgspec.UnsetType]
        members: list[Part] = []
        for part in parts:
            for member in part.members if isinstance(part, Alternatives) else (part,):
                if not any(member.annotation == other.annotation for other in members):
                    members.append(member)
        if any(isinstance(member, Untyped) for member in members):
            return Untyped(annotation)
        return Alternatives(annotation, members=tuple(members))

    def _read_container(self, annotation: Any, cls: type, path: str) -> Part | None:
        args = get_args(annotation)
        if cls is tuple and hasattr(annotation, "__args__") and args[1:] != (...,):
            return Positions(annotation, tuple, items=tuple(self.read(each, path) for each in args))
        if cls in (list, tuple, *_SEQUENCES, *_SETS):
            item = self.read(args[0] if args else Any, path)
            concrete = list if cls in _SEQUENCES else set if cls in _SETS else cls
            return Items(annotation, concrete, item=item, is_abstract=cls in _SEQUENCES)
        if cls in (dict, frozendict, *_MAPPINGS):
            key, value = (self.read(each, path) for each in args or (Any, Any))
            if isinstance(key, Untyped):
                key.is_key = True
            is_abstract = cls in _MAPPINGS
            return Entries(annotation, dict if is_abstract else cls, key=key, value=value, is_abstract=is_abstract)
        return None

    def _read_class(self, annotation: Any, cls: type, path: str) -> Part:
        if (defaults := _list_defaults(cls)) is None:
            return Scalar(annotation, cls)
        for known in self._classes:
            if known.annotation == annotation:
                return known
        if self._open_classes.count(cls) > _NESTING_MAX:
            raise UnsupportedTypeError(path.partition(".")[0], f"{cls.__name__} nests itself with ever new arguments")
        part = (Keywords if issubclass(cls, dict) else Fields)(annotation, cls)
        self._classes.append(part)
        try:
            hints = _read_hints(annotation)
        except NameError as error:
            raise UnsupportedTypeError(path, f"a field of {cls.__name__} cannot be resolved: {error}") from None
        misread_aliases = self._misread_aliases
        outer_aliases = self._open_aliases
        self._open_aliases = []
        self._open_classes.append(cls)
        part.fields = [
            Field(name, self.read(hints.get(name, Any), f"{path}.{name}".strip(".")), default, factory)
            for name, default, factory in defaults
        ]
        part.is_misread = self._misread_aliases > misread_aliases
        self._open_classes.pop()
        self._open_aliases = outer_aliases
        return part


def _list_defaults(cls: Any) -> list[tuple[str, Any, Any]] | None:
    """Return the name, the default and the default factory of each field, or None if the class has no fields."""
    missing = msgspec.NODEFAULT
    if issubclass(cls, msgspec.Struct):
        return [
            (field.name, field.default, None if field.default_factory is missing else field.default_factory)
            for field in msgspec.structs.fields(cls)
        ]
    if dataclasses.is_dataclass(cls):
        return [
            (
                field.name,
                missing if field.default is dataclasses.MISSING else field.default,
                None if field.default_factory is dataclasses.MISSING else field.default_factory,
            )
            for field in dataclasses.fields(cls)
        ]
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return [(name, cls._field_defaults.get(name, missing), None) for name in cls._fields]
    if issubclass(cls, dict) and hasattr(cls, "__total__"):
        hints = get_type_hints(cls, include_extras=True)
        # `__optional_keys__` misses a `NotRequired` that is inside a string.
        optional = {*cls.__optional_keys__} | {name for name in hints if get_origin(hints[name]) is typing.NotRequired}
        return [(name, msgspec.UNSET if name in optional else missing, None) for name in hints]
    if hasattr(cls, "__attrs_attrs__"):
        defaults: dict[str, Any] = {
            field.name: missing if field.default is attr.NOTHING else field.default for field in attr.fields(cls)
        }
        factories = {name: default.factory for name, default in defaults.items() if isinstance(default, attr.Factory)}  # type: ignore[arg-type]
        return [(name, missing if name in factories else defaults[name], factories.get(name)) for name in defaults]
    return None


def _read_hints(annotation: Any) -> dict[str, Any]:
    """Return the type of each field of a class, whose type variables may be bound here or by its subclasses."""
    cls = get_origin(annotation) or annotation
    hints = get_type_hints(cls, include_extras=True)
    for owner, bindings in _list_bindings(annotation):
        for name in get_annotations(owner, format=Format.FORWARDREF):
            if name in hints:
                hints[name] = _substitute(get_type_hints(owner, include_extras=True)[name], bindings)
    return hints


def _list_bindings(annotation: Any) -> abc.Iterator[tuple[type, _Bindings]]:
    """Yield a class and its bases, with the values of their type variables. A class follows its bases."""
    cls = get_origin(annotation) or annotation
    if not isinstance(cls, type) or cls is typing.Generic:
        return
    bindings = dict(zip(getattr(cls, "__parameters__", ()), get_args(annotation), strict=False))
    for base in reversed(get_original_bases(cls)):
        if get_origin(base) is not typing.Generic:
            yield from _list_bindings(_substitute(base, bindings))
    yield cls, bindings


def _substitute(annotation: Any, bindings: _Bindings) -> Any:
    if isinstance(annotation, TypeVar):
        return bindings.get(annotation, annotation)
    # A class or an alias without arguments has parameters too, but they are its own.
    parameters = getattr(annotation, "__parameters__", ()) if get_origin(annotation) else ()
    if bindings.keys().isdisjoint(parameters):
        return annotation
    return annotation[tuple(bindings.get(parameter, parameter) for parameter in parameters)]
