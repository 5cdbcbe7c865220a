"""A load that a change of leader broke off is no measurement: say so, and measure once more."""

from collections.abc import Callable
from typing import TypeVar

import click

from benchmarks.load import LoadError

TIMES_MAX = 5
"""A cluster that bears no load must not be asked for ever."""

T = TypeVar("T")


def once_more_if_broken_off(measure: Callable[[], T]) -> T:
    """What `measure` returns the first time that no request of it is refused. What went wrong before is told on stderr.

    Not for a load that is to show whether something disturbs it.

    Args:
        measure: puts a load on whoever leads when it is called.

    Raises:
        LoadError: it was broken off `TIMES_MAX` times.
    """
    for _ in range(TIMES_MAX - 1):
        try:
            return measure()
        except LoadError as error:
            click.echo(f"broken off, once more: {error}", err=True)
    return measure()
