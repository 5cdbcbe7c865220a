"""A cache for functions of classes."""

from collections.abc import Callable
from functools import cache
from typing import Any, TypeVar, cast

Function = TypeVar("Function", bound=Callable[..., Any])


def cache_by_class(function: Function) -> Function:
    """Apply `functools.cache`, but keep the signature. Type checkers do not accept every class as hashable."""
    return cast(Function, cache(function))
