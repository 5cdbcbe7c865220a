"""Retrying of measurements that fail because of a leader change."""

from collections.abc import Callable

import click

from benchmarks.load import LoadError

ATTEMPTS_MAX = 5
"""Maximum number of attempts per measurement."""


def retry_on_load_error[T](measure: Callable[[], T]) -> T:
    """Call `measure` until it succeeds, reporting failures on stderr.

    Do not use this when the point of the measurement is to detect disruption.

    Args:
        measure: Applies load to the current leader.

    Raises:
        LoadError: All `ATTEMPTS_MAX` attempts failed.
    """
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return measure()
        except LoadError as error:
            click.echo(f"measurement failed, retrying: {error}", err=True)
    return measure()
