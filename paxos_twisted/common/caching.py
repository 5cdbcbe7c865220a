"""A cache for functions of classes."""

from collections.abc import Callable
from functools import cache
from typing import Any, cast


def cache_by_class[Function: Callable[..., Any]](function: Function) -> Function:
    """Apply `functools.cache`, but keep the signature. Type checkers do not accept every class as hashable."""
    return cast(Function, cache(function))
