"""The Python files that users give to the lab: custom roles and experiments."""

import linecache
import sys
import traceback
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.text_input import read_text

SCRIPT_BYTES_MAX: Final = 1 << 20
MESSAGE_CHARACTERS_MAX: Final = 800


class Script(NamedTuple):
    """A Python file that has been read. It can run any number of times, even if it came from a pipe."""

    path: Path
    source: str
    filename: str
    """The name of the file in tracebacks."""

    def run(self, module_name: str) -> dict[str, Any]:
        """Run the source as a new module, and return its globals. Any exception of the source passes through."""
        # Without a modification time, the entry stays valid, so a traceback shows the lines that actually ran.
        lines = [f"{line}\n" for line in self.source.split("\n")]
        linecache.cache[self.filename] = len(self.source), None, lines, self.filename
        module = ModuleType(module_name)
        module.__file__ = str(self.path)
        sys.modules[module_name] = module  # A dataclass looks up its module while it is defined.
        try:
            exec(compile(self.source, self.filename, "exec", dont_inherit=True), vars(module))
        finally:
            del sys.modules[module_name]
        return vars(module)

    def describe_error(self, error: BaseException, text: str = "") -> str:
        """Describe an error by the innermost line of this file or its neighbors. `text` replaces the error's own."""
        if isinstance(error, SyntaxError):
            return f"{error.filename}, line {error.lineno}: {type(error).__name__}: {make_excerpt(str(error.msg))}"
        text = make_excerpt(text or f"{type(error).__name__}: {error}".removesuffix(": "))
        directory = self.path.resolve().parent
        for frame in reversed(traceback.extract_tb(error.__traceback__)):
            if frame.line and (frame.filename == self.filename or Path(frame.filename).resolve().parent == directory):
                return f"{frame.filename}, line {frame.lineno}: {text}\n    {make_excerpt(frame.line)}"
        return f"{self.path}: {text}"


def read_script(path: Path) -> Script:
    """Read a Python file.

    Raises:
        FileError: The file is unreadable, is not text, or is larger than `SCRIPT_BYTES_MAX`.
    """
    # The compiler opens the named file again to quote a syntax error, which would wait forever on a named pipe.
    filename = str(path) if path.is_file() else f"<{path}>"
    return Script(path, read_text(path, SCRIPT_BYTES_MAX), filename)


def make_excerpt(text: str) -> str:
    """Return the start of text that a script has produced, with control characters escaped."""
    text = escape_control_chars(text[: MESSAGE_CHARACTERS_MAX + 1])
    return text if len(text) <= MESSAGE_CHARACTERS_MAX else f"{text[:MESSAGE_CHARACTERS_MAX]}…"
