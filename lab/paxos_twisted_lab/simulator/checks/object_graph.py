"""A snapshot of everything mutable that an application's variables lead to, which can tell later what has changed.

Taking a snapshot visits each object in Python. Comparing it is much cheaper: immutable values are not looked at again,
and the containers are compared with shallow copies in a single operation.
"""

import gc
import io
import itertools
import logging
import operator
import random
import sys
import threading
from collections import defaultdict, deque
from collections.abc import Buffer, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import lru_cache, partial
from types import FunctionType, GeneratorType, LazyImportType, MappingProxyType, ModuleType
from typing import Any, Final, NamedTuple

from paxos_twisted.api import Application, Index, Table, Topic, Topics
from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.statemachine.state_machine import StateMachine

SMALL_DICT_ITEMS_MAX: Final = 100
"""The size up to which a dictionary is compared faster with a copy than item by item. That ignores the order."""

ORDERED_DICTS_MAX: Final = 1000
"""The number of dictionaries after which the small ones are taken for the rows of a constant, and are copied."""

_SCALARS: Final = frozenset({str, bytes, int, float, bool, type(None)})
_COPIED: Final = frozenset({dict, defaultdict, list, set, deque})
_IMMUTABLE_COLLECTIONS: Final = (tuple, frozenset, frozendict, MappingProxyType)
_CACHE: Final = type(lru_cache(len))
_EXEMPT: Final = (Application, StateMachine, Table, Index, Topic, Topics, logging.Filterer, logging.LoggerAdapter)
_EXEMPT_PACKAGES: Final = (
    "paxos_twisted",
    "paxos_twisted_client",
    "paxos_twisted_lab",
    "unittest",
    "logging",
    "typing",
)
"""Packages whose objects hold no state of an application. A mock, for example, only records how it was called."""

_MISSING: Final = object()

_Reader = Callable[[Any], Any]


class _Namespace(NamedTuple):
    """The variables of a module, or the attributes of a class, a function or an object."""

    prefix: str
    current: Mapping[Any, Any]
    original: Mapping[Any, Any]

    def find_change(self) -> str:
        for name in {**self.original, **self.current}:
            old = self.original.get(name, _MISSING)
            new = self.current.get(name, _MISSING)
            if not (_is_bookkeeping(name) or _is_import(old, new) or _are_equal([old], [new])):
                return f"{self.prefix}.{name}"
        return ""


class _Group:
    """Objects whose states are read in the same way. Without a reader, each is compared with a copy of itself."""

    def __init__(self, read: _Reader | None) -> None:
        self.names: list[str] = []
        self.values: list[Any] = []
        self.states: list[Any] = []
        self._read = read

    def add(self, name: str, value: Any) -> None:
        self.states.append(value.copy() if self._read is None else self._read(value))
        self.names.append(name)
        self.values.append(value)

    def find_change(self) -> str:
        current = self.values if self._read is None else list(map(self._read, self.values))
        if _are_equal(self.states, current):
            return ""
        return next(
            name
            for name, old, new in zip(self.names, self.states, current, strict=True)
            if not _are_equal([old], [new])
        )


class Snapshot:
    """The state of the objects that some variables lead to.

    The modules, classes and functions of libraries are left out, but not their objects, such as a `deque`.

    Args:
        variables: The values from which to start, by name.
        is_own_module: Returns whether the module with a name is a part of the application.
        is_used: Returns whether the application may use a module's variable, given both names.
        known: Another snapshot, whose objects are left out.
    """

    def __init__(
        self,
        variables: Mapping[str, Any],
        is_own_module: Callable[[str], bool],
        is_used: Callable[[str, str], bool],
        known: Snapshot | None = None,
    ) -> None:
        self._is_own_module = is_own_module
        self._is_used = is_used
        self._namespaces: list[_Namespace] = []
        self._groups: dict[_Reader | None, _Group] = {}
        self._dict_count = 0
        self._is_exempt = cache_by_class(partial(_is_exempt, is_own_module))
        self._visited: dict[int, Any] = {}  # It keeps each object alive, so that no other one gets its ID.
        self._pending = deque(variables.items())  # Breadth first, so that an object gets its most direct name.
        excluded = {} if known is None else known._visited
        while self._pending:
            name, value = self._pending.popleft()
            if id(value) not in self._visited and id(value) not in excluded:
                self._visited[id(value)] = value
                self._visit(name, value)

    def find_change(self) -> str | None:
        """Return the name of a variable that has changed, or None if nothing has.

        The name is "" if only Python itself has changed something, as when it resolves a lazy import.
        """
        changed = [each for each in self._namespaces if not _are_equal(each.original, each.current)]
        names = (each.find_change() for each in itertools.chain[_Namespace | _Group](changed, self._groups.values()))
        return next(filter(None, names), "" if changed else None)

    def _visit(self, name: str, value: Any) -> None:
        # `isinstance` would ask a proxy object for its class, which can run any code.
        cls = type(value)
        if cls in _COPIED:
            self._visit_container(name, value)
        elif cls in _IMMUTABLE_COLLECTIONS:
            self._follow_items(name, value)
        elif issubclass(cls, ModuleType):
            if self._is_own_module(value.__name__):
                self._visit_namespace(value.__name__, vars(value))
        elif issubclass(cls, type):
            if self._is_own_module(value.__module__):
                self._visit_namespace(f"{value.__module__}.{value.__qualname__}", vars(value))
                self._follow(name, (*value.__bases__, cls))
        elif cls is FunctionType:
            self._visit_function(name, value)
        elif cls is _CACHE:
            self._visit_cache(name, value)
        elif not self._is_exempt(cls):
            self._visit_object(name, value)

    def _visit_container(self, name: str, value: Any) -> None:
        if value is sys.modules:
            return
        read = None
        if isinstance(value, dict):
            self._dict_count += 1
            if len(value) > SMALL_DICT_ITEMS_MAX or self._dict_count <= ORDERED_DICTS_MAX:
                read = _list_items
        self._watch(read, name, value)
        self._follow_items(name, value)

    def _visit_namespace(self, prefix: str, namespace: Mapping[str, Any]) -> None:
        original = dict(namespace)
        self._namespaces.append(_Namespace(prefix, namespace, original))
        for name, value in original.items():
            is_method = type(value) in (FunctionType, _CACHE, classmethod, staticmethod)
            if (is_method or not _is_bookkeeping(name)) and self._is_used(prefix, name):
                self._follow(f"{prefix}.{name}", (value,))

    def _visit_function(self, name: str, function: FunctionType) -> None:
        attributes = vars(function)
        self._namespaces.append(_Namespace(name, attributes, dict(attributes)))
        module = function.__globals__.get("__name__", "")
        is_own = self._is_own_module(module)
        for attribute, value in attributes.items():
            if attribute == "__wrapped__":
                self._follow(name, (value,))
            elif is_own or not attribute.startswith("_"):  # `singledispatch`, for one, has a private cache.
                self._follow(f"{name}.{attribute}", (value,))
        if not is_own:
            return
        self._follow(module, (sys.modules.get(module),))
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        self._follow(f"a default argument of {name}", defaults)
        for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            if variable not in ("__classdict__", "__conditional_annotations__"):  # Python's own, for annotations.
                self._follow(f"the variable {variable} in the closure of {name}", (cell,))

    def _visit_cache(self, name: str, cache: Any) -> None:
        function = cache.__wrapped__
        if not isinstance(function, FunctionType) or self._is_own_module(function.__module__):
            # Hits count too. An earlier call by the test itself would otherwise hide the cache.
            self._watch(_CACHE.cache_info, f"the cache of {name}", cache)
            self._follow(name, (function,))

    def _visit_object(self, name: str, value: Any) -> None:
        cls = type(value)
        if (read := _find_reader(cls)) is not None:
            with suppress(Exception):  # A closed buffer and a `SystemRandom` have no state to read.
                self._watch(read, name, value)
        attributes = _get_attributes(value)
        if attributes is not None and id(attributes) not in self._visited:
            self._visited[id(attributes)] = attributes
            self._watch_attributes(name, attributes)
        # This covers slots, cells and the parts of built-in objects, such as the source of an iterator.
        parts = gc.get_referents(value)
        if not issubclass(cls, (io.IOBase, threading.local)):
            self._watch(gc.get_referents, name, value)
            self._follow(name, (cls, *parts))

    def _watch_attributes(self, name: str, attributes: dict[str, Any]) -> None:
        if "_value_" in attributes:  # A member of an `Enum`, in which Python caches its inverse.
            self._namespaces.append(_Namespace(name, attributes, dict(attributes)))
        else:
            self._watch(None, name, attributes)
        self._follow(name, attributes.values())

    def _watch(self, read: _Reader | None, name: str, value: Any) -> None:
        if read not in self._groups:
            self._groups[read] = _Group(read)
        self._groups[read].add(name, value)

    def _follow_items(self, name: str, collection: Any) -> None:
        if type(collection) is MappingProxyType:
            self._follow(name, gc.get_referents(collection))
            return
        self._follow(name, collection)
        if isinstance(collection, dict | frozendict):
            self._follow(name, collection.values())

    def _follow(self, name: str, values: Iterable[Any]) -> None:
        self._pending += [(name, value) for value in values if type(value) not in _SCALARS]


def _is_exempt(is_own_module: Callable[[str], bool], cls: type) -> bool:
    """Return whether the instances of a class may change without the application keeping state in them."""
    if issubclass(cls, _EXEMPT) or cls is LazyImportType:
        return True
    if is_own_module(cls.__module__) or issubclass(cls, _IMMUTABLE_COLLECTIONS):
        return False
    if str(cls.__module__).partition(".")[0] in _EXEMPT_PACKAGES or "Logger" in cls.__name__:
        return True
    if issubclass(cls, io.IOBase):  # Output, as for a log. Only a buffer in memory is state.
        return cls not in (io.StringIO, io.BytesIO)
    # A library's value, such as a `Path`, may compute some of its attributes on demand.
    is_value = cls.__hash__ not in (None, object.__hash__) and not issubclass(cls, ContextVar)
    return is_value and "__call__" not in dir(cls)


def _get_attributes(value: Any) -> dict[str, Any] | None:
    """Return the dictionary of an object, without running any `__getattr__` of its class."""
    try:
        is_local = issubclass(type(value), threading.local)
        attributes = vars(value) if is_local else object.__getattribute__(value, "__dict__")
    except Exception:  # It has none, or it is a proxy without a target.
        return None
    return attributes if type(attributes) is dict else None


@cache_by_class
def _find_reader(cls: type) -> _Reader | None:
    """Return a function for the part of an object's state that does not consist of references to other objects."""
    return next((read for base, read in _READERS if issubclass(cls, base)), None)


def _list_items(mapping: dict[Any, Any]) -> tuple[list[Any], list[Any]]:
    return list(mapping), list(mapping.values())


def _read_position(iterator: Any) -> Any:
    # Only a built-in iterator is asked. The state of any other is in its attributes.
    return operator.length_hint(iterator) if type(iterator).__module__ in sys.stdlib_module_names else None


_READERS: Final[tuple[tuple[type, _Reader], ...]] = (
    (dict, list),
    (random.Random, operator.methodcaller("getstate")),
    (itertools.count, repr),
    (GeneratorType, lambda generator: generator.gi_frame and generator.gi_frame.f_lasti),
    (ContextVar, operator.methodcaller("get", None)),
    (io.IOBase, lambda buffer: buffer.closed or (buffer.getvalue(), buffer.tell())),
    (Buffer, lambda buffer: memoryview(buffer).tobytes()),
    (Iterator, _read_position),
)


def _are_equal(old: Any, new: Any) -> bool:
    """Compare two containers. Items that are still the same objects are not asked."""
    try:
        return bool(old == new)
    except Exception:  # An item has been replaced, and cannot be compared with its successor.
        return False


def _is_bookkeeping(name: object) -> bool:
    """Return whether a name is reserved for Python and libraries, such as `__warningregistry__` or `_member_map_`."""
    if name == "_abc_impl":  # `isinstance` caches its answers there, for an abstract base class or a protocol.
        return True
    return isinstance(name, str) and len(name) > 2 and name.startswith("_") and name.endswith("_")


def _is_import(old: Any, new: Any) -> bool:
    """Return whether a variable has changed only because a lazy import was resolved or a submodule was imported."""
    if type(old) is LazyImportType and old is not new:
        return _are_equal([old.resolve()], [new])
    return old is _MISSING and issubclass(type(new), ModuleType)
