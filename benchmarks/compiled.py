"""JIT compilation with numba, and the system calls and buffer helpers that compiled code uses.

The load generator shares CPU cores with the systems under test, so it must be cheap. Without numba, the same functions
run in the interpreter, several times more slowly.
"""

import ctypes
import platform
from collections.abc import Callable
from typing import Any, Final, cast

import numpy as np
import numpy.typing as npt

try:
    import numba
except ImportError:
    numba = None

ByteArray = npt.NDArray[np.uint8]
IntArray = npt.NDArray[np.int64]


def compiled[Function: Callable[..., Any]](function: Function) -> Function:
    """Compile `function` on its first call, if numba is installed. Compiled code releases the GIL."""
    return function if numba is None else cast(Function, numba.njit(nogil=True)(function))


def describe_compiler() -> str:
    """Return a report line that states whether the load generator is compiled."""
    return "load generator: " + ("interpreted" if numba is None else f"compiled by numba {numba.__version__}")


# System calls. Pass pointers as `array.ctypes.data`. A result of -1 indicates an error.

_libc = ctypes.CDLL(None)


def declare_c_function(function: Any, result: Any, *arguments: Any) -> Any:
    """Set the result and argument types of a ctypes function, and return it."""
    function.restype, function.argtypes = result, arguments
    return function


epoll_wait: Final = declare_c_function(
    _libc.epoll_wait, ctypes.c_int, ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.c_int
)
recv: Final = declare_c_function(
    _libc.recv, ctypes.c_ssize_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
)
send: Final = declare_c_function(
    _libc.send, ctypes.c_ssize_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
)
poll: Final = declare_c_function(_libc.poll, ctypes.c_int, ctypes.c_void_p, ctypes.c_ulong, ctypes.c_int)
ppoll: Final = declare_c_function(
    _libc.ppoll, ctypes.c_int, ctypes.c_void_p, ctypes.c_ulong, ctypes.c_void_p, ctypes.c_void_p
)
clock_gettime: Final = declare_c_function(_libc.clock_gettime, ctypes.c_int, ctypes.c_int, ctypes.c_void_p)

EVENT_WORDS: Final = 3 if platform.machine() == "x86_64" else 4
"""Size of `struct epoll_event` in 32-bit words. The descriptor is in the second-to-last word. [epoll_event(3type)]"""
CLOCK_MONOTONIC: Final = 1
POLLIN: Final = 1
POLLOUT: Final = 4
MSG_NOSIGNAL: Final = 0x4000


@compiled
def now(timespec: IntArray) -> float:
    """Return the monotonic time in seconds, using the two-element array `timespec` as scratch space."""
    clock_gettime(CLOCK_MONOTONIC, timespec.ctypes.data)
    return timespec[0] + timespec[1] * 1e-9  # type: ignore[no-any-return]


# Buffer helpers


def pack_rows(rows: list[bytes]) -> ByteArray:
    """Pack byte strings of equal length into a two-dimensional array."""
    return np.frombuffer(bytearray().join(rows), np.uint8).reshape(len(rows), len(rows[0]))


def pack_ragged(rows: list[bytes]) -> ByteArray:
    """Pack byte strings of any length into an array of padded, length-prefixed rows for `put_row`."""
    width = max(map(len, rows))
    return pack_rows([len(row).to_bytes(4, "big") + row.ljust(width, b"\0") for row in rows])


@compiled
def read_uint32(data: ByteArray, offset: int) -> int:
    """Read a big-endian 32-bit integer."""
    value = 0
    for i in range(offset, offset + 4):
        value = value << 8 | int(data[i])
    return value


@compiled
def put_uint32(out: ByteArray, offset: int, value: int) -> None:
    """Write a big-endian 32-bit integer."""
    out[offset] = value >> 24 & 255
    out[offset + 1] = value >> 16 & 255
    out[offset + 2] = value >> 8 & 255
    out[offset + 3] = value & 255


@compiled
def put_row(out: ByteArray, offset: int, row: ByteArray) -> int:
    """Copy the payload of a `pack_ragged` row to `offset`, and return the end offset."""
    for i in range(4, 4 + read_uint32(row, 0)):
        out[offset] = row[i]
        offset += 1
    return offset


@compiled
def put_bytes(out: ByteArray, offset: int, data: ByteArray) -> int:
    """Copy `data` to `offset`, and return the end offset."""
    for i in range(len(data)):  # For short inputs, a loop is faster than slice assignment.
        out[offset + i] = data[i]
    return offset + len(data)
