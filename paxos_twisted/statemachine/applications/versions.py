"""Application versions, which ensure that a log entry is always applied by the same code.

Each version is a subclass of the previous one. An epoch runs one version, which is recorded with the fingerprint of
its code wherever the epoch's data is stored. Because old rules stay in a class of their own, the fingerprint shows that
they were kept, which would not be possible with a condition inside `apply`. See `docs/application-upgrades.md`.
"""

import inspect
from collections.abc import Iterable
from functools import cache
from itertools import pairwise
from typing import Any, Final, get_args

from paxos_twisted.common.format_version import OLDEST_FORMAT
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.statemachine.applications.adapter import ApplicationAdapter
from paxos_twisted.statemachine.applications.application import Application
from paxos_twisted.statemachine.applications.fingerprint import is_custom, read_code
from paxos_twisted.statemachine.applications.interface_check import check_interfaces
from paxos_twisted.statemachine.applications.methods import list_upgrade_hooks
from paxos_twisted.statemachine.optional import Derived, Hosted, Upgradable
from paxos_twisted.statemachine.rules import STRICT_FORMAT, get_rules
from paxos_twisted.statemachine.state_machine import StateMachine, get_union_members
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.statemachine.tables.table_schema import check_extension

_GUIDE: Final = "See `paxosctl guide application-upgrades`"
_FRESH_HINT: Final = "To discard a local cluster's data while you experiment, run `paxoscluster up --fresh`"


class ApplicationVersionError(Exception):
    """Data belongs to a version of the application that the installed code does not implement."""


class InstalledVersions:
    """The versions that an application class and its base classes implement.

    Construction reads source files. Use `get_installed_versions`, which does so once per process.
    """

    def __init__(self, newest_class: type[StateMachine]) -> None:
        self._classes = _find_classes(newest_class)
        self.code = {
            number: read_code(cls.definition if issubclass(cls, Derived) else cls)
            for number, cls in self._classes.items()
        }
        """The code of each version, oldest first."""
        self._empty = {
            number: cls()
            for number, cls in self._classes.items()
            if issubclass(cls, ApplicationAdapter) and is_custom(cls.definition)
        }
        """An unused instance of each version of a custom `Application`."""
        number = newest_class.version
        self.newest = ApplicationVersion(number, self.code[number].fingerprint, self._get_schema(number))
        """The version of a new cluster."""
        self.supported = [
            ApplicationVersion(number, fingerprint)
            for number, code in self.code.items()
            # A node of release 0.6.0 knows only the full fingerprint, and the members must have one in common.
            for fingerprint in dict.fromkeys((code.fingerprint, code.full_fingerprint, *self._list_edited(number)))
        ]
        """All versions that this code can run, including those from before a harmless edit. They have no schema."""

    def _list_edited(self, number: int) -> list[str]:
        """Return the fingerprints that a version had before edits that its class declares to be harmless."""
        edits = self._classes[number].harmless_edits
        return [recorded for recorded, edited in edits.items() if self.code[number].has_fingerprint(edited)]

    def _get_schema(self, number: int) -> str:
        return self._empty[number].contract.digest if number in self._empty else ""

    def add_schema(self, version: ApplicationVersion, format_version: int) -> ApplicationVersion:
        """Return a supported version as a cluster of the given format records it."""
        schema = self._get_schema(version.number) if get_rules(format_version).records_schema else ""
        return ApplicationVersion(version.number, version.fingerprint, schema)

    def list_permission_forms(self, active_version: int) -> list[str] | None:
        """Return the permissions that the active version or a later one can require, or None if they are unknown.

        Users need those of a later version before the cluster switches to it, or they would be locked out meanwhile.
        """
        forms: list[str] = []
        for number, cls in self._classes.items():
            if number < active_version:
                continue
            if issubclass(cls, ApplicationAdapter):
                forms += (self._empty.get(number) or cls()).contract.permission_forms
            elif _declares_permissions(cls):
                forms += cls.permission_forms
            else:
                return None
        return forms

    def describe_incompatibility(self, version: ApplicationVersion | None) -> str:
        """Return the end of an error message if `version` is unsupported, or "" if it is supported or None."""
        if version is None:
            return ""
        number = version.number
        problem = f"requires application {version}"
        if number in self._classes and version.schema not in ("", self._get_schema(number)):
            # A node with the edit could propose a command that the others cannot decode, and they would all stop.
            return (
                f"{problem}, but the parameters, results, rows or events of class {self._classes[number].__name__} "
                f"have other types or names now{self._describe_mixin(number)}. That is never a harmless edit. Revert "
                f"it, and make the change in a subclass with `version = {number + 1}`, which can also add `Enum` "
                f"members. {_GUIDE}. {_FRESH_HINT}"
            )
        is_from_old_format = number in self._empty and not version.schema  # Later formats record the schema.
        is_edited = number not in self.code or not self.code[number].has_fingerprint(version.fingerprint)
        harm = is_from_old_format and is_edited and self._empty[number].indirect_tables.describe_misplaced_table()
        if harm:
            return (
                f"{problem}, but class {self._classes[number].__name__} now {harm}. That is not a harmless edit. "
                f"Revert it, and make the change in a subclass with `version = {number + 1}`. {_GUIDE}. {_FRESH_HINT}"
            )
        if not is_edited or ApplicationVersion(number, version.fingerprint) in self.supported:
            return ""
        if number > self.newest.number:
            return f"{problem}, but version {self.newest.number} is installed. Install the newer code. {_GUIDE}"
        if number not in self._classes:
            return (
                f"{problem}, which the installed code no longer contains. Restore the class of version {number} "
                f"unchanged, and define version {self.newest.number} as a subclass of it. {_GUIDE}"
            )
        name = self._classes[number].__name__
        actual = self.code[number].fingerprint
        return (
            f"{problem}, but class {name} or code that it uses was edited (fingerprint {actual}), which could change "
            f"earlier results. Revert the edit, and make the change in a subclass with `version = {number + 1}`. If "
            f'the edit cannot affect any result or state, add `harmless_edits = {{"{version.fingerprint}": '
            f'"{actual}"}}` to class {name} instead. {_GUIDE}. {_FRESH_HINT}{self._describe_mixin(number)}'
        )

    def _describe_mixin(self, number: int) -> str:
        """Return a remark if the class that counts as a version has no state, and may be meant as a mixin."""
        cls = self._classes[number]
        definition: Any = cls.definition if issubclass(cls, Derived) else None
        if number == self.newest.number or definition is None or definition.__init__ is not Application.__init__:
            return ""
        return (
            f" ({definition.__name__} counts as version {number}; if it is a mixin, it must not be an Application, or "
            "must follow the previous version among the base classes)"
        )

    def describe_obstacle(
        self, active: int, target: int, format_version: int, previous_format: int | None = None
    ) -> str:
        """Return why a cluster must not run a version in a format, or "" if it may.

        These mistakes cannot be refused when the class is loaded, because a cluster may have been running with them
        in format 8. It can continue, but its upgrade cannot be finalized until they are corrected.

        Args:
            active: The version that the cluster runs now. For a new cluster, this is `target`.
            target: The version to run.
            format_version: The format in which to run it.
            previous_format: The format in which the cluster runs now, if that is another one.
        """
        if format_version < STRICT_FORMAT and target != active:
            return f"another version needs format {STRICT_FORMAT}; upgrade all nodes, and finalize that upgrade"
        if target not in self._empty:
            return ""
        application = self._empty[target]
        name = application.definition.__name__
        is_strict = get_rules(format_version).separates_permissions
        if is_strict and (problem := application.contract.describe_ambiguous_permission()):
            return f"in class {name}, {problem}"
        if get_rules(format_version).isolates_methods and (tables := application.derived_tables):
            return (
                f"{name}.rebuild_indexes creates the table {tables[0]}, to which commands cannot write; "
                "use Table.add_index or a dictionary"
            )
        if get_rules(format_version).keeps_classes and (problem := application.describe_converted_initial_value()):
            return f"in {name}.__init__, {problem}. Writing the value that was stored is a harmless edit. {_GUIDE}"
        if get_rules(format_version).runs_upgrade_hooks and (failure := application.initial_hook_failure):
            return (
                f"an on_upgrade of {name} or of an earlier version fails on the empty tables of a new cluster. If it "
                f"is not meant as a hook, rename it as a harmless edit. {_GUIDE}\n{failure.text}"
            )
        active_tables = self._empty[active].indirect_tables if active in self._empty else None
        formats = previous_format or format_version, format_version
        if problem := application.indirect_tables.describe_obstacle(active_tables, *formats):
            return f"in class {name}, {problem}"
        is_replicated = get_rules(formats[0]).replicates_indirect_tables
        if active_tables and is_replicated and (missing := _find_missing_tables(active_tables.tables, application)):
            return f"class {name} must keep the name and types of the table {missing[0]!r}. {_GUIDE}"
        for old, new in pairwise(each for number, each in self._empty.items() if active <= number <= target):
            used = new.initial_accesses - old.initial_accesses
            inherited = [table.name for table in old.tables() if table.name in used]
            if inherited and not list_upgrade_hooks(new.definition, old.version):
                return (
                    f"{new.definition.__name__}.__init__ uses the table {inherited[0]!r}, but runs on empty tables "
                    f"that the upgrade then replaces; move that code to on_upgrade. {_GUIDE}"
                )
        return ""

    def switch(
        self,
        application: StateMachine,
        version: ApplicationVersion,
        *,
        has_rows: bool = True,
        format_version: int | None = None,
    ) -> StateMachine:
        """Return an instance of `version`, which replaces `application`.

        A later version takes over the rows. An earlier one starts empty, ready for older data to be loaded.
        `has_rows` is False if the state has been discarded. The indexes are then left to the loading of the next one,
        because the application may rely on a row that every real state has. The new instance gets
        `format_version`, which defaults to the format of `application`.

        Raises:
            ApplicationVersionError: The version is unsupported.
        """
        if problem := self.describe_incompatibility(version):
            raise ApplicationVersionError(f"the data {problem}")
        if version.number == application.version:
            return application
        successor = self._classes[version.number]()
        successor.name = application.name
        successor.format = format_version or application.format
        if isinstance(application, Hosted) and isinstance(successor, Hosted):
            successor.get_user_name = application.get_user_name
        if version.number > application.version:
            assert isinstance(successor, Upgradable)
            successor.take_over(application)
            if has_rows:
                successor.rebuild_indexes()
        return successor


_load_versions = cache(InstalledVersions)


def get_installed_versions(application: StateMachine) -> InstalledVersions:
    """Return the versions up to that of `application`."""
    return _load_versions(type(application))


def check_version_history(newest_class: type[StateMachine]) -> None:
    """Check that each version can take over the rows, cached results and retried requests of its predecessor.

    Raises:
        TypeError: A version lacks an optional interface that it uses.
        ValueError: A version number is invalid, or a version removes or changes something that must be kept.
    """
    classes = _find_classes(newest_class).values()
    for cls in classes:
        if not issubclass(cls, Derived):
            check_interfaces(cls)
    for old_class, new_class in pairwise(classes):
        if not issubclass(new_class, Upgradable):
            raise ValueError(f"{new_class.__name__} has a version, so it must inherit from Upgradable")
        old = old_class()
        new = new_class()
        old.format = OLDEST_FORMAT  # Whether its other tables have rows to keep is left to `describe_obstacle`.
        old_ops = {*get_union_members(old.op_type)}
        is_kept = {
            "all operation types": old_ops <= {*get_union_members(new.op_type)},
            "all result types": {*get_union_members(old.result_type)} <= {*get_union_members(new.result_type)},
            "the read types": old_ops & {*old.read_types} == old_ops & {*new.read_types},
            "the names and types of the tables": not _find_missing_tables(old.tables(), new),
        }
        if missing := " and ".join(aspect for aspect in is_kept if not is_kept[aspect]):
            raise ValueError(f"{new_class.__name__} must keep {missing} of {old_class.__name__}. {_GUIDE}")


def _declares_permissions(cls: type[StateMachine]) -> bool:
    """Return whether `permission_forms` is as recent as the methods that require permissions."""
    for base in cls.__mro__:
        if "permission_forms" in vars(base):
            return True
        if vars(base).keys() & {"required_permissions", "result_permissions", "attach_users"}:
            break
    return False


def _find_missing_tables(old_tables: Iterable[Table[Any, Any]], successor: StateMachine) -> list[str]:
    """Return the names of the tables whose rows a later version cannot take over."""
    new_tables = {table.name: table for table in successor.tables()}
    return [
        old.name for old in old_tables if not (old.name in new_tables and _can_take_over(new_tables[old.name], old))
    ]


def _can_take_over(new: Table[Any, Any], old: Table[Any, Any]) -> bool:
    new_key, new_row = get_args(new.row_type)
    old_key, old_row = get_args(old.row_type)
    try:
        if new_row != old_row:
            check_extension(old_row, new_row)
    except TypeError:
        return False
    return bool(new_key == old_key)


def _find_classes(newest_class: type[StateMachine]) -> dict[int, type[StateMachine]]:
    """Return the most derived class of each version, oldest first."""
    classes: dict[int, type[StateMachine]] = {}
    for cls in reversed(newest_class.__mro__):
        is_complete = not inspect.isabstract(cls) and hasattr(cls, "op_type")
        if issubclass(cls, StateMachine) and (is_complete or cls is newest_class):
            minimum = max(classes, default=1)
            if type(cls.version) is not int or cls.version < minimum:
                raise ValueError(f"{cls.__name__}.version must be an integer of at least {minimum}: {cls.version!r}")
            classes[cls.version] = cls
    return classes
