"""Command-line options and parameter types shared by the benchmarks."""

import math
from pathlib import Path
from typing import Any, Final

import click


class _Length(click.FloatRange):
    """A `FloatRange` that also rejects infinity and NaN."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        length = float(super().convert(value, param, ctx))
        if not math.isfinite(length):
            self.fail(f"{value!r} is not a finite number", param, ctx)
        return length


LENGTH: Final = _Length(min=0, min_open=True)
"""A positive duration, in a unit that depends on the option."""

COUNT: Final = click.IntRange(min=1)
"""A positive integer."""

directory_option: Final = click.option(
    "--directory",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    help="Where the nodes write; default: a new folder here.",
)
