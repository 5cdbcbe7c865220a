"""The imports that an application postpones, with `lazy import` or inside a function.

If one host lacks such a module, a command fails there and succeeds on the others. A node therefore performs these
imports before it starts. It skips those of definitions that the application never refers to, because a module may also
have code for the web workers, and those whose `ImportError` the application handles itself.
"""

import ast
import importlib
import sys
from collections.abc import Collection, Iterable, Iterator
from types import LazyImportType, ModuleType
from typing import Final

from paxos_twisted.statemachine.applications.fingerprint import SKIPPED_CONDITIONS, read_code

_IMPORT_ERRORS: Final = frozenset({"ImportError", "ModuleNotFoundError"})
_PLATFORM_TESTS: Final = ("sys.platform", "os.name", "platform.system")

_Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef
_Import = ast.Import | ast.ImportFrom


class MissingImportError(ValueError):
    """An application cannot import something that it needs."""


def resolve_imports(definition: type) -> None:
    """Perform all imports that the methods of a class and of its base classes can reach.

    Raises:
        MissingImportError: One of them has failed.
    """
    code = read_code(definition)
    unused_methods = _find_unused_methods(definition, code.sources.values())
    # A module that is itself imported lazily follows the one that imports it, so it has been imported by then.
    for name, used_names in code.variables.items():
        if (module := sys.modules.get(name)) is None:  # It is optional, and has failed.
            continue
        tree = code.sources[str(module.__file__)]
        unused_definitions = {
            node for node in tree.body if isinstance(node, _Definition) and node.name not in used_names
        }
        nodes = list(_walk(tree, unused_methods | unused_definitions))
        only_in_unused_code = _list_names(ast.walk(tree)) - _list_names(node for node, _ in nodes)
        for node, alias in _select_imports(nodes, module, used_names - only_in_unused_code):
            try:
                _perform(node, alias, module)
            except Exception as error:
                raise MissingImportError(
                    f"{module.__file__}:{node.lineno}: the application needs `{ast.unparse(node)}`, which fails on "
                    f"this host: {type(error).__name__}: {error}. Install its dependencies on every node"
                ) from error


def _find_unused_methods(definition: type, trees: Iterable[ast.Module]) -> set[ast.AST]:
    """Return the methods of rows and helpers that nothing mentions, such as a `to_frame` for the web workers."""
    nodes = [node for tree in trees for node in ast.walk(tree)]
    mentioned = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
    versions = {base.__name__ for base in definition.__mro__}  # The node calls their methods.
    return {
        method
        for cls in nodes
        if isinstance(cls, ast.ClassDef) and cls.name not in versions
        for method in cls.body
        if isinstance(method, _Definition) and not method.name.startswith("_") and method.name not in mentioned
    }


def _walk(node: ast.AST, unused: Collection[ast.AST], *, is_top_level: bool = True) -> Iterator[tuple[ast.AST, bool]]:
    """Yield the nodes whose imports must succeed, each with whether it is outside of all functions and classes."""
    if node in unused:
        return
    yield node, is_top_level
    children: Iterable[ast.AST] = ast.iter_child_nodes(node)
    match node:
        case ast.If() if ast.unparse(node.test) in SKIPPED_CONDITIONS:
            children = node.orelse
        case ast.If() if any(test in ast.unparse(node.test) for test in _PLATFORM_TESTS):
            children = ()
        case ast.Try() if _is_optional(node):
            children = node.finalbody
        case ast.With() if any(_names_import_error(item.context_expr) for item in node.items):
            children = ()
    for child in children:
        yield from _walk(child, unused, is_top_level=is_top_level and not isinstance(node, _Definition))


def _list_names(nodes: Iterable[ast.AST]) -> set[str]:
    return {node.id for node in nodes if isinstance(node, ast.Name)}


def _select_imports(
    nodes: list[tuple[ast.AST, bool]], module: ModuleType, used_names: Collection[str]
) -> Iterator[tuple[_Import, ast.alias]]:
    """Yield each postponed import, once for each of its names."""
    # Python has performed an ordinary import at the top level already, unless its branch did not run.
    pending = {name for name, value in vars(module).items() if isinstance(value, LazyImportType) and name in used_names}
    for node, is_top_level in nodes:
        if isinstance(node, _Import):
            for alias in node.names:
                if not is_top_level or (alias.asname or alias.name.partition(".")[0]) in pending:
                    yield node, alias


def _is_optional(node: ast.Try) -> bool:
    """Return whether a statement handles a failed import on purpose, and not merely among all errors of a command."""
    only_imports = bool(node.handlers) and all(isinstance(statement, _Import) for statement in node.body)
    if any(isinstance(inner, ast.Raise) for handler in node.handlers if only_imports for inner in ast.walk(handler)):
        return False  # Only the hosts without the module would reject the command.
    return only_imports or any(_names_import_error(handler.type) for handler in node.handlers)


def _names_import_error(expression: ast.expr | None) -> bool:
    nodes = () if expression is None else ast.walk(expression)
    return any(isinstance(node, ast.Name) and node.id in _IMPORT_ERRORS for node in nodes)


def _perform(node: _Import, alias: ast.alias, module: ModuleType) -> None:
    if isinstance(node, ast.Import):
        importlib.import_module(alias.name)
        return
    source = importlib.__import__(node.module or "", vars(module), None, [alias.name], node.level)
    if alias.name != "*":
        getattr(source, alias.name)  # The source may import it lazily too.
