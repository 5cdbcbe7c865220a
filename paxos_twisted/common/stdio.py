"""Standard streams that are closed, full or broken, or whose alphabet lacks our characters.

Python leaves that to each program: a closed stream is None, a full one raises an OSError that might as well be a
socket's, and what is still in a buffer fails when `main` has returned. Here all that is one exception with one end.
"""

import io
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO

from paxos_twisted.common.sanitize import printed

EXIT_UNWRITTEN: Final = 5
"""Exit code of all our programs: the work was done, but what it gave could not be written."""

EXIT_INTERRUPTED: Final = 130
"""Exit code of all our programs after ctrl-C, as shells give it."""


class OutputError(Exception):
    """Standard output cannot be written; the text says why.

    It is no OSError, as click and rich take a broken pipe for a reason to exit with 1, which means "refused".
    """

    def __init__(self, cause: OSError) -> None:
        super().__init__(cause.strerror)
        self.is_unread = isinstance(cause, BrokenPipeError)
        """The reader has gone, as `head` goes when it has enough."""


@contextmanager
def standard_streams() -> Iterator[None]:
    """Stands above the `main` of a console script, as a decorator: `@standard_streams()`.

    Whatever is printed there and cannot be written raises `OutputError`, once; later output is dropped. One that nobody
    catches ends the program with a line on stderr and `EXIT_UNWRITTEN`. What stderr does not take is dropped always.
    """
    _occupy_numbers()
    if sys.stdin is None:
        sys.stdin = io.TextIOWrapper(io.BufferedReader(io.FileIO(0, closefd=False)))
    if isinstance(sys.stdin, io.TextIOWrapper):
        sys.stdin.reconfigure(errors="surrogateescape")  # as in arguments; strictly, one such byte ends all reading
    sys.stdout = _writer(_Output(1, "wb", closefd=False), sys.stdout)
    sys.stderr = _writer(_Notes(2, "wb", closefd=False), sys.stderr)
    try:
        try:
            yield
        finally:
            sys.stdout.flush()
    except OutputError as error:
        raise SystemExit(tell_unwritten(error)) from None


def tell_unwritten(error: OutputError, what: str = "") -> int:
    """Say on stderr that `what` could not be written, and return the exit code.

    Without `what` a reader that has gone is no news: nobody misses the rest.
    """
    if what or not error.is_unread:
        print(f"{what or 'the output'} could not be written: {error}", file=sys.stderr)
    return EXIT_UNWRITTEN


class _Output(io.FileIO):
    """The file behind standard output."""

    _has_failed = False

    def write(self, data: Any) -> int:
        """Raises OutputError the first time; buffers try again what they hold, and that is dropped."""
        if not self._has_failed:
            try:
                return super().write(data)
            except OSError as error:
                self._has_failed = True
                self._fail(error)
        return len(data)

    def _fail(self, error: OSError) -> None:
        raise OutputError(error) from None


class _Notes(_Output):
    """The file behind stderr. There is nowhere to say that it fails."""

    def _fail(self, error: OSError) -> None:
        pass


def _occupy_numbers() -> None:
    """Else the next socket gets the number of a closed stream, and with it what is meant for the stream."""
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            # It gets this number, the lowest that is free. Opened the wrong way round it fails as a closed stream does.
            os.open(os.devnull, os.O_RDONLY if number else os.O_WRONLY)


class _Printer(io.TextIOWrapper):
    """Lets no text of strangers steer the terminal. (The prompt writes bytes, and looks after that itself.)"""

    def write(self, text: str) -> int:
        super().write(printed(text))
        return len(text)


def _writer(file: _Output, old: TextIO | None) -> TextIO:
    """A stream like the old one, but for characters that cannot be written: they become question marks."""
    if not isinstance(old, io.TextIOWrapper):
        return _Printer(io.BufferedWriter(file), errors="replace")
    old.flush()
    return _Printer(
        io.BufferedWriter(file),
        encoding=old.encoding,
        errors="replace" if old.errors == "strict" else old.errors,
        line_buffering=old.line_buffering or old.write_through,
    )
