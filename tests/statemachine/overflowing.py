"""An application whose commands recurse to a depth that the caller chooses, in each way that Python offers."""

import ast
import copy
import json
import re
from contextlib import suppress
from typing import Any

from paxos_twisted.api import Application, Rejected, Table, command, query


def nest(depth: int) -> list[Any]:
    value: list[Any] = []
    for _ in range(depth):
        value = [value]
    return value


class Chain:
    """Recursion that `DepthLimit` cannot see, through calls that the interpreter inlines once they have run often."""

    def __init__(self, depth: int) -> None:
        self.next = type(self)(depth - 1) if depth else None


class Countdown:
    def __getitem__(self, depth: int) -> int:
        try:
            return depth and self[depth - 1]
        except RecursionError:
            return depth


class Writer:
    """Writes a row in each of its frames."""

    def __init__(self, rows: Table[int, int]) -> None:
        self.rows = rows

    def __getitem__(self, depth: int) -> int:
        self.rows[-1 - depth % 50] = depth
        return depth and self[depth - 1]


def recurse(way: str, depth: int) -> object:
    match way:
        case "json":
            return json.loads("[" * depth + "]" * depth)
        case "re":
            return re.compile("(" * depth + ")" * depth)
        case "ast":
            return ast.parse("-" * depth + "1")
        case "copy":
            return copy.deepcopy(nest(depth))
        case "repr":
            return repr(nest(depth))
        case "compare":
            return nest(depth) == nest(depth)
    return Chain(depth)


WAYS = "json", "re", "copy", "repr", "compare", "own"


class Overflowing(Application):
    def __init__(self) -> None:
        self.rows = Table("rows", int, int)
        self.by_value = self.rows.add_index()

    @command
    def run(self, key: int, way: str, depth: int) -> None:
        self.rows[key] = self.rows.get(key, 0) + 1
        recurse(way, depth)

    @command
    def run_and_catch(self, way: str, depth: int) -> None:
        try:
            recurse(way, depth)
        except RecursionError:
            raise Rejected("too-deep") from None

    @command
    def measure(self) -> int:
        return 10**6 - Countdown()[10**6]

    @command
    def write_deeply(self, depth: int) -> None:
        Writer(self.rows)[depth]

    @command
    def write_until_overflow(self) -> None:
        write = lambda depth: (self.rows.update({-1: depth}), write(depth + 1))  # noqa: E731 - it must have no name
        with suppress(RecursionError):
            write(0)

    @query
    def look(self, way: str, depth: int) -> None:
        recurse(way, depth)

    @command
    def run_later(self, key: int, way: str, depth: int) -> None:
        self.context.schedule(self.context.now_ms, Overflowing.fire, key, way, depth)

    @command(internal=True)
    def fire(self, key: int, way: str, depth: int) -> None:
        self.run(key, way, depth)

    @query
    def list_rows(self) -> dict[int, int]:
        return dict(self.rows)
