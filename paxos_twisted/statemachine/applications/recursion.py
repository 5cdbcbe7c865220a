"""A limit on the depth of a command's recursion that is the same on every replica.

Where a stack overflows can depend on the processor, so the caller of such a command learns no outcome. The usual cause
is a runaway recursion of the application's own functions, for which `DepthLimit` gives a definite rejection. It counts
only the frames of those functions, and rejects the command well before the stack is used up. Counting needs a profile
hook, which makes a method several times slower. It is installed only for the methods that can reach a cycle in the
application's call graph.

That graph is built from the names in the source. If it has a false cycle, a method is merely slower. It misses a cycle
through an operator, a lambda or a callback, and recursion within a library. Those are left to `stack_budget`.
"""

import ast
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from types import FrameType
from typing import Any, Final

from paxos_twisted.common.limits import CALL_DEPTH_MAX
from paxos_twisted.statemachine.failures import LimitError

_TABLE_FACTORIES: Final = frozenset({"Table", "Topic", "Topics", "add_index", "extend_rows"})


class DepthLimit:
    """The recursion limit of one application.

    Args:
        sources: The syntax tree of each of the application's own files, by path.
    """

    def __init__(self, sources: Mapping[str, ast.Module]) -> None:
        self.recursive_names = _find_recursive_names(list(sources.values()))
        """The names of the functions that can reach a cycle of calls."""
        self._files = frozenset(sources)

    def run(self, method: Callable[..., Any], arguments: Mapping[str, Any], *, may_catch: bool) -> Any:
        """Call a method, and return its result.

        Args:
            method: The method.
            arguments: Its arguments, by name.
            may_catch: Whether the method may catch the error and continue, because it has a stack budget.

        Raises:
            LimitError: More than `CALL_DEPTH_MAX` calls of the application's functions were in progress at once.
        """
        depth = 0
        error: LimitError | None = None
        profiler = sys.getprofile()
        outer_hook = profiler if callable(profiler) else None

        def count(frame: FrameType, event: Any, argument: Any) -> None:
            nonlocal depth, error
            if outer_hook is not None:
                outer_hook(frame, event, argument)
            code = frame.f_code
            # Python versions differ in which comprehensions and annotations have a frame.
            if code.co_filename not in self._files or code.co_name.startswith(("<", "__annotate")):
                return
            depth += (event == "call") - (event == "return")
            if depth > CALL_DEPTH_MAX:
                error = LimitError(f"the command exceeded the limit of {CALL_DEPTH_MAX} nested calls")
                raise error

        sys.setprofile(count)
        try:
            return method(**arguments)
        finally:
            sys.setprofile(outer_hook)
            # Python removes a hook that raises. If the method has caught the error and continued, it did so without
            # this limit. Without a stack budget either, what it has done since could differ between replicas.
            if error is not None and not may_catch:
                raise error


def _find_recursive_names(modules: list[ast.Module]) -> frozenset[str]:
    """Return the names of the functions from which a cycle of calls can be reached."""
    nodes = [node for module in modules for node in ast.walk(module)]
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef)]
    classes = [node for node in nodes if isinstance(node, ast.ClassDef)]
    methods = {statement for cls in classes for statement in cls.body}
    plain_names = {function.name for function in functions if function not in methods} | {cls.name for cls in classes}
    table_names = _find_table_names(nodes)
    callees: defaultdict[str, set[str]] = defaultdict(set)
    for function in functions:
        callees[function.name].update(_list_callees(function, plain_names, table_names))
        if function.name in ("__init__", "__post_init__"):  # These run when their class is called.
            for cls in (cls for cls in classes if function in cls.body):
                callees[cls.name].update(_list_callees(function, plain_names, table_names))
    # Remove the functions that call none of the remaining ones, until only cycles and their callers are left.
    names = set(callees)
    while leaves := {name for name in names if names.isdisjoint(callees[name])}:
        names -= leaves
    return frozenset(names)


def _find_table_names(nodes: list[ast.AST]) -> set[str]:
    """Return the names of the attributes to which only tables, topics and indexes are assigned."""
    assignments: Counter[str] = Counter()
    table_assignments: Counter[str] = Counter()
    for node in nodes:
        match node:
            case ast.Attribute(attr=name, ctx=ast.Store()):
                assignments[name] += 1
            case (
                ast.Assign(targets=[ast.Attribute(attr=name)], value=ast.Call(func=factory))
                | ast.AnnAssign(target=ast.Attribute(attr=name), value=ast.Call(func=factory))
            ) if ast.unparse(factory).rpartition(".")[2] in _TABLE_FACTORIES:
                table_assignments[name] += 1
    return {name for name, count in table_assignments.items() if count == assignments[name]}


def _list_callees(function: ast.FunctionDef, plain_names: set[str], table_names: set[str]) -> Iterator[str]:
    """Yield the names of the functions that a function may call.

    Args:
        function: The caller.
        plain_names: The names of the application's classes, and of its functions that are not methods.
        table_names: The attributes that hold tables.
    """
    for node in (node for statement in function.body for node in ast.walk(statement)):
        match node:
            case ast.Name(id=name) if name in plain_names:
                yield name
            case ast.Attribute(value=ast.Name(id="self" | "cls"), attr=name):
                yield name
            case ast.Call(func=ast.Attribute(value=ast.Call(func=ast.Name(id="super")), attr=name)):
                if name != function.name:  # A chain of overrides ends at the first base class.
                    yield name
            case ast.Call(func=ast.Attribute(value=ast.Attribute(attr=receiver))) if receiver in table_names:
                pass  # Otherwise, a method `get` that calls `self.rows.get` would seem to call itself.
            case ast.Call(func=ast.Attribute(attr=name)):
                yield name
