"""JIT compilation with numba, and the system calls and buffer helpers that compiled code uses.

The load generator shares CPU cores with the systems under test, so it must be cheap. Without numba, the same functions
run in the interpreter, several times more slowly.
"""

import ctypes
import platform
from collections.abc import Callable
from typing import Any, Final, TypeVar, cast

import numpy as np
import numpy.typing as npt

try:
    import numba
except ImportError:
    numba = None

Bytes = npt.NDArray[np.uint8]
Numbers = npt.NDArray[np.int64]

Function = TypeVar("Function", bound=Callable[..., Any])


def compiled(function: Function) -> Function:
    """Compile `function` on its first call, if numba is installed. Compiled code releases the GIL."""
    return function if numba is None else cast(Function, numba.njit(nogil=True)(function))


def how() -> str:
    """Return a report line that states whether the load generator is compiled."""
    return "load generator: " + ("interpreted" if numba is None else f"compiled by numba {numba.__version__}")


# System calls. Pass pointers as `array.ctypes.data`. A result of -1 indicates an error.

_libc = ctypes.CDLL(None)


def c_function(function: Any, result: Any, *arguments: Any) -> Any:
    """Set the result and argument types of a ctypes function, and return it."""
    function.restype, function.argtypes = result, arguments
    return function


epoll_wait: Final = c_function(
    _libc.epoll_wait, ctypes.c_int, ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.c_int
)
recv: Final = c_function(_libc.recv, ctypes.c_ssize_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
send: Final = c_function(_libc.send, ctypes.c_ssize_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
poll: Final = c_function(_libc.poll, ctypes.c_int, ctypes.c_void_p, ctypes.c_ulong, ctypes.c_int)
clock_gettime: Final = c_function(_libc.clock_gettime, ctypes.c_int, ctypes.c_int, ctypes.c_void_p)

EVENT_WORDS: Final = 3 if platform.machine() == "x86_64" else 4
"""Size of `struct epoll_event` in 32-bit words. The descriptor is in the second-to-last word. [epoll_event(3type)]"""
CLOCK_MONOTONIC: Final = 1
POLLOUT: Final = 4
MSG_NOSIGNAL: Final = 0x4000


@compiled
def now(clock: Numbers) -> float:
    """Return the monotonic time in seconds, using the two-element array `timespec` as scratch space."""
    clock_gettime(CLOCK_MONOTONIC, clock.ctypes.data)
    return clock[0] + clock[1] * 1e-9  # type: ignore[no-any-return]


# Buffer helpers


def table(rows: list[bytes]) -> Bytes:
    """Pack byte strings of equal length into a two-dimensional array."""
    return np.stack([np.frombuffer(row, np.uint8) for row in rows])


def ragged(rows: list[bytes]) -> Bytes:
    """Pack byte strings of any length into an array of padded, length-prefixed rows for `put_row`."""
    longest = max(map(len, rows))
    return table([len(row).to_bytes(4, "big") + row.ljust(longest, b"\0") for row in rows])


@compiled
def number_at(data: Bytes, at: int) -> int:
    """Read a big-endian 32-bit integer."""
    number = 0
    for i in range(at, at + 4):
        number = number << 8 | int(data[i])
    return number


@compiled
def put_number(out: Bytes, at: int, number: int) -> None:
    """Write a big-endian 32-bit integer."""
    out[at] = number >> 24 & 255
    out[at + 1] = number >> 16 & 255
    out[at + 2] = number >> 8 & 255
    out[at + 3] = number & 255


@compiled
def put_row(out: Bytes, at: int, row: Bytes) -> int:
    """Copy the payload of a `pack_ragged` row to `offset`, and return the end offset."""
    for i in range(4, 4 + number_at(row, 0)):
        out[at] = row[i]
        at += 1
    return at


@compiled
def put_bytes(out: Bytes, at: int, data: Bytes) -> int:
    """Copy `data` to `offset`, and return the end offset."""
    for i in range(len(data)):  # For short inputs, a loop is faster than slice assignment.
        out[at + i] = data[i]
    return at + len(data)
