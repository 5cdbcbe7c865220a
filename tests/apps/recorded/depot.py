"""A custom application in the style of Python 3.11, with the syntax and the library calls that have changed since.

Its fingerprint is recorded, so this code must never change.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum, IntFlag
from functools import reduce
from typing import Annotated, Generic, Literal, Optional, TypeAlias, TypeVar

import msgspec

from paxos_twisted.api import Application, Record, Rejected, Table, Topics, command, query, replace

T = TypeVar("T")
Count: TypeAlias = Annotated[int, msgspec.Meta(ge=-1000, le=1000)]


class Grade(Enum):
    NEW = "new"
    USED = "used"


class Handling(IntFlag):
    FRAGILE = 1
    COLD = 2


class Item(Record):
    count: int
    grade: Grade
    label: Optional[str] = None  # noqa: UP045 - unions have another class since Python 3.14
    history: tuple[int, ...] = ()
    price: Decimal | None = None


@dataclass(frozen=True)
class Range(Generic[T]):
    low: T
    high: T


def make_label(name: str, /, *numbers: int, width: int = 6, **flags: object) -> str:
    digits = re.sub(r"[^0-9]", "", f"{numbers}")
    head = f"{{{name:>{width}}}} " "of " f"{len(digits)=} "  # fmt: skip
    return f"{head}{f'{sum(numbers):#x}'!s:^{width}}\n{sorted(flags)}"


class Depot(Application):
    name = "depot"

    def __init__(self) -> None:
        self.items = Table("items", str, Item)
        self.changes = Topics("changes", Item, keep=3)

    @command
    def stock(self, name: str, count: Count, grade: Grade = Grade.NEW) -> Item:
        item = self.items.get(name) or Item(0, grade)
        if (total := item.count + count) < 0:
            raise Rejected("short", f"{name} lacks {-total:,d} of grade {grade.value}")
        history = (*item.history[-3:], count)
        label = make_label(name, *history, cold=Handling.COLD in Handling(total % 4))
        self.items[name] = replace(item, count=total, history=history, label=label)
        self.changes[grade.value].publish(self.items[name])
        return self.items[name]

    @command
    def appraise(self, name: str, method: Literal["mean", "root", "ratio"]) -> Decimal | None:
        match method, self.items.get(name):
            case _, None:
                return None
            case "mean", Item(history=[first, *rest]):
                price = Decimal(reduce(lambda a, b: a + b, rest, first)) / (1 + len(rest))
            case "root", item if item.count > 1:
                price = Decimal(math.isqrt(item.count))
            case _, item:
                price = Decimal(100 // (item.count % 3))  # This fails for every third count.
        self.items[name] = replace(self.items[name], price=price)
        return price

    @query
    def extremes(self) -> dict[str, tuple[int, int]]:
        try:
            ranges = {name: Range(min(item.history), max(item.history)) for name, item in self.items.items()}
        except (ValueError, TypeError) as error:
            raise Rejected("empty", "an item has no history") from error
        return {name: (span.low, span.high) for name, span in ranges.items() if span.low != span.high}
