"""Deferred imports, which keep networking code out of `--help`, `--version` and shell completion."""

from importlib import import_module
from typing import Any


class LazyModule:
    """A stand-in that imports a module when one of its attributes is first read.

    Import the real module under `TYPE_CHECKING`, so that mypy and import-linter see it. Unlike the standard library's
    `LazyLoader`, this is thread-safe on Python 3.11 and does not affect other importers of the module.
    """

    def __init__(self, name: str) -> None:
        self.__name = name

    def __getattr__(self, attribute: str) -> Any:
        return getattr(import_module(self.__name), attribute)
