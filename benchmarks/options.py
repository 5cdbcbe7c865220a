"""Command-line options and parameter types shared by the benchmarks."""

import math
from typing import Any, Final

import click

from paxos_twisted.common.user_path import UserPath


class _FiniteFloatRange(click.FloatRange):
    """A `FloatRange` that also rejects infinity and NaN."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        number = float(super().convert(value, param, ctx))
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a finite number", param, ctx)
        return number


DURATION: Final = _FiniteFloatRange(min=0, min_open=True)
"""A positive duration, in a unit that depends on the option."""

COUNT: Final = click.IntRange(min=1)
"""A positive integer."""

directory_option: Final = click.option(
    "--directory",
    type=UserPath(exists=True, file_okay=False, writable=True),
    help="Parent directory for node data. Default: the current directory.",
)
