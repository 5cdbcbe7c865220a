"""The one way to read a text file that a user supplies.

A file is opened once and read from start to end, so it may be a pipe. It is UTF-8, with or without a byte order mark,
and its lines may end in LF, CRLF or CR. Each reader states a limit, so that a wrong file cannot exhaust the memory.
"""

import io
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final

_NOT_TEXT: Final = "not UTF-8 text; save the file with the encoding UTF-8"
_TORN_CHARACTER: Final = re.compile(r"[\udcc2-\udcf4][\udc80-\udcbf]*\Z")


class FileError(ValueError):
    """A file is unreadable or invalid. The message has the form `FILE:LINE: cause`, and is suitable for end users."""

    def __init__(self, name: str | os.PathLike[str], line: int | None, cause: str) -> None:
        super().__init__(name, line, cause)
        self.name = os.fspath(name)
        self.line = line
        """The 1-based line number, or None if the cause concerns the whole file."""
        self.cause = cause

    def __str__(self) -> str:
        return f"{self.name}: {self.cause}" if self.line is None else f"{self.name}:{self.line}: {self.cause}"


def expand_path(path: str | os.PathLike[str]) -> Path:
    """Expand a leading `~` or `~user` as a shell does, which leaves it alone if there is no such user."""
    return Path(os.path.expanduser(path))


@contextmanager
def open_input(path: str | os.PathLike[str]) -> Iterator[io.BufferedReader]:
    """Open a file for a reader that needs bytes, or must `peek` at the start to tell two formats apart.

    Raises:
        FileError: The file cannot be opened.
    """
    try:
        file = expand_path(path).open("rb")
    except OSError as error:
        raise _unreadable(path, error) from error
    except ValueError as error:
        raise FileError(repr(os.fspath(path)), None, f"cannot be read: {error}") from error  # It has a NUL byte.
    with file:
        yield file


def read_text(path: str | os.PathLike[str], bytes_max: int) -> str:
    """Return a whole file, with LF line ends.

    Raises:
        FileError: The file is unreadable, is not text, or is larger than `bytes_max`.
    """
    return decode_text(read_bytes(path, bytes_max), path)


def read_bytes(path: str | os.PathLike[str], bytes_max: int) -> bytes:
    """Return a whole file for a library that does its own decoding.

    Raises:
        FileError: The file is unreadable, or is larger than `bytes_max`.
    """
    with open_input(path) as file:
        try:
            data = file.read(bytes_max + 1)
        except OSError as error:
            raise _unreadable(path, error) from error
    if len(data) > bytes_max:
        raise FileError(path, None, f"file exceeds the limit of {bytes_max} bytes")
    return data


def decode_text(data: bytes, name: str | os.PathLike[str]) -> str:
    """Decode the content of the file `name`, as `read_text` does."""
    return "".join(line for _, line in decode_lines(io.BytesIO(data), name, len(data)))


def read_lines(path: str | os.PathLike[str], line_chars_max: int) -> Iterator[tuple[int, str]]:
    """Open a file of any size and yield its lines, as `decode_lines` does."""
    with open_input(path) as file:
        yield from decode_lines(file, path, line_chars_max)


def decode_lines(
    stream: IO[bytes], name: str | os.PathLike[str], line_chars_max: int, *, may_be_torn: bool = False
) -> Iterator[tuple[int, str]]:
    """Yield the 1-based number and the text of each line as soon as it arrives. The stream stays open.

    Every line ends in LF, except a last one that the file did not terminate. With `may_be_torn`, for a file whose
    writer may have been killed, that line may end inside a character, whose bytes then become U+FFFD.

    Raises:
        FileError: The stream is unreadable, is not text, or has a line longer than `line_chars_max`.
    """
    # A strict decoder fails on a whole block, which hides the line and discards the valid lines before it.
    decoder = io.TextIOWrapper(stream, encoding="utf-8-sig", errors="surrogateescape")
    try:
        number = 0
        while line := decoder.readline(line_chars_max + 1):
            number += 1
            if may_be_torn and not line.endswith("\n"):
                line = line[:-3] + _TORN_CHARACTER.sub(lambda match: "\ufffd" * len(match[0]), line[-3:])
            if not _is_text(line):
                raise FileError(name, number, _NOT_TEXT)
            if len(line) > line_chars_max and not line.endswith("\n"):
                raise FileError(name, number, f"line exceeds the limit of {line_chars_max} characters")
            yield number, line
    except OSError as error:
        raise _unreadable(name, error) from error
    finally:
        if not stream.closed:
            decoder.detach()


def _is_text(line: str) -> bool:
    if "\0" in line:  # UTF-16 without a byte order mark is valid UTF-8, but half of it is NUL.
        return False
    if line.isascii():
        return True
    try:
        line.encode()
    except UnicodeEncodeError:
        return False
    return True


def _unreadable(name: str | os.PathLike[str], error: OSError) -> FileError:
    return FileError(name, None, f"cannot be read: {error.strerror or error}")
