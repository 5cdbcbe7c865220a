"""Control over the stack that the interpreter's C code may use, and a way to notice that a stack has overflowed.

Python has two limits. `sys.setrecursionlimit` counts the frames of Python functions. C code, such as `json.loads`,
`repr` or the comparison of two lists, raises `RecursionError` when it nears the end of the thread's own stack. That
depends on `ulimit -s`, and only the C API can move it.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial
from types import CodeType
from typing import Any, Final
lazy import ctypes
lazy import threading

_THREAD_STACK_BYTES: Final = 8 * 2**20
"""The stack of a new thread. The C library may instead reuse a larger one, so this cannot serve as a limit."""

_ATTRIBUTES_BYTES: Final = 256
"""More than the size of `pthread_attr_t` on any platform."""

_FREE_TOOL_IDS: Final = (4, 3)
"""The IDs that `sys.monitoring` does not set aside for debuggers, coverage, profilers or optimizers."""


def is_stack_overflow(error: BaseException) -> bool:
    """Return whether an exception reports an exhausted stack. Python's parser, as in `ast.parse`, has its own."""
    if type(error) is MemoryError:
        return any(type(text) is str and text.startswith("Parser stack overflowed") for text in error.args)
    return isinstance(error, RecursionError)


class StackLimit:
    """A limit on the native stack of the thread that creates it.

    Args:
        size_bytes: How much the thread may use, counted from the start of its stack.
    """

    def __init__(self, size_bytes: int) -> None:
        api = ctypes.pythonapi
        pointer = ctypes.c_void_p
        thread = pointer(ctypes.PYFUNCTYPE(pointer)(("PyThreadState_Get", api))())
        top, available_bytes = _find_stack()
        size_bytes = min(size_bytes, available_bytes)
        start = pointer(top - size_bytes)  # Stacks grow downward.
        self.impose = partial(api.PyUnstable_ThreadState_SetStackProtection, thread, start, ctypes.c_size_t(size_bytes))
        """Start to enforce the limit."""
        self.lift = partial(api.PyUnstable_ThreadState_ResetStackProtection, thread)
        """Let the thread use its whole stack again."""


def _find_stack() -> tuple[int, int]:
    """Return the highest address and the size of this thread's stack."""
    libc = ctypes.CDLL(None)
    libc.pthread_self.restype = ctypes.c_void_p
    thread = ctypes.c_void_p(libc.pthread_self())
    if sys.platform == "darwin":
        libc.pthread_get_stackaddr_np.restype = ctypes.c_void_p
        libc.pthread_get_stacksize_np.restype = ctypes.c_size_t
        return libc.pthread_get_stackaddr_np(thread), libc.pthread_get_stacksize_np(thread)
    attributes = ctypes.create_string_buffer(_ATTRIBUTES_BYTES)
    if error := libc.pthread_getattr_np(thread, attributes):
        raise OSError(error, "cannot find the stack of this thread")
    bottom = ctypes.c_size_t()
    size = ctypes.c_size_t()
    libc.pthread_attr_getstack(attributes, ctypes.byref(bottom), ctypes.byref(size))
    libc.pthread_attr_destroy(attributes)
    return bottom.value + size.value, size.value


class Stacks:
    """The stacks of this process. Create one instance, because it claims a tool ID of `sys.monitoring` for good.

    Args:
        limit_bytes: The size of `get_limit`.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.lock = threading.RLock()
        """Hold this while you change the recursion limit, which all threads share."""
        self._limit_bytes = limit_bytes
        self._per_thread = threading.local()
        self._other_exceptions = 0
        self._overflows = 0
        self._tool_id = next(each for each in _FREE_TOOL_IDS if sys.monitoring.get_tool(each) is None)
        # In the deepest frame, the stack has no room to call the observer. The wrapper is written in C, and counts
        # each attempt. An overflow is thus any attempt that the observer has not recorded as another exception.
        self._observer = lru_cache(maxsize=0)(self._observe)
        sys.monitoring.use_tool_id(self._tool_id, __name__)
        sys.monitoring.register_callback(self._tool_id, sys.monitoring.events.RAISE, self._observer)
        sys.monitoring.set_events(self._tool_id, sys.monitoring.events.RAISE)

    def _observe(self, code: CodeType, offset: int, error: BaseException) -> None:
        if not is_stack_overflow(error):
            self._other_exceptions += 1

    def has_overflowed(self) -> bool:
        """Return whether a stack has overflowed since the last call, even if the exception was caught."""
        previous = self._overflows
        self._overflows = self._observer.cache_info().misses - self._other_exceptions
        return self._overflows != previous

    def get_limit(self) -> StackLimit:
        """Return the limit for this thread."""
        try:
            return self._per_thread.limit  # type: ignore[no-any-return]
        except AttributeError:
            self._per_thread.limit = limit = StackLimit(self._limit_bytes)
            return limit

    def run_on_new_stack[T](self, function: Callable[[], T], size_bytes: int, frames: int) -> T:
        """Call a function with exactly this much stack, whatever the process has done before. The caller waits."""
        results: list[T] = []
        errors: list[BaseException] = []

        def run() -> None:
            try:
                StackLimit(size_bytes).impose()
                results.append(function())
            except BaseException as error:
                errors.append(error)

        with self.lock, self._without_specialization():
            outer_frames = sys.getrecursionlimit()
            outer_bytes = threading.stack_size(_THREAD_STACK_BYTES)
            sys.setrecursionlimit(frames)
            try:
                thread = threading.Thread(target=run, name="new-stack", daemon=True)
                try:
                    thread.start()
                except RuntimeError as error:  # Another host may have a thread to spare.
                    raise MemoryError(str(error)) from error
                thread.join()
            finally:
                threading.stack_size(outer_bytes)
                sys.setrecursionlimit(outer_frames)
                self.has_overflowed()  # The next caller must not take these overflows for its own.
        if errors:
            raise errors.pop()
        return results[0]

    @contextmanager
    def _without_specialization(self) -> Iterator[Any]:
        """Make the interpreter run each instruction in its generic form, as it does while instructions are monitored.

        It otherwise specializes the code that has run often. A call of a class or a property then takes another amount
        of both stacks, so a node that has just restarted would overflow at another depth than its peers.
        """
        events = sys.monitoring.events
        sys.monitoring.set_events(self._tool_id, events.RAISE | events.INSTRUCTION)
        try:
            yield
        finally:
            sys.monitoring.set_events(self._tool_id, events.RAISE)
