"""Conversion of a YAML document to a struct, with errors that locate the wrong value."""

import re
from collections.abc import Collection
from difflib import get_close_matches
from typing import Final

import msgspec

from paxos_twisted.config.yaml_loader import Key, KeyPath, YamlValue

_UNKNOWN_FIELD: Final = re.compile(r"Object contains unknown field `(.*)`", re.DOTALL)
_PATH_STEP: Final = re.compile(r"\.(\w+)|\[(\d+)\]")


class FieldError(ValueError):
    """A struct's `__post_init__` rejects the value at `keys`, which are relative to that struct."""

    def __init__(self, text: str, *keys: Key) -> None:
        super().__init__(text)
        self.keys = keys


def suggest(word: str, choices: Collection[str]) -> str:
    """Return the end of a message about an unknown word: the closest of the `choices`, or else all of them."""
    closest = get_close_matches(word, choices, 1, 0.75)
    return f"did you mean {str(closest[0])!r}?" if closest else f"choose from {', '.join(choices)}"


def convert_document[T](document: YamlValue, struct_type: type[T]) -> T:
    """Convert a YAML document to a `struct_type`.

    Raises:
        FieldError: The document is invalid. The keys are relative to its root.
    """
    try:
        return msgspec.convert(document, struct_type)
    except msgspec.ValidationError as error:
        keys, cause = _locate(error)
        raise FieldError(cause, *keys) from error


def _locate(error: msgspec.ValidationError) -> tuple[KeyPath, str]:
    """Return the path of the wrong value and the cause. msgspec has the path only at the end of its message."""
    cause, separator, location = str(error).rpartition(" - at `$")
    if not separator:
        cause, location = location, ""
    keys: KeyPath = tuple(name or int(index) for name, index in _PATH_STEP.findall(location))
    if isinstance(error.__cause__, FieldError):
        return (*keys, *error.__cause__.keys), cause
    if unknown := _UNKNOWN_FIELD.fullmatch(cause):
        return (*keys, unknown[1]), f"unknown key {unknown[1][:60]!r}"
    if cause.startswith("Expected `str`") and not cause.endswith("`null`"):
        cause += "; put the text in quotes"  # YAML reads `Note: one` as a mapping, and `2024` as a number.
    elif cause.startswith("Expected `bool`"):
        cause += "; write true or false"
    name = location.removeprefix(".").removesuffix("`")
    return keys, f"{name}: {cause}" if name else cause
