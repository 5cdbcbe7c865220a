"""Fingerprints of application code, which reveal edits that could change the outcome of a command.

A fingerprint is a hash of the syntax trees of a class and of every module-level definition that it refers to, directly
or through helper modules. Comments, docstrings, formatting, file paths, unrelated definitions and the Python version
do not affect it. The standard library, this project and other installed distributions are not included.

Fingerprints are stored in data directories and backups, so changing this algorithm requires a new format version.
"""

import ast
import hashlib
import re
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from functools import cache
from importlib.util import find_spec, resolve_name
from typing import Any, Final, NamedTuple
lazy from importlib.metadata import packages_distributions

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.statemachine.enums import find_later_members

_EXCLUDED_PACKAGES: Final = sys.stdlib_module_names | {
    "msgspec",
    "paxos_twisted",
    "paxos_twisted_client",
    "paxos_twisted_lab",
}

_IGNORED_FIELDS: Final = frozenset({"ctx", "kind", "type_comment", "simple"})
_SKIPPED_CONDITIONS: Final = frozenset({"__name__ == '__main__'", "TYPE_CHECKING", "typing.TYPE_CHECKING"})

_Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef

_Reference = tuple[str, tuple[str, ...]]
"""A module and a chain of attributes. An empty chain refers to everything in the module."""

_Member = tuple[str, str, str]
"""A module, the name of an `Enum` in it, and the name of a member."""


class Code(NamedTuple):
    """The application's own code that a class uses. It is empty if the class is part of this project."""

    fingerprint: str
    """A hash of the code as 16 hex digits."""
    sources: Mapping[str, ast.Module]
    """The syntax tree of each file, by path."""


def is_custom(cls: type) -> bool:
    """Return whether a class is a user's own, as opposed to a part of this project."""
    return cls.__module__.partition(".")[0] not in _EXCLUDED_PACKAGES


@cache_by_class
def read_code(cls: type) -> Code:
    """Read the source files of a class. This happens once, because a deployment may replace them later."""
    if not is_custom(cls):
        return Code("", {})
    later_members = {
        (type(member).__module__, type(member).__name__, member.name) for member in find_later_members(cls)
    }
    collector = _CodeCollector(cls.__module__, later_members)
    collector.collect(cls.__qualname__.partition(".")[0])
    fingerprint = hashlib.sha256("\n".join(sorted(collector.entries)).encode()).hexdigest()[:16]
    return Code(fingerprint, collector.sources)


class _Module:
    """The top-level statements of a module, indexed by the names that they bind."""

    def __init__(self, name: str, omitted: Collection[_Member]) -> None:
        self.source: dict[str, ast.Module] = {}
        """The file's path and its syntax tree, if it is Python source."""
        self.definitions: dict[str, list[ast.stmt]] = defaultdict(list)
        self.imports: dict[str, list[_Reference]] = defaultdict(list)
        """The targets of imported names. Wildcard imports are listed under "*"."""
        self.side_effects: list[ast.stmt] = []
        """Statements that may modify any definition, such as calls, loops and item assignments."""
        self.binary_digest = ""
        """The hash of the file, if it is not Python source."""
        try:
            spec = find_spec(name)
        except ImportError, ValueError:
            spec = None  # An optional dependency that is not installed, or an attribute that is not a submodule.
        self.package = "" if spec is None else spec.parent
        if spec is None or not spec.has_location:
            return
        loader: Any = spec.loader
        content = loader.get_data(spec.origin)
        if str(spec.origin).endswith(".py"):
            tree = self.source[str(spec.origin)] = ast.parse(content)
            for cls in (node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)):
                cls.body = [
                    statement
                    for statement in cls.body
                    if not any((name, cls.name, member) in omitted for member in _get_bound_names(statement))
                ]
            for statement in tree.body:
                self._add(statement)
        else:
            self.binary_digest = hashlib.sha256(content).hexdigest()

    def _add(self, statement: ast.stmt) -> None:
        if isinstance(statement, ast.Import | ast.ImportFrom):
            for name, target in self.find_imports(statement):
                self.imports[name].append(target)
        elif isinstance(statement, ast.If) and ast.unparse(statement.test) in _SKIPPED_CONDITIONS:
            for alternative in statement.orelse:
                self._add(alternative)
        elif names := _get_bound_names(statement):
            for name in names:
                self.definitions[name].append(statement)
        elif not _is_ignored(statement):
            self.side_effects.append(statement)

    def find_imports(self, tree: ast.AST) -> Iterator[tuple[str, _Reference]]:
        """Yield the local name and the target of each import in `tree`."""
        for node in ast.walk(tree):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    module = alias.name if alias.asname else alias.name.partition(".")[0]
                    yield alias.asname or module, (module, ())
            elif isinstance(node, ast.ImportFrom) and (self.package or not node.level):
                module = resolve_name("." * node.level + (node.module or ""), self.package)
                for alias in node.names:
                    yield alias.asname or alias.name, (module, () if alias.name == "*" else (alias.name,))


class _CodeCollector:
    """A traversal of the code that is reachable from a definition in the module `root`, without `omitted`."""

    def __init__(self, root: str, omitted: Collection[_Member]) -> None:
        self.sources: dict[str, ast.Module] = {}
        """The syntax tree of each file that was read, by path."""
        self._omitted = omitted
        self.entries: set[str] = set()
        """The canonical text of each reachable definition."""
        self._root = root
        self._modules: dict[str, _Module] = {}
        self._pending: list[_Reference] = []

    def collect(self, name: str) -> None:
        """Add the definition of `name`, and everything that it refers to, to `entries`."""
        visited: set[_Reference] = set()
        self._pending.append((self._root, (name,)))
        while self._pending:
            reference = self._pending.pop()
            if reference not in visited and self._is_included(reference[0]):
                visited.add(reference)
                self._visit(*reference)

    def _is_included(self, module_name: str) -> bool:
        package = module_name.partition(".")[0]
        root = self._root.partition(".")[0]
        if package == root or package in _EXCLUDED_PACKAGES:
            return package == root
        distributions = _find_distributions()
        return package not in distributions or not {*distributions[package]}.isdisjoint(distributions.get(root, ()))

    def _visit(self, module_name: str, chain: tuple[str, ...]) -> None:
        module = self._modules.get(module_name) or self._load(module_name)
        self._pending += [(source, chain) for source, _ in module.imports.get("*", ())]
        if not chain:
            self._pending += [(module_name, (name,)) for name in (*module.definitions, *module.imports)]
            return
        name, rest = chain[0], chain[1:]
        self._record(module_name, name, module.definitions.get(name, []))
        for source, attributes in module.imports.get(name, ()):
            self._pending.append((source, attributes + rest))
            if (original := (source, *attributes)[-1].rpartition(".")[2]) != name:
                self.entries.add(f"{original} as {name}")
        if module.package == module_name and name not in module.definitions:
            self._pending.append((f"{module_name}.{name}", rest))

    def _load(self, module_name: str) -> _Module:
        """Parse a module, and record the statements that take effect even if nothing refers to them."""
        module = self._modules[module_name] = _Module(module_name, self._omitted)
        self.sources |= module.source
        if module.binary_digest:
            self.entries.add(module.binary_digest)
        self._record(module_name, "", module.side_effects)
        for name, statements in module.definitions.items():
            # The application's own decorators may register a definition, for example as an operation handler.
            decorators = [node for statement in statements for node in getattr(statement, "decorator_list", ())]
            if any(
                chain[0] in module.definitions
                or any(self._is_included(source) for source, _ in module.imports.get(chain[0], ()))
                for decorator in decorators
                for chain in _find_names(decorator.func if isinstance(decorator, ast.Call) else decorator)
            ):
                self._pending.append((module_name, (name,)))
        return module

    def _record(self, module_name: str, name: str, statements: list[ast.stmt]) -> None:
        if statements:
            label = "" if module_name == self._root else module_name.rpartition(".")[2]
            self.entries.add(f"{label}.{name}={_serialize(statements)}")
        for statement in statements:
            self._pending += [(module_name, chain) for chain in _find_names(statement)]
            self._pending += [target for _, target in self._modules[module_name].find_imports(statement)]
            imports = [node for node in ast.walk(statement) if isinstance(node, ast.Import)]
            self._pending += [(alias.name, ()) for node in imports for alias in node.names]


@cache
def _find_distributions() -> Mapping[str, list[str]]:
    """Return the installed distributions that provide each top-level package."""
    return packages_distributions()


def _get_bound_names(statement: ast.AST) -> list[str]:
    """Return the names that a definition or plain assignment binds, or an empty list for any other statement."""
    if isinstance(statement, _Definition):
        return [statement.name]
    if not isinstance(statement, ast.Assign | ast.AnnAssign):
        return []
    targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
    nodes = [node for target in targets for node in ast.walk(target)]
    if any(isinstance(node, ast.Attribute | ast.Subscript) for node in nodes):
        return []
    return [node.id for node in nodes if isinstance(node, ast.Name)]


def _is_ignored(node: Any) -> bool:
    """Return whether a node is a docstring, a placeholder or the declaration of harmless edits."""
    is_constant = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return is_constant or isinstance(node, ast.Pass) or _get_bound_names(node) == ["harmless_edits"]


def _find_names(node: ast.AST) -> Iterator[tuple[str, ...]]:
    """Yield each name that `node` uses, together with the attributes that are accessed on it."""
    attributes: tuple[str, ...] = ()
    while isinstance(node, ast.Attribute):
        attributes, node = (node.attr, *attributes), node.value
    if isinstance(node, ast.Name):
        yield node.id, *attributes
    elif not _is_ignored(node):
        if isinstance(node, ast.AnnAssign):  # The type of a struct field may be a string.
            for part in ast.walk(node.annotation):
                if isinstance(part, ast.Constant) and isinstance(part.value, str):
                    yield from (tuple(name.split(".")) for name in re.findall(r"\w+(?:\.\w+)*", part.value))
        for child in ast.iter_child_nodes(node):
            yield from _find_names(child)


def _serialize(node: Any) -> str:
    """Return a canonical form of a syntax tree. Unlike `ast.dump`, it is the same in all Python versions."""
    if isinstance(node, list):
        return f"[{','.join(_serialize(item) for item in node if not _is_ignored(item))}]"
    if isinstance(node, ast.JoinedStr):  # Python versions split the literal text of an f-string differently.
        tokens = [
            token for part in node.values for token in (str(part.value) if isinstance(part, ast.Constant) else [part])
        ]
        return f"f{_serialize(tokens)}"
    if not isinstance(node, ast.AST):
        return ascii(node)
    # A field that a newer Python adds must not count unless the code uses the new syntax. Most are then empty.
    fields = [
        f"{name}={_serialize(value)}"
        for name, value in sorted(ast.iter_fields(node))
        if name not in _IGNORED_FIELDS and value not in (None, []) and (name, value) != ("is_lazy", 0)
    ]
    return f"{type(node).__name__}({','.join(fields)})"
