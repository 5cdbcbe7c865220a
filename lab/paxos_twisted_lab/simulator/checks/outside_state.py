"""Detection of methods that keep state outside an application's tables, in a variable, a class attribute or a cache.

Comparing replicas cannot reveal that. They share one process, and with it the variable, which even survives their
restarts. The variables are therefore compared before and after a method. Other changes are the test's own.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from importlib import import_module
from typing import Any, Final

import msgspec

from paxos_twisted.statemachine.applications.adapter import ApplicationAdapter
from paxos_twisted.statemachine.applications.attributes import STATE_HINT
from paxos_twisted.statemachine.applications.fingerprint import read_code
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted_lab.simulator.checks.object_graph import Snapshot

_DYNAMIC_ACCESS: Final = ("globals", "eval", "exec")
"""Functions through which code can use a variable without naming it."""


class _ModuleVariables:
    """The variables of an application's own modules, with their classes and functions."""

    def __init__(self, definition: type) -> None:
        self._used = read_code(definition).variables
        self._package = definition.__module__.partition(".")[0]
        self._roots: dict[str, Any] = {definition.__qualname__: definition}
        for name in self._used:
            # A module that a method imports could otherwise be changed before it is first seen.
            with suppress(Exception):  # If the method needs the module, it will report the error.
                self._roots[name] = import_module(name)
        self.snapshot = self.take_snapshot(self._roots)

    def refresh(self) -> None:
        self.snapshot = self.take_snapshot(self._roots)

    def take_snapshot(self, variables: Mapping[str, Any], known: Snapshot | None = None) -> Snapshot:
        return Snapshot(variables, self._is_own_module, self._is_used, known)

    def _is_used(self, module: str, variable: str) -> bool:
        """Return whether a method can reach a variable.

        A test's module has others, such as an HTTP client, which another thread may change while a method runs.
        """
        names = self._used.get(module)
        return names is None or variable in names or not names.isdisjoint(_DYNAMIC_ACCESS)

    def _is_own_module(self, name: str) -> bool:
        return name in self._used or str(name).partition(".")[0] == self._package


_get_module_variables = lru_cache(maxsize=1)(_ModuleVariables)
"""Consecutive tests of a class share a snapshot, because taking one of a large constant is slow."""


class OutsideStateCheck:
    """The check of all instances of a custom application in one simulation.

    Args:
        definition: The class of the newest version.
    """

    def __init__(self, definition: type) -> None:
        self.problem = ""
        """A description of the first change. An exception would pass for one of the application, and be handled."""
        self._variables = _get_module_variables(definition)
        self._checked: Counter[tuple[bytes, int]] = Counter()  # The executions of each call and time.
        self._is_checking = False

    def watch(self, application: StateMachine) -> None:
        """Check the methods and hooks that a replica runs from now on."""
        assert isinstance(application, ApplicationAdapter)
        executions: Counter[tuple[bytes, int]] = Counter()

        def run_operation(run: Callable[..., Any], op: Any, *args: Any, **kwargs: Any) -> Any:
            if not application.is_read(op):
                # A command does the same on every replica, so only its first execution is worth the time.
                key = msgspec.msgpack.encode(op), application.time_ms
                executions[key] += 1
                if executions[key] <= self._checked[key]:
                    return run(op, *args, **kwargs)
                self._checked[key] += 1
            with self.checking(application, application.describe(op)):
                return run(op, *args, **kwargs)

        def run_hook(run: Callable[..., Any], *args: Any) -> Any:
            with self.checking(application, run.__name__):
                return run(*args)

        for name in "apply", "fire_timer":
            vars(application).setdefault(name, partial(run_operation, getattr(application, name)))
        for name in "on_upgrade", "rebuild_indexes":
            vars(application).setdefault(name, partial(run_hook, getattr(application, name)))

    @contextmanager
    def checking(self, application: ApplicationAdapter, call: str) -> Iterator[None]:
        """Set `problem` if a block, which runs the call with the given description, changes a variable."""
        if self._is_checking or self.problem:
            yield
            return
        variables = self._variables
        if variables.snapshot.find_change() is not None:
            variables.refresh()
        # An attribute cannot be assigned, but a closure in it can have variables, and a descriptor can add another.
        attributes = {f"self.{name}": value for name, value in application.fixed_attributes.items()}
        instance = variables.take_snapshot(attributes, variables.snapshot)
        names = {*vars(application.application), "counts"}
        self._is_checking = True
        try:
            yield
        finally:
            self._is_checking = False
            added = [f"self.{name}" for name in vars(application.application) if name not in names]
            if variable := variables.snapshot.find_change() or instance.find_change() or next(iter(added), ""):
                self.problem = (
                    f"{application.definition.__name__}: `{call}` changed {variable}, which is not replicated and "
                    f"would be lost in a restart; {STATE_HINT}"
                )
