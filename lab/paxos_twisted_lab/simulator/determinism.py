"""Detection of an application's calls to clocks and random number generators.

Comparing replicas is not enough. They share one process and run within a millisecond, so they usually agree.
"""

import os
import random
import sys
import time
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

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
    sys.setprofile(observe)
    try:
        result = function()
    finally:
        sys.setprofile(previous)
    return result, uses[0] if uses else ""
