"""Detection of an application's calls to clocks and random number generators.

Comparing replicas is not enough. They share one process and run within a millisecond, so they usually agree.
"""

import ast
import gc
import inspect
import os
import random
import sys
import time
import uuid
from collections.abc import Callable
from functools import reduce
from types import FrameType
from typing import Any, Final, cast

from paxos_twisted.common.caching import cache_by_class

_CLOCKS: Final = ("time", "monotonic", "perf_counter", "process_time", "clock_gettime")
_FUNCTIONS: Final = frozenset(
    (
        *(getattr(time, name + unit) for name in _CLOCKS for unit in ("", "_ns")),
        time.localtime,
        time.ctime,
        os.urandom,
        random.random,
        random.getrandbits,
    )
)
_METHODS: Final = frozenset(("datetime.now", "datetime.utcnow", "datetime.today", "date.today"))
_DEFAULT_TIME_CALLS: Final = ((time.gmtime, 0), (time.asctime, 0), (time.strftime, 1))

_LOGGING_MODULES: Final = ("logging", "twisted.logger")
"""Modules that read the clock without affecting the application."""


def watch_for_nondeterminism(function: Callable[[], Any]) -> tuple[Any, str]:
    """Call a function, and return its result and a description of its first use of a clock or randomness, or ""."""
    uses: list[str] = []

    def observe(frame: FrameType, event: str, callee: Any) -> None:
        if event == "c_call" and (callee in _FUNCTIONS or getattr(callee, "__qualname__", "") in _METHODS):
            while (module := frame.f_globals.get("__name__", "")).partition(".")[0] in sys.stdlib_module_names:
                if module.startswith(_LOGGING_MODULES) or frame.f_back is None:
                    return
                frame = frame.f_back
            if not module.startswith(_LOGGING_MODULES):
                uses.append(f"{frame.f_code.co_filename}:{frame.f_lineno} uses {callee.__qualname__}()")

    previous = sys.getprofile()
    # A collection runs other code's finalizers and callbacks, for whose use of a clock the function would be blamed.
    was_collecting = gc.isenabled()
    gc.disable()
    sys.setprofile(observe)
    try:
        result = function()
    finally:
        sys.setprofile(previous)
        if was_collecting:
            gc.enable()
    return result, uses[0] if uses else ""


@cache_by_class
def scan_for_nondeterminism(definition: type) -> str:
    """Describe the first use in an application's source that running a method cannot reveal, or return "".

    These are the uses in defaults, constants and `__init__`, and calls that read the clock if an argument is missing.
    """
    module = sys.modules[definition.__module__]
    try:
        statements = {_get_name(node): node for node in ast.parse(inspect.getsource(module)).body}
    except OSError, TypeError:  # The source is not available.
        return ""
    pending: list[tuple[ast.AST, bool]] = [(ast.Name(definition.__name__), True)]
    while pending:
        node, is_startup = pending.pop()
        if isinstance(node, ast.Name) and node.id in statements:
            pending.append((statements.pop(node.id), True))
        elif isinstance(node, ast.Call):
            name = ast.unparse(node.func)
            callee: Any = reduce(lambda owner, part: getattr(owner, part, None), name.split("."), cast(Any, module))
            if (is_startup and _is_nondeterministic(callee)) or (callee, len(node.args)) in _DEFAULT_TIME_CALLS:
                return f"{module.__file__}:{node.lineno} uses {name}()"
        body = node.body if isinstance(node, ast.FunctionDef) and node.name != "__init__" else ()
        pending += ((child, is_startup and child not in body) for child in ast.iter_child_nodes(node))
    return ""


def _get_name(statement: ast.stmt) -> str:
    match statement:
        case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
            return ast.unparse(target)
    return getattr(statement, "name", "")


def _is_nondeterministic(callee: Any) -> bool:
    is_random = getattr(callee, "__self__", None) is cast(Any, random.random).__self__ or callee is uuid.uuid4
    return is_random or callee in tuple(_FUNCTIONS) or getattr(callee, "__qualname__", "") in _METHODS
