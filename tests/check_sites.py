"""Helpers that locate checks in the source code, so that a test can require a trigger for each of them."""

import ast
import traceback
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType


def walk_source(package: ModuleType, *keywords: str) -> Iterator[tuple[Path, ast.AST]]:
    """Yield the syntax nodes of the package's files that contain one of `keywords`."""
    for path in sorted(Path(package.__path__[0]).rglob("*.py")):
        source = path.read_text("utf-8")
        if any(keyword in source for keyword in keywords):
            yield from ((path, node) for node in ast.walk(ast.parse(source)))


def get_callee(call: ast.Call) -> str:
    """Return the unqualified name of the called function, or "" if it has none."""
    return str(getattr(call.func, "id", getattr(call.func, "attr", "")))


def format_site(path: Path | str, line: int | None) -> str:
    return f"{Path(path).resolve()}:{line}"


def list_raising_sites(error: BaseException) -> set[str]:
    """Return the lines in the tracebacks of an exception and its causes."""
    sites = {format_site(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)}
    return sites if error.__cause__ is None else sites | list_raising_sites(error.__cause__)
