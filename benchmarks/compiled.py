"""Python that numba compiles, and the few system calls that it makes.

The load generator shares its cores with the systems that it measures: what it uses, they lack. Where numba is not
installed the same functions are interpreted, which is right and several times slower.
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
    """Compile `function` when it is first called. Other threads go on while it runs."""
    return function if numba is None else cast(Function, numba.njit(nogil=True)(function))


def how() -> str:
    """A sentence for reports."""
    return "load generator: " + ("interpreted" if numba is None else f"compiled by numba {numba.__version__}")


# System calls. A pointer is `array.ctypes.data`; -1 is an error.

_libc = ctypes.CDLL(None)


def c_function(function: Any, result: Any, *arguments: Any) -> Any:
    """Give a function of a C library its types."""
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
"""An epoll_event in words of 32 bits; the descriptor is the last but one. [epoll_event(3type)]"""
CLOCK_MONOTONIC: Final = 1
POLLOUT: Final = 4
MSG_NOSIGNAL: Final = 0x4000


@compiled
def now(clock: Numbers) -> float:
    """Seconds, as `time.perf_counter` has them. `clock`: two numbers to use."""
    clock_gettime(CLOCK_MONOTONIC, clock.ctypes.data)
    return clock[0] + clock[1] * 1e-9  # type: ignore[no-any-return]


# Bytes.


def table(rows: list[bytes]) -> Bytes:
    """Byte strings of one length as the rows of an array."""
    return np.stack([np.frombuffer(row, np.uint8) for row in rows])


def ragged(rows: list[bytes]) -> Bytes:
    """Byte strings of any length as the rows of an array, for `put_row`: each stands behind its length."""
    longest = max(map(len, rows))
    return table([len(row).to_bytes(4, "big") + row.ljust(longest, b"\0") for row in rows])


@compiled
def number_at(data: Bytes, at: int) -> int:
    """Four bytes, big-endian."""
    number = 0
    for i in range(at, at + 4):
        number = number << 8 | int(data[i])
    return number


@compiled
def put_number(out: Bytes, at: int, number: int) -> None:
    """The same the other way."""
    out[at] = number >> 24 & 255
    out[at + 1] = number >> 16 & 255
    out[at + 2] = number >> 8 & 255
    out[at + 3] = number & 255


@compiled
def put_row(out: Bytes, at: int, row: Bytes) -> int:
    """Copy a row of `ragged` to position `at`; return the position behind it."""
    for i in range(4, 4 + number_at(row, 0)):
        out[at] = row[i]
        at += 1
    return at


@compiled
def put_bytes(out: Bytes, at: int, data: Bytes) -> int:
    """Copy `data` to position `at`; return the position behind it."""
    for i in range(len(data)):  # a slice costs more than bytes as few as ours
        out[at + i] = data[i]
    return at + len(data)
