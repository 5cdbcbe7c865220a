"""The construction of an application, and the rule that its attributes hold no state other than tables and topics."""

import inspect
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property
from operator import is_
from types import MappingProxyType
from typing import Any, Final

from paxos_twisted.statemachine.applications.application import Application, MetricsProvider
from paxos_twisted.statemachine.tables.index import Index
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.statemachine.topics import Topic, Topics

STATE_HINT: Final = "keep state in a Table, or assign derived data in rebuild_indexes"

_READ_ONLY_MAPPINGS: Final = (MappingProxyType, frozendict)

Container = Table[Any, Any] | Topic[Any] | Topics[Any]


def list_tables(value: Any) -> list[Table[Any, Any]]:
    """Return the tables in which a table or topic keeps its state, or an empty list for any other value."""
    family = value.family if isinstance(value, Topic) else value
    if isinstance(family, Topics):
        return [family.events, family.ranges, family.horizon]
    return [value] if isinstance(value, Table) else []


def order_containers(attributes: Mapping[str, Any], created: list[Container]) -> list[Container]:
    """Return an application's tables and topics, in the order in which snapshots number their tables.

    Those in attributes come first, in the order of their assignment, as in the snapshots of format 8.

    Args:
        attributes: The application's attributes.
        created: The tables and topics that its `__init__` has created.
    """
    containers = {id(value): value for value in attributes.values() if list_tables(value)}
    names = {list_tables(container)[0].name for container in containers.values()}
    # If an attribute has the same name, it is the same table, or a new version has replaced that one.
    return [*containers.values(), *(other for other in created if list_tables(other)[0].name not in names)]


class Helper:
    """A mutable object in which an application keeps tables, such as an instance of its own class or a list.

    Nothing replicates or undoes a change of the object itself, so it must stay as `__init__` has left it.
    """

    def __init__(self, path: str, value: Any) -> None:
        self.path = path
        self._value = value
        self._contents = _get_contents(value)

    def restore(self) -> bool:
        """Undo any change of the object, and return whether there was one."""
        value = self._value
        original = self._contents
        current = _get_contents(value)
        if list(current) == list(original) and all(map(is_, current.values(), original.values(), strict=True)):
            return False
        if isinstance(value, list):
            value[:] = original.values()
        elif isinstance(value, dict):
            value.clear()
            value.update(original)
        else:
            for name in current:
                object.__delattr__(value, name)
            for name, part in original.items():
                object.__setattr__(value, name, part)
        return True


def check_attributes(application: Application, attributes: Mapping[str, Any]) -> list[Helper]:
    """Check that an application can keep state only in its tables and topics, and find the helpers that hold some.

    Raises:
        TypeError: Some other attribute, of the class, the instance or a helper, can change.
    """
    for name, value in inspect.getmembers_static(type(application)):
        if list_tables(value):
            raise TypeError(f"{name} is a class attribute; create it in __init__")
        is_exempt = name.startswith("__") or name == "harmless_edits" or value is MetricsProvider.counts
        if not is_exempt and is_stateful(value):
            raise TypeError(
                f"class attribute {name} is mutable; keep state in a Table, and a constant in a tuple, a frozenset or "
                "a frozendict"
            )
    return _find_helpers(application, attributes)


def _find_helpers(application: Application, attributes: Mapping[str, Any]) -> list[Helper]:
    """Return the helpers in the attributes, or raise `TypeError` for a mutable object that holds no table."""
    helpers: list[Helper] = []
    visited = {id(application)}
    pending = list(attributes.items())
    while pending:
        path, value = pending.pop()
        if id(value) in visited or list_tables(value) or not is_stateful(value):
            continue
        visited.add(id(value))
        if not _holds_table(value, set()):
            raise TypeError(f"attribute {path} is mutable and would not be replicated; {STATE_HINT}")
        if not isinstance(value, (tuple, *_READ_ONLY_MAPPINGS)):
            helpers.append(Helper(path, value))
        pending += ((f"{path}.{name}", part) for name, part in _get_contents(value).items())
    return helpers


def check_derived_attribute(name: str, value: Any) -> None:
    """Raise `TypeError` if merely reading an attribute that `rebuild_indexes` assigns would change it."""
    if isinstance(value, defaultdict):
        raise TypeError(f"reading the defaultdict {name} would change it on one replica; use dict.setdefault")


def is_stateful(value: Any) -> bool:
    """Return whether a value can change, or can hold a table."""
    if isinstance(value, Enum | Index) or type(value).__name__.endswith("Logger"):
        return False
    if isinstance(value, _READ_ONLY_MAPPINGS):  # Whether these have a hash depends on the version of Python.
        return any(map(is_stateful, value.values()))
    if (
        type(value).__hash__ is None
        or isinstance(value, Iterator | cached_property | Topic)
        or hasattr(value, "cache_info")
    ):
        return True
    if isinstance(value, tuple):
        return any(map(is_stateful, value))
    parts = getattr(value, "__dict__", None)
    if parts is None or callable(value) or hasattr(value, "__get__") or inspect.ismodule(value):
        return any(map(list_tables, _get_contents(value).values()))
    is_frozen = any("__setattr__" in vars(base) for base in type(value).__mro__[:-1])
    return not is_frozen or any(map(is_stateful, parts.values()))


def _holds_table(value: Any, visited: set[int]) -> bool:
    if list_tables(value) or isinstance(value, Application):
        return True
    if id(value) in visited or inspect.ismodule(value) or inspect.isclass(value):
        return False
    visited.add(id(value))
    return any(_holds_table(part, visited) for part in _get_contents(value).values())


def _get_contents(value: Any) -> dict[Any, Any]:
    """Return the items of a sequence or a mapping, or the attributes of another object."""
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if isinstance(value, (dict, *_READ_ONLY_MAPPINGS)):
        return dict(value)
    contents = dict(getattr(value, "__dict__", {}))
    for base in type(value).__mro__:
        for name, slot in vars(base).items() if "__slots__" in vars(base) else ():
            if inspect.ismemberdescriptor(slot):
                with suppress(AttributeError):  # The slot is empty.
                    contents[name] = slot.__get__(value)
    return contents
