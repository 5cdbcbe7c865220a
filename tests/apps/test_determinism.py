"""Static checks that state machines avoid features that vary between hosts or Python versions."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import inspect

from paxos_twisted.apps.registry import APPLICATIONS

ROOT = Path(__file__).parents[2] / "paxos_twisted"
MODULES = [
    *sorted(str(file.relative_to(ROOT)) for file in ROOT.glob("apps/*/state_machine.py")),
    *(f"apps/etcd/{name}.py" for name in ("executor", "leases", "store", "tombstones", "validation")),
    "common/names.py",
    *(f"statemachine/{name}.py" for name in ("replicated_state", "clients/sessions", "tables/table")),
]

UNICODE_METHODS = {
    *("isprintable", "isalpha", "isalnum", "isdecimal", "isdigit", "isidentifier", "islower", "isnumeric", "isspace"),
    *("istitle", "isupper", "lower", "upper", "title", "capitalize", "casefold", "swapcase", "split", "strip"),
}
"""String methods whose results depend on the interpreter's Unicode version."""
FORBIDDEN_CALLS = {"repr", "ascii", "hash", "id", "float", "open", "print", "set", "frozenset", "format"}
FORBIDDEN_IMPORTS = {
    "time",
    "datetime",
    "random",
    "secrets",
    "unicodedata",
    "locale",
    "os",
    "sys",
    "re",
    "math",
    "traceback",
}
EXEMPT_FUNCTIONS = {"op_name", "find_invalid_rows"}
"""Functions whose results do not affect the replicated state."""
ALLOWED = {
    ("common/names.py", "frozenset"),  # Used only for membership tests.
    ("apps/bank/state_machine.py", "set"),  # Sets of integers, whose order does not matter.
    ("apps/bank/state_machine.py", "frozenset"),
    ("apps/bank/state_machine.py", "f-string"),  # Permission names built from integers.
    ("apps/etcd/store.py", "set"),  # The keys of a lease, which are sorted before use.
    ("apps/etcd/validation.py", "set"),  # Used only for membership tests.
    ("apps/etcd/validation.py", "frozenset"),
    ("apps/kv/state_machine.py", "re"),  # A bytes pattern, which does not depend on the Unicode version.
    ("apps/kv/state_machine.py", "f-string"),  # Permission names built from unmodified keys.
    ("statemachine/replicated_state.py", "f-string"),  # Assertion messages.
    ("statemachine/tables/table.py", "f-string"),  # Only in __repr__.
}


def find_hazards(tree: ast.AST) -> Iterator[str]:
    """Yield the name of each potentially nondeterministic construct in `tree`."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.Raise) and re.match(r"raise Rejected\(.*!r}", ast.unparse(node)):
            yield "repr"  # Sessions cache the text of a rejection.
        if isinstance(node, ast.Raise) or (isinstance(node, ast.FunctionDef) and node.name in EXEMPT_FUNCTIONS):
            continue  # Other exception messages are only logged.
        if isinstance(node, ast.Attribute) and node.attr in UNICODE_METHODS:
            yield node.attr
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in FORBIDDEN_CALLS:
            yield node.func.id
        elif isinstance(node, ast.Import):
            yield from (name.name for name in node.names if name.name in FORBIDDEN_IMPORTS)
        elif isinstance(node, ast.ImportFrom) and node.module in FORBIDDEN_IMPORTS:
            yield node.module
        elif isinstance(node, ast.JoinedStr):
            yield "f-string"
        elif isinstance(node, ast.Constant) and isinstance(node.value, float):
            yield "float literal"
        yield from find_hazards(node)


@pytest.mark.parametrize("module", MODULES)
def test_module_has_no_nondeterministic_constructs(module: str) -> None:
    hazards = {(module, hazard) for hazard in find_hazards(ast.parse((ROOT / module).read_text()))}
    assert hazards - ALLOWED == set()


SCALAR_TYPES = (
    inspect.IntType,
    inspect.StrType,
    inspect.BytesType,
    inspect.BoolType,
    inspect.NoneType,
    inspect.LiteralType,
)
"""The scalar types allowed in operations. Floats and untyped values are excluded."""


def get_depth(type_info: inspect.Type, ancestors: tuple[Any, ...] = ()) -> int:
    """Return the maximum nesting depth of a type's values."""
    if isinstance(type_info, SCALAR_TYPES):
        return 0
    children: list[inspect.Type]
    if isinstance(type_info, inspect.UnionType):
        return max(get_depth(child, ancestors) for child in type_info.types)
    if isinstance(type_info, inspect.StructType):
        assert type_info.cls not in ancestors, f"{type_info.cls.__name__} is recursive"
        assert type_info.forbid_unknown_fields, f"{type_info.cls.__name__} accepts unknown fields"
        ancestors, children = (*ancestors, type_info.cls), [field.type for field in type_info.fields]
    else:
        assert isinstance(type_info, inspect.VarTupleType), type_info
        children = [type_info.item_type]
    return 1 + max((get_depth(child, ancestors) for child in children), default=0)


@pytest.mark.parametrize("name", APPLICATIONS)
def test_operation_nesting_is_bounded(name: str) -> None:
    """A stack overflow must stop the node, because it would occur at different depths on different replicas."""
    application = APPLICATIONS[name].state_machine()
    assert get_depth(inspect.type_info(application.op_type)) <= (5 if name == "etcd" else 3)
