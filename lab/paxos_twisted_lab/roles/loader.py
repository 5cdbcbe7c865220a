"""Loading and calling of custom roles, with errors that point to the student's code."""

import inspect
import signal
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, redirect_stdout
from difflib import get_close_matches
from functools import partial
from types import FrameType
from typing import Any, Final, NamedTuple, TextIO

from paxos_twisted.consensus.multipaxos import (
    NOOP,
    Accept,
    Acceptor,
    Decision,
    Learn,
    Learner,
    Prepare,
    Promise,
    Proposer,
    Vote,
)
from paxos_twisted.protocol.command import split_run
from paxos_twisted_lab.user_code.script import Script, make_excerpt

HANDLERS: Final[dict[type, tuple[str, ...]]] = {
    Acceptor: ("handle_prepare", "handle_accept"),
    Proposer: ("handle_promise",),
    Learner: ("handle_learn",),
}
"""The built-in roles, each with the methods that its replacement needs."""

FIELDS: Final[dict[type, tuple[str, ...]]] = {
    Prepare: ("sender", "slot", "crnd"),
    Promise: ("to", "sender", "rnd", "votes"),
    Vote: ("slot", "vrnd", "vval"),
    Accept: ("sender", "slot", "rnd", "values"),
    Learn: ("sender", "slot", "rnd", "values"),
    Decision: ("value", "slot"),
}
"""The fields that the skeleton documents. The others belong to the engine."""

HANDLER_TIMEOUT_S: Final = 3
IMPORT_TIMEOUT_S: Final = 15
WATCHDOG_INTERVAL_S: Final = 0.1

MEMORY_BYTES_MAX: Final = 4 * 1024**3
"""The limit for all processes of a check together."""


class RoleError(Exception):
    """A custom role cannot be loaded, has failed, or has returned something that a node cannot act on.

    Args:
        text: The explanation.
        message: The message that the role was handling, whose slot and round a trace should show.
    """

    def __init__(self, text: str, message: Any = None) -> None:
        super().__init__(text)
        self.slots = (message.slot,) if isinstance(message, Accept | Learn) else ()
        self.rounds = () if message is None else (message.crnd if isinstance(message, Prepare) else message.rnd,)


class _TimedOut(BaseException):
    """The watchdog has interrupted a call. A student's `except Exception` does not catch this."""


class CustomRole(NamedTuple):
    """The class `cls`, loaded from `script`, which replaces the role `built_in`. Use it only on the main thread."""

    built_in: type
    cls: type
    script: Script

    @property
    def reference(self) -> CustomRole:
        """The built-in role, which has the same interface."""
        return self._replace(cls=self.built_in)

    def create(self, *arguments: int, **attributes: int) -> Any:
        """Create an instance and set `attributes` on it.

        Raises:
            RoleError: The constructor failed or timed out.
        """

        def construct(_: None) -> Any:
            instance = self.cls(*arguments)
            for name, value in attributes.items():
                setattr(instance, name, value)
            return instance

        return _call_each(self.script, construct, [None], HANDLER_TIMEOUT_S)[0]

    def handle(self, instance: Any, messages: Iterable[Any]) -> list[Any]:
        """Pass each message to its handler, and return the results.

        Raises:
            RoleError: A handler failed or timed out.
        """
        return _call_each(self.script, partial(_dispatch, instance), messages, HANDLER_TIMEOUT_S)

    def reject(self, message: Any, result: Any, reason: str) -> RoleError:
        """Return the error for an unusable result."""
        call = f"{self.cls.__name__}.{get_handler_name(message)}({abbreviate(message)})"
        return RoleError(f"{call} returned {abbreviate(result)}, but {reason}.", message)


def load_roles(script: Script) -> list[CustomRole]:
    """Run a file, and return the roles that it defines or imports from neighboring files.

    Raises:
        RoleError: The file fails to run, has no role, has two classes for one role, or lacks a handler.
    """
    path = script.path
    namespace = _call_each(script, lambda _: _run_file(script), [None], IMPORT_TIMEOUT_S)[0]
    classes = {value for value in namespace.values() if inspect.isclass(value) and value not in HANDLERS}
    roles: list[CustomRole] = []
    for built_in, handlers in HANDLERS.items():
        candidates = {cls for cls in classes if hasattr(cls, handlers[0])} or {
            cls for cls in classes if cls.__name__ == built_in.__name__ or _find_misspelling(cls, handlers[0])
        }
        candidates -= {base for cls in candidates for base in cls.__mro__[1:]}
        if len(candidates) > 1:
            names = " and ".join(sorted(cls.__name__ for cls in candidates))
            raise RoleError(f"{path} has more than one {built_in.__name__.lower()}: {names}")
        for cls in candidates:
            if any(role.cls is cls for role in roles):
                raise RoleError(f"{path}: {cls.__name__} has the handlers of several roles; write one class for each")
            _check_methods(script, cls, built_in)
            roles.append(CustomRole(built_in, cls, script))
    if not roles:
        raise RoleError(f"{path} has no acceptor, proposer or learner class; to start one, run: paxossim skeleton")
    return roles


def _run_file(script: Script) -> dict[str, Any]:
    """Run a file, and forget the neighbors that it imports so that the next call starts afresh."""
    directory = script.path.resolve().parent
    known = set(sys.modules)
    sys.path.insert(0, str(directory))
    try:
        return script.run("custom_roles")
    finally:
        sys.path.remove(str(directory))
        if str(directory) not in sys.path:
            sys.path.append(str(directory))  # A handler may import a neighbor too.
        for name in set(sys.modules) - known:
            if (directory / f"{name}.py").exists():
                del sys.modules[name]


def _find_misspelling(cls: type, handler: str) -> str:
    return "".join(get_close_matches(handler, set(dir(cls)) - {handler}, 1, 0.85))


def _check_methods(script: Script, cls: type, built_in: type) -> None:
    """Raise `RoleError` if a handler is missing, or if the class has a method that it wrongly expects to be called."""
    path = script.path
    overridden = {name for name in dir(built_in) if getattr(cls, name, None) not in (None, getattr(built_in, name))}
    for handler in set(HANDLERS[built_in]) - overridden:
        if similar := _find_misspelling(cls, handler):
            raise RoleError(f"{path}: the node never calls {cls.__name__}.{similar}; did you mean {handler}?")
        if not hasattr(cls, handler):
            raise RoleError(f"{path}: {cls.__name__} has no method {handler}")
    ignored = [name for name in overridden - set(HANDLERS[built_in]) if not name.startswith("_")]
    if ignored and issubclass(cls, built_in):
        raise RoleError(f"{path}: the node never calls {cls.__name__}.{min(ignored)}; only handlers can be replaced")


@contextmanager
def redirect_output(stream: TextIO) -> Iterator[None]:
    """Send what custom roles print to `stream`, and make `breakpoint()` fail, since its prompt would be invisible."""

    def refuse(*_arguments: Any, **_options: Any) -> None:
        raise RuntimeError("remove this breakpoint, or run: paxossim --roles FILE replay 1")

    previous_hook, sys.breakpointhook = sys.breakpointhook, refuse
    try:
        with redirect_stdout(stream):
            yield
    finally:
        sys.breakpointhook = previous_hook


def get_handler_name(message: Any) -> str:
    """Return the name of the method that handles `message`."""
    return f"handle_{type(message).__name__.lower()}"


def _dispatch(instance: Any, message: Any) -> Any:
    """Call a handler. The built-in roles return lists of decisions and runs of no-ops, so unpack those."""
    result = getattr(instance, get_handler_name(message))(message)
    if type(result) is list and type(message) is Learn and len(result) <= 1:
        return result[0] if result else None
    if type(result) is list and isinstance(instance, Proposer):
        return [single for accept in result for single in split_accept(accept)]
    return result


def split_accept(accept: Accept) -> list[Accept]:
    """Return one Accept for each slot of a run."""
    values = [accept.values] if accept.count == 1 else split_run(accept.values, accept.count)
    return [Accept(accept.sender, slot, accept.rnd, value) for slot, value in enumerate(values, accept.slot)]


def _call_each(script: Script, function: Callable[[Any], Any], messages: Iterable[Any], timeout_s: float) -> list[Any]:
    """Call `function` on each message, and raise `RoleError` if a call fails or takes longer than `timeout_s`.

    The watchdog counts signals instead of reading a clock, so it does not blame a process that was paused.
    """
    ticks = 0
    message = None
    results = []

    def on_alarm(_signum: int, frame: FrameType | None) -> None:
        nonlocal ticks
        is_debugging = any(caller.f_globals.get("__name__") == "bdb" for caller, _ in traceback.walk_stack(frame))
        ticks += not is_debugging
        if ticks * WATCHDOG_INTERVAL_S >= timeout_s:
            raise _TimedOut(f"still running after {timeout_s:g} s; is this an endless loop?")

    previous_handler = signal.signal(signal.SIGALRM, on_alarm)
    previous_timer = signal.setitimer(signal.ITIMER_REAL, WATCHDOG_INTERVAL_S, WATCHDOG_INTERVAL_S)
    try:
        try:
            for message in messages:
                ticks = 0
                results.append(function(message))
        finally:
            signal.setitimer(signal.ITIMER_REAL, *previous_timer)
            signal.signal(signal.SIGALRM, previous_handler)
    except (Exception, SystemExit, _TimedOut) as error:
        raise RoleError(_describe_error(script, error), message) from None
    return results


def _describe_error(script: Script, error: BaseException) -> str:
    if isinstance(error, NotImplementedError):
        return script.describe_error(error, "not implemented yet; to use the built-in role for now, delete the class")
    return script.describe_error(error, str(error) if isinstance(error, _TimedOut) else "")


def format_message(value: Any) -> str:
    """Format a message or a handler's result as the code that creates it. Equivalent results give the same text."""
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(format_message, value))}]"
    if type(value) in FIELDS:
        fields = (f"{name}={format_message(getattr(value, name))}" for name in FIELDS[type(value)])
        return f"{type(value).__name__}({', '.join(fields)})"
    return "NOOP" if value == NOOP else repr(value)


def abbreviate(value: Any) -> str:
    """Return the start of `format_message(value)`."""
    return make_excerpt(format_message(value))
