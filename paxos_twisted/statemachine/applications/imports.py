"""The imports that an application postpones, with `lazy import` or inside a function.

If one host lacks such a module, a command fails there and succeeds on the others. A node therefore performs these
imports before it starts. It skips those of definitions that the application never refers to, because a module may also
have code for the web workers, and those whose `ImportError` the application handles itself.
"""

import ast
import importlib
import sys
from collections.abc import Collection, Iterator
from types import LazyImportType, ModuleType
from typing import Final

from paxos_twisted.statemachine.applications.fingerprint import SKIPPED_CONDITIONS, read_code

_IMPORT_ERRORS: Final = frozenset({"ImportError", "ModuleNotFoundError"})


class MissingImportError(ValueError):
    """An application cannot import something that it needs."""


def resolve_imports(definition: type) -> None:
    """Perform all imports that the methods of a class and of its base classes can reach.

    Raises:
        MissingImportError: One of them has failed.
    """
    code = read_code(definition)
    # A module that is itself imported lazily follows the one that imports it, so it has been imported by then.
    for name, used_names in code.variables.items():
        if (module := sys.modules.get(name)) is None:  # It is optional, and has failed.
            continue
        lazy_names = {name for name, value in vars(module).items() if isinstance(value, LazyImportType)}
        for statement in code.sources[str(module.__file__)].body:
            for node, alias in _find_imports(statement, used_names, lazy_names, is_top_level=True):
                try:
                    _perform(node, alias, module)
                except Exception as error:
                    raise MissingImportError(
                        f"{module.__file__}:{node.lineno}: the application needs `{ast.unparse(node)}`, which fails on "
                        f"this host: {type(error).__name__}: {error}. Install its dependencies on every node"
                    ) from error


def _find_imports(
    node: ast.AST, used_names: Collection[str], lazy_names: Collection[str], *, is_top_level: bool
) -> Iterator[tuple[ast.Import | ast.ImportFrom, ast.alias]]:
    """Yield each import within a statement that the application can need, once for each of its names.

    Args:
        node: The statement, or a part of it.
        used_names: The global names that the application refers to.
        lazy_names: The global names whose import is still pending.
        is_top_level: Whether the node is outside of all functions and classes.
    """
    children = list(ast.iter_child_nodes(node))
    match node:
        case ast.Import() | ast.ImportFrom():
            for alias in node.names:
                name = alias.asname or alias.name.partition(".")[0]
                # Python has performed an ordinary import at the top level already, unless its branch did not run.
                if not is_top_level or (name in used_names and name in lazy_names):
                    yield node, alias
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            if is_top_level and node.name not in used_names:
                return
            is_top_level = False
        case ast.If() if ast.unparse(node.test) in SKIPPED_CONDITIONS:
            children = [*node.orelse]
        case ast.Try() if any(_names_import_error(handler.type) for handler in node.handlers):
            children = [*node.finalbody]
        case ast.With() if any(_names_import_error(item.context_expr) for item in node.items):
            return
    for child in children:
        yield from _find_imports(child, used_names, lazy_names, is_top_level=is_top_level)


def _names_import_error(expression: ast.expr | None) -> bool:
    nodes = () if expression is None else ast.walk(expression)
    return any(isinstance(node, ast.Name) and node.id in _IMPORT_ERRORS for node in nodes)


def _perform(node: ast.Import | ast.ImportFrom, alias: ast.alias, module: ModuleType) -> None:
    if isinstance(node, ast.Import):
        importlib.import_module(alias.name)
        return
    source = importlib.__import__(node.module or "", vars(module), None, [alias.name], node.level)
    if alias.name != "*":
        getattr(source, alias.name)  # The source may import it lazily too.
