"""Retrying of measurements that fail because of a leader change."""

from collections.abc import Callable
from typing import TypeVar

import click

from benchmarks.load import LoadError

TIMES_MAX = 5
"""Maximum number of attempts per measurement."""

T = TypeVar("T")


def once_more_if_broken_off(measure: Callable[[], T]) -> T:
    """Call `measure` until it succeeds, reporting failures on stderr.

    Do not use this when the point of the measurement is to detect disruption.

    Args:
        measure: Applies load to the current leader.

    Raises:
        LoadError: All `ATTEMPTS_MAX` attempts failed.
    """
    for _ in range(TIMES_MAX - 1):
        try:
            return measure()
        except LoadError as error:
            click.echo(f"broken off, once more: {error}", err=True)
    return measure()
