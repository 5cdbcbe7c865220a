"""What `apply` runs uses nothing that differs between machines or versions of Python."""

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import inspect

from paxos_twisted.apps.registry import APPLICATIONS

ROOT = Path(__file__).parents[2] / "paxos_twisted"
MODULES = [
    *sorted(str(file.relative_to(ROOT)) for file in ROOT.glob("apps/*/state_machine.py")),
    *(f"apps/{name}.py" for name in ("names",)),
    *(f"statemachine/{name}.py" for name in ("replicated_state", "sessions", "table")),
]

LETTERS = {
    *("isprintable", "isalpha", "isalnum", "isdecimal", "isdigit", "isidentifier", "islower", "isnumeric", "isspace"),
    *("istitle", "isupper", "lower", "upper", "title", "capitalize", "casefold", "swapcase", "split", "strip"),
}
"""Methods of str that look into the Unicode tables of the Python that runs."""
CALLS = {"repr", "ascii", "hash", "id", "float", "open", "print", "set", "frozenset", "format"}
IMPORTS = {"time", "datetime", "random", "secrets", "unicodedata", "locale", "os", "sys", "re", "math", "traceback"}
OUTSIDE = {"op_name", "wrong_rows"}
"""Functions whose results are no part of the state."""
ALLOWED = {
    ("apps/names.py", "frozenset"),  # nobody asks for its order
    ("apps/bank/state_machine.py", "set"),  # of numbers, and nobody asks for its order
    ("apps/bank/state_machine.py", "frozenset"),  # the same
    ("apps/bank/state_machine.py", "text"),  # the names of rights: with numbers …
    ("apps/kv/state_machine.py", "text"),  # … and with keys, as they are
    ("statemachine/replicated_state.py", "text"),  # of assertions
}


def doubts(tree: ast.AST) -> Iterator[str]:
    """What may differ."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.Raise) or (isinstance(node, ast.FunctionDef) and node.name in OUTSIDE):
            continue  # the texts of exceptions are for the log
        if isinstance(node, ast.Attribute) and node.attr in LETTERS:
            yield node.attr
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in CALLS:
            yield node.func.id
        elif isinstance(node, ast.Import):
            yield from (name.name for name in node.names if name.name in IMPORTS)
        elif isinstance(node, ast.ImportFrom) and node.module in IMPORTS:
            yield node.module
        elif isinstance(node, ast.JoinedStr):
            yield "text"
        elif isinstance(node, ast.Constant) and isinstance(node.value, float):
            yield "a fraction"
        yield from doubts(node)


@pytest.mark.parametrize("module", MODULES)
def test_nothing_in_it_depends_on_the_machine(module: str) -> None:
    found = {(module, doubt) for doubt in doubts(ast.parse((ROOT / module).read_text()))}
    assert found - ALLOWED == set()


LEAVES = (inspect.IntType, inspect.StrType, inspect.BytesType, inspect.BoolType, inspect.NoneType, inspect.LiteralType)
"""No fractions, and nothing of a type that the client chooses."""


def depth(kind: inspect.Type, above: tuple[Any, ...] = ()) -> int:
    """How deeply values of this type can be nested."""
    if isinstance(kind, LEAVES):
        return 0
    inner: list[inspect.Type]
    if isinstance(kind, inspect.UnionType):
        return max(depth(one, above) for one in kind.types)
    if isinstance(kind, inspect.StructType):
        assert kind.cls not in above, f"{kind.cls.__name__} may hold itself"
        assert kind.forbid_unknown_fields, f"{kind.cls.__name__} may hold anything behind its fields"
        above, inner = (*above, kind.cls), [field.type for field in kind.fields]
    else:
        assert isinstance(kind, inspect.VarTupleType), kind
        inner = [kind.item_type]
    return 1 + max((depth(one, above) for one in inner), default=0)


@pytest.mark.parametrize("name", APPLICATIONS)
def test_no_client_can_ask_for_something_so_deep_that_a_stack_ends(name: str) -> None:
    """That would end the nodes, as stacks are not equally deep everywhere."""
    application = APPLICATIONS[name].state_machine()
    assert depth(inspect.type_info(application.op_type)) <= 3
    if application.series_type is not None:
        assert depth(inspect.type_info(application.series_type)) == 2
