"""Uniform handling of standard streams that are closed, full, broken or unable to encode a character.

By default, a closed stream is None, a full one raises an OSError that looks like a socket error, and buffered output
can fail after `main` returns. This module maps these failures to one exception and one exit code.
"""

import io
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO

from paxos_twisted.common.sanitize import escape_terminal_output, redact_tokens
from paxos_twisted.common.text_input import FileError

EXIT_INVALID_INPUT: Final = 2
"""Exit code for a faulty file, which is the same as for a usage error."""

EXIT_OUTPUT_FAILED: Final = 5
"""Exit code when the operation completed but its output could not be written."""

EXIT_INTERRUPTED: Final = 130
"""Exit code after Ctrl-C, following the shell convention."""


class OutputError(Exception):
    """Standard output could not be written.

    This is not an OSError because Click and Rich turn a broken pipe into exit code 1, which means "rejected" here.
    """

    def __init__(self, cause: OSError) -> None:
        super().__init__(cause.strerror)
        self.is_broken_pipe = isinstance(cause, BrokenPipeError)
        """Whether the reader closed the pipe, as `head` does."""


@contextmanager
def standard_streams() -> Iterator[None]:
    """Install guarded standard streams. Use this as a decorator on the `main` of a console script.

    The first failed write to stdout raises `OutputError`, and later output is discarded. If the error is not caught,
    the program reports it on stderr and exits with `EXIT_OUTPUT_FAILED`. Failed writes to stderr are ignored.
    """
    _reserve_standard_fds()
    if sys.stdin is None:
        sys.stdin = io.TextIOWrapper(io.BufferedReader(io.FileIO(0, closefd=False)))
    if isinstance(sys.stdin, io.TextIOWrapper):
        # Decode like sys.argv. In strict mode, one invalid byte would end all input.
        sys.stdin.reconfigure(errors="surrogateescape")
    sys.stdout = _make_text_stream(_StdoutFile(1, "wb", closefd=False), sys.stdout)
    sys.stderr = _make_text_stream(_StderrFile(2, "wb", closefd=False), sys.stderr)
    try:
        try:
            yield
        finally:
            sys.stdout.flush()
    except OutputError as error:
        raise SystemExit(report_output_error(error)) from None
    except FileError as error:  # An application's components are imported wherever a program first needs them.
        sys.stderr.write(f"{error}\n")
        raise SystemExit(EXIT_INVALID_INPUT) from None


def report_output_error(error: OutputError, description: str = "") -> int:
    """Report an output failure on stderr and return the exit code.

    A broken pipe is reported only if the caller gives a `description` of the lost output.
    """
    if description or not error.is_broken_pipe:
        print(f"{description or 'the output'} could not be written: {error}", file=sys.stderr)
    return EXIT_OUTPUT_FAILED


class _StdoutFile(io.FileIO):
    """Raw file underlying standard output."""

    _has_failed = False

    def write(self, data: Any) -> int:
        """Write `data`. After the first failure, discard it so that buffer flushes do not fail again."""
        if not self._has_failed:
            try:
                return super().write(data)
            except OSError as error:
                self._has_failed = True
                self._fail(error)
        return len(data)

    def _fail(self, error: OSError) -> None:
        raise OutputError(error) from None


class _StderrFile(_StdoutFile):
    """Raw file underlying standard error. It ignores failures, since they cannot be reported anywhere."""

    def _fail(self, error: OSError) -> None:
        pass


def _reserve_standard_fds() -> None:
    """Fill closed standard descriptors so that a socket cannot reuse one and receive the stream's output."""
    for fd in range(3):
        try:
            os.fstat(fd)
        except OSError:
            # open() returns the lowest free descriptor. With the opposite access mode, I/O still fails with EBADF.
            os.open(os.devnull, os.O_RDONLY if fd else os.O_WRONLY)


class _SanitizingWriter(io.TextIOWrapper):
    """Text stream that escapes stray control characters, and redacts tokens on stderr.

    The REPL writes bytes and does its own escaping.
    """

    def write(self, text: str) -> int:
        is_stderr = isinstance(getattr(self.buffer, "raw", None), _StderrFile)
        super().write(escape_terminal_output(redact_tokens(text) if is_stderr else text))
        return len(text)


def _make_text_stream(file: _StdoutFile, original: TextIO | None) -> TextIO:
    """Wrap `file` with the settings of `original`, replacing unencodable characters with question marks."""
    if not isinstance(original, io.TextIOWrapper):
        return _SanitizingWriter(io.BufferedWriter(file), errors="replace")
    original.flush()
    return _SanitizingWriter(
        io.BufferedWriter(file),
        encoding=original.encoding,
        errors="replace" if original.errors in ("strict", "surrogateescape") else original.errors,
        line_buffering=original.line_buffering or original.write_through,
    )
