"""What the benchmarks accept on their command lines: only what measures something."""

import math
from pathlib import Path
from typing import Any, Final

import click


class _Length(click.FloatRange):
    """A finite number above 0. The range alone lets nan through, which no comparison excludes."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        length = float(super().convert(value, param, ctx))
        if not math.isfinite(length):
            self.fail(f"{value!r} is not a finite number", param, ctx)
        return length


LENGTH: Final = _Length(min=0, min_open=True)
"""A length of time, in the unit that the option names."""

COUNT: Final = click.IntRange(min=1)
"""How many, at least one."""

directory_option: Final = click.option(
    "--directory",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    help="Where the nodes write; default: a new folder here.",
)
