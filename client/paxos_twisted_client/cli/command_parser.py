"""Incremental parsing of a command and its arguments into an operation."""

from collections.abc import Sequence
from difflib import get_close_matches
from typing import Any, Final

from paxos_twisted.apps.cli import OUR_WORDS, ClientSide, Field, FormError, Verb

VERB: Final = "kind"
"""The pseudo-argument name that stands for the command itself."""


class Form:
    """A partially entered command, which tracks the arguments that are still missing."""

    def __init__(self, side: ClientSide) -> None:
        self.side = side
        self.verb: Verb | None = None
        self.values: dict[str, Any] = {}

    @classmethod
    def from_words(cls, side: ClientSide, words: Sequence[str]) -> "Form":
        """Parse a command with some or all of its arguments, or the application's leading argument alone.

        Raises:
            InputError: The command is unknown, an argument is invalid, or there are too many arguments.
        """
        form = cls(side)
        form._take(words)
        return form

    def _take(self, words: Sequence[str]) -> None:
        first = self.side.asked_first
        if first is not None and words and _is_number(words[0]):
            if len(words) > 1:
                raise FormError(f"start with the {self.side.unit}, e.g. {self.side.example}")
            self._set(first, words[0])
        elif words:
            self.verb = find_verb(self.side, words[0])
            fields = (*self.verb.fields, *self.verb.optional)
            if len(words) - 1 > len(fields):
                raise FormError(f"too many words; write {self.verb.usage}")
            for field, word in zip(fields, words[1:], strict=False):
                self._set(field, word)

    def missing(self) -> str | None:
        """Return the name of the next argument to prompt for, or None if the command is complete."""
        if self.verb is None:
            first = self.side.asked_first
            return VERB if first is None or first.name in self.values else first.name
        for field in self.verb.fields:
            if field.name not in self.values:
                return field.name
        return None

    def question(self, name: str) -> str:
        """Return the prompt text for the argument `name`."""
        if name == VERB:
            return f"{self.side.unit} ({', '.join(verb.name for verb in self.side.verbs)})"
        return self._field(name).question

    def fill(self, name: str, text: str) -> None:
        """Parse `text` as the value of the argument `name`.

        Raises:
            InputError: The value is invalid.
        """
        if name == VERB:
            self.verb = find_verb(self.side, text.strip())
        else:
            self._set(self._field(name), text)

    def op(self) -> Any:
        """Build the operation. All required arguments must be set.

        Raises:
            InputError: The arguments conflict.
        """
        assert self.verb is not None
        taken = {field.name for field in (*self.verb.fields, *self.verb.optional)}
        try:
            return self.verb.make(**{name: value for name, value in self.values.items() if name in taken})
        except ValueError as error:
            raise FormError(str(error)) from None

    def _field(self, name: str) -> Field:
        first = self.side.asked_first
        if first is not None and name == first.name:
            return first
        assert self.verb is not None
        return next(field for field in (*self.verb.fields, *self.verb.optional) if field.name == name)

    def _set(self, field: Field, text: str) -> None:
        try:
            self.values[field.name] = field.read(text)
        except FormError:
            raise
        except ValueError as error:
            raise FormError(f"{field.question}: {error}") from None


def find_verb(side: ClientSide, text: str) -> Verb:
    """Look up a command by its name or a unique prefix, ignoring case.

    Raises:
        InputError: The name is unknown or ambiguous.
    """
    word = text.lower()
    found = [verb for verb in side.verbs if verb.name == word]
    found = found or [verb for verb in side.verbs if word and verb.name.startswith(word)]
    if len(found) == 1:
        return found[0]
    words = [*(verb.name for verb in side.verbs), *OUR_WORDS]
    near = get_close_matches(word, words, n=1)
    hint = f"; did you mean {near[0]}?" if near else f"; there are {', '.join(words)}"
    raise FormError(f"unknown command {text!r}{hint}")


def _is_number(word: str) -> bool:
    return word.lstrip("+-").isdigit()
