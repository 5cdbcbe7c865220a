"""Fingerprints of application code, which reveal edits that could change the outcome of a command.

A fingerprint is a hash of the syntax trees of a class and of every module-level definition that it refers to, directly
or through helper modules. Comments, docstrings, formatting, file paths, unrelated definitions and the Python version
do not affect it. The standard library, this project and other installed distributions are not included.

Fingerprints are stored in data directories and backups, so every later release must recognize them.
"""

import ast
import hashlib
import re
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from copy import copy
from functools import cache, cached_property, partial
from importlib.util import find_spec, resolve_name
from itertools import combinations, islice
from typing import Any, Final
lazy from importlib.metadata import packages_distributions

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.statemachine.enums import find_later_members

ALIAS_SUBSETS_MAX: Final = 2048
"""Maximum number of sets of unused `type` statements that are tried. It suffices for all sets of ten statements."""

_EXCLUDED_PACKAGES: Final = sys.stdlib_module_names | {
    "msgspec",
    "paxos_twisted",
    "paxos_twisted_client",
    "paxos_twisted_lab",
}

_IGNORED_FIELDS: Final = frozenset({"ctx", "kind", "type_comment", "simple"})
SKIPPED_CONDITIONS: Final = frozenset({"__name__ == '__main__'", "TYPE_CHECKING", "typing.TYPE_CHECKING"})

_Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef

_Reference = tuple[str, tuple[str, ...]]
"""A module and a chain of attributes. An empty chain refers to everything in the module."""

_Member = tuple[str, str, str]
"""A module, the name of an `Enum` in it, and the name of a member."""


class Code:
    """The application's own code that a class uses. It is empty if the class is part of this project.

    A `type` statement counts only if the class uses it. A stored fingerprint may also include unused ones, because
    nodes of release 0.6.0 count all that their files have. `has_fingerprint` tries them.
    """

    def __init__(self, cls: type) -> None:
        self.sources: dict[str, ast.Module] = {}
        """The syntax tree of each file, by path."""
        self.variables: dict[str, set[str]] = {}
        """The global names that the code refers to, by the name of each module that it uses."""
        self.fingerprint = ""
        """A hash of the code as 16 hex digits."""
        self.full_fingerprint = ""
        """The hash with all `type` statements, which a node of release 0.6.0 computes for the same files."""
        self._parts: list[tuple[str, Sequence[ast.stmt] | str]] = []
        self._unused_aliases: list[ast.stmt] = []
        if not is_custom(cls):
            return
        later_members = {
            (type(member).__module__, type(member).__name__, member.name) for member in find_later_members(cls)
        }
        load = cache(partial(_Module, omitted=later_members))
        self._collect = partial(_CodeCollector, cls.__module__, cls.__qualname__.partition(".")[0], load)
        full = self._collect(lambda alias: True)  # It reads every file that a later traversal can reach.
        used = self._collect(lambda alias: False) if full.aliases else full
        self.sources = {path: tree for module in full.modules.values() for path, tree in module.source.items()}
        self.variables = {name: used.names[name] for name, module in used.modules.items() if module.source}
        self.fingerprint = used.fingerprint
        self.full_fingerprint = full.fingerprint
        self._parts = used.parts
        self._unused_aliases = [alias for alias in full.aliases if alias not in used.aliases]

    def has_fingerprint(self, fingerprint: str) -> bool:
        """Return whether a recorded fingerprint is that of this code, apart from unused `type` statements."""
        if fingerprint in (self.fingerprint, self.full_fingerprint):
            return True
        return bool(self._unused_aliases) and fingerprint in self._earlier_fingerprints

    @cached_property
    def _earlier_fingerprints(self) -> frozenset[str]:
        subsets = islice(_list_subsets(self._unused_aliases), ALIAS_SUBSETS_MAX)
        return frozenset(self._collect(subset.__contains__).fingerprint for subset in subsets)

    def hash_definitions(self) -> dict[str, str]:
        """Return a hash of each definition and method that the fingerprint covers, by name. Nothing stores these."""
        texts: dict[str, list[str]] = defaultdict(list)
        for name, part in self._parts:
            if isinstance(part, str):
                texts[name].append(part)
                continue
            for statement in part:
                for label, text in _split_definition(name, statement):
                    texts[label].append(text)
        return {name: _hash(texts[name])[:8] for name in sorted(texts)}


def is_custom(cls: type) -> bool:
    """Return whether a class is a user's own, as opposed to a part of this project."""
    return cls.__module__.partition(".")[0] not in _EXCLUDED_PACKAGES


@cache_by_class
def read_code(cls: type) -> Code:
    """Read the source files of a class. This happens once, because a deployment may replace them later."""
    return Code(cls)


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
        self.aliases: dict[str, list[ast.stmt]] = defaultdict(list)
        """The `type` statements, which are in `side_effects` too."""
        self.serialize = cache(_serialize)
        self.find_references = cache(self._find_references)
        self._name = name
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
        elif isinstance(statement, ast.If) and ast.unparse(statement.test) in SKIPPED_CONDITIONS:
            for alternative in statement.orelse:
                self._add(alternative)
        elif names := _get_bound_names(statement):
            for name in names:
                self.definitions[name].append(statement)
        elif not _is_ignored(statement):
            self.side_effects.append(statement)
            if isinstance(statement, ast.TypeAlias):
                self.aliases[statement.name.id].append(statement)

    def _find_references(self, statement: ast.stmt) -> list[_Reference]:
        """Return the names that a statement uses, and the targets of its imports."""
        imports = [node for node in ast.walk(statement) if isinstance(node, ast.Import)]
        return [
            *dict.fromkeys((self._name, chain) for chain in _find_names(statement)),
            *(target for _, target in self.find_imports(statement)),
            *((alias.name, ()) for node in imports for alias in node.names),
        ]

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
    """A traversal of the code that is reachable from a definition.

    Args:
        root: The name of the definition's module.
        name: The name of the definition.
        load: Returns the module with a name.
        counts_unused: Returns whether a `type` statement counts even if nothing refers to it.
    """

    def __init__(
        self, root: str, name: str, load: Callable[[str], _Module], counts_unused: Callable[[ast.stmt], bool]
    ) -> None:
        self.modules: dict[str, _Module] = {}
        self.names: dict[str, set[str]] = defaultdict(set)
        """The names that were looked up in each module."""
        self.aliases: dict[ast.stmt, None] = {}
        """The `type` statements that count, as an ordered set."""
        self.parts: list[tuple[str, Sequence[ast.stmt] | str]] = []
        """What the fingerprint covers, with names for people. A statement that defines nothing has its module's."""
        self._entries: set[str] = set()  # The canonical text of each reachable definition.
        self._root = root
        self._load_module = load
        self._counts_unused = counts_unused
        self._pending: list[_Reference] = [(root, (name,))]
        visited: set[_Reference] = set()
        while self._pending:
            reference = self._pending.pop()
            if reference not in visited and self._is_included(reference[0]):
                visited.add(reference)
                self._visit(*reference)
        for module_name, module in self.modules.items():
            # The stored fingerprints have the `type` statements among the side effects.
            counted = [
                each for each in module.side_effects if not isinstance(each, ast.TypeAlias) or each in self.aliases
            ]
            self._record(module_name, "", counted)
        self.fingerprint = _hash(sorted(self._entries))[:16]

    def _is_included(self, module_name: str) -> bool:
        package = module_name.partition(".")[0]
        root = self._root.partition(".")[0]
        if package == root or package in _EXCLUDED_PACKAGES:
            return package == root
        distributions = _find_distributions()
        return package not in distributions or not {*distributions[package]}.isdisjoint(distributions.get(root, ()))

    def _visit(self, module_name: str, chain: tuple[str, ...]) -> None:
        module = self.modules.get(module_name) or self._load(module_name)
        self._pending += [(source, chain) for source, _ in module.imports.get("*", ())]
        if not chain:
            self._pending += [
                (module_name, (name,)) for name in (*module.definitions, *module.imports, *module.aliases)
            ]
            return
        name, rest = chain[0], chain[1:]
        self.names[module_name].add(name)
        definitions = module.definitions.get(name, [])
        self._record(module_name, name, definitions)
        self._follow(module, (*definitions, *module.aliases.get(name, ())))
        for source, attributes in module.imports.get(name, ()):
            self._pending.append((source, attributes + rest))
            if (original := (source, *attributes)[-1].rpartition(".")[2]) != name:
                self._entries.add(f"{original} as {name}")
                self.parts.append((f"the import of {module_name}.{name}", original))
        if module.package == module_name and name not in module.definitions:
            self._pending.append((f"{module_name}.{name}", rest))

    def _load(self, module_name: str) -> _Module:
        """Parse a module, and follow the statements that take effect even if nothing refers to them."""
        module = self.modules[module_name] = self._load_module(module_name)
        if module.binary_digest:
            self._entries.add(module.binary_digest)
            self.parts.append((module_name, module.binary_digest))
        self._follow(
            module,
            (each for each in module.side_effects if not isinstance(each, ast.TypeAlias) or self._counts_unused(each)),
        )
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
        if not statements:
            return
        label = "" if module_name == self._root else module_name.rpartition(".")[2]
        serialize = self.modules[module_name].serialize
        entry = f"{label}.{name}=[{','.join(serialize(each) for each in statements if not _is_ignored(each))}]"
        if entry not in self._entries:
            self._entries.add(entry)
            self.parts.append((f"{module_name}.{name}" if name else module_name, statements))

    def _follow(self, module: _Module, statements: Iterable[ast.stmt]) -> None:
        for statement in statements:
            self._pending += module.find_references(statement)
            if isinstance(statement, ast.TypeAlias):
                self.aliases[statement] = None


def _hash(lines: Iterable[str]) -> str:
    return hashlib.sha256("\n".join(lines).encode()).hexdigest()


def _list_subsets[T](items: Sequence[T]) -> Iterator[set[T]]:
    """Yield the sets of items that may have existed before the others were added, the more likely ones first."""
    for length in range(1, len(items)):  # Those that lack one block.
        for start in range(len(items) - length + 1):
            yield {*items[:start], *items[start + length :]}
    for count in range(1, len(items) // 2 + 1):
        for subset in combinations(items, count):
            yield {*items} - {*subset}
            yield {*subset}


def _split_definition(name: str, statement: ast.stmt) -> Iterator[tuple[str, str]]:
    """Yield the name and the canonical text of a top-level statement, and separately those of a class's methods."""
    if isinstance(statement, ast.TypeAlias):
        name = f"{name}.{statement.name.id}"
    elif not _get_bound_names(statement):
        name = f"the top-level code of {name}"
    elif isinstance(statement, ast.ClassDef):
        members = statement.body
        statement = copy(statement)
        statement.body = [member for member in members if not isinstance(member, _Definition)]
        for member in members:
            if isinstance(member, _Definition):
                yield f"{name}.{member.name}", _serialize(member)
    if not _is_ignored(statement):
        yield name, _serialize(statement)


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
