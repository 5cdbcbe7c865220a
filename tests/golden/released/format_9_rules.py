"""A custom application whose commands have other effects under each flag that format 10 adds to `rules.Rules`.

The recordings contain the fingerprint of this code, so it must never change.
"""

from contextlib import suppress
from decimal import Decimal
from importlib import import_module
from typing import Any

from paxos_twisted.api import Application, Table, command


def descend(depth: int) -> int:
    return depth and descend(depth - 1)


class Format9Rules(Application):
    name = "format_9_rules"

    def __init__(self) -> None:
        self.prices = Table("prices", str, Decimal)

    @command
    def store_euro(self, number: int) -> None:
        self.prices[f"euro {number}"] = Decimal(1)

    @command
    def store_another_class(self) -> None:
        """Exercise `keeps_classes`."""
        price: Any = 1.5
        with suppress(TypeError):
            self.prices["float"] = price

    @command
    def catch_depth_limit(self) -> None:
        """Exercise `has_stack_budget`."""
        with suppress(ValueError):
            descend(1000)
        self.prices["caught"] = Decimal(1)

    @command
    def import_missing_module(self) -> None:
        """Exercise `distrusts_host`."""
        import_module("no_such_module")
