"""One-line messages for the errors that an application's own code raises while it is loaded."""

import sysconfig
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import compress
from pathlib import Path

from paxos_twisted.common.text_input import FileError


@contextmanager
def report_load_errors(source: str) -> Iterator[None]:
    """Convert an exception into an `FileError` that names the application's file and line, or else `source`."""
    try:
        yield
    except FileError:
        raise
    except (Exception, SystemExit) as error:  # Otherwise, the application would choose the program's exit status.
        raise describe_load_error(error, source) from error


def describe_load_error(error: Exception | SystemExit, source: str) -> FileError:
    """Return the error that `report_load_errors` raises for `error`."""
    file, line = _locate(error) or (source, None)
    if isinstance(error, SystemExit):
        advice = 'put code that exits under `if __name__ == "__main__":`'
        return FileError(file, line, f"{error!r} while the file was being loaded; {advice}")
    text = str(error.msg if isinstance(error, SyntaxError) else error)
    if isinstance(error, SyntaxError | ValueError) and "null bytes" in text:  # Python's complaint about UTF-16.
        subject = "" if line is None else "the module that this line imports is "
        return FileError(file, line, f"{subject}not UTF-8 text; save the file with the encoding UTF-8")
    if isinstance(error, SyntaxError) and error.filename and Path(error.filename).is_file():
        file, line = error.filename, error.lineno or None
    return FileError(file, line, " ".join(f"{type(error).__name__}: {text}".split()).removesuffix(":"))


def _locate(error: BaseException) -> tuple[str, int] | None:
    """Return the innermost place in the traceback that belongs to the application, and not to a library it calls."""
    places = [(Path(frame.f_code.co_filename), line) for frame, line in traceback.walk_tb(error.__traceback__)]
    bodies = [frame.f_code.co_name == "<module>" for frame, _ in traceback.walk_tb(error.__traceback__)]
    libraries = [
        str(Path(__file__).parents[1]),
        *(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")),
    ]
    own = [place for place in places if place[0].is_absolute() and not any(map(place[0].is_relative_to, libraries))]
    # An installed application is among the libraries. Its module is the first one that the import has executed.
    candidates = own[-1:] or list(compress(places, bodies))
    return (str(candidates[0][0]), candidates[0][1]) if candidates else None
