"""The number of examples that property tests try."""

from hypothesis import settings

DEFAULT_EXAMPLES = 100
# `make test` only samples, so that it is quick enough for every commit. The other stages search for rare failures.
QUICK_EXAMPLES = 10


def scale_examples(count: int) -> int:
    """Return `count`, reduced in the quick stage by the same factor as the default."""
    return max(1, count * settings().max_examples // DEFAULT_EXAMPLES)
