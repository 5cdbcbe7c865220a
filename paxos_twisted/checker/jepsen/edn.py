"""Incremental EDN parsing with line numbers, built on the lexer and grammar of `edn_format`.

`edn_format.loads` reports no positions, rejects unknown tags and writes parser tables into its installation directory.
This module therefore splits the token stream into entries and passes them to the library's grammar one at a time.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any, TypeGuard

import edn_format
from edn_format import edn_lex, edn_parse
from ply import yacc

DEPTH_MAX = 64
"""Maximum nesting depth of an entry, which keeps hashing and formatting within Python's recursion limit."""

HEX_BITS_MAX = 4096
"""Maximum size of a hexadecimal integer. Python parses any size, but limits the conversion to decimal."""

_CLOSING_BRACKETS = {"VECTOR_START": "]", "LIST_START": ")", "MAP_START": "}", "SET_START": "}"}
_CLOSING_TOKENS = {"VECTOR_END", "LIST_END", "MAP_OR_SET_END"}


class EntryError(Exception):
    """An entry of an EDN file is malformed."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


def parse_entries(text: str) -> Iterator[tuple[int, Any]]:
    """Yield `(line, element)` for each top-level element, or for each element of a top-level vector or list.

    Tags are ignored, so `#jepsen.history.Op{…}` is a map and `#uuid "…"` is a string.

    Raises:
        EntryError: The text is not valid EDN.
    """
    tokens = _tokenize(text)
    enclosing = None
    for token in tokens:
        if enclosing is None and token.type in ("VECTOR_START", "LIST_START"):
            enclosing = token
        elif enclosing is not None and _closes(token, enclosing):
            enclosing = None
        else:
            entry = _take_entry(token, tokens)
            for element in _parse(entry):
                if token.type == "MAP_START" and _count_children(entry) > 2 * len(element):
                    raise EntryError(token.lineno, "the entry has a duplicate key")
                yield token.lineno, element
    if enclosing is not None:
        raise EntryError(enclosing.lineno, f"{enclosing.value!r} is never closed")


def is_sequence(element: object) -> TypeGuard[Sequence[Any]]:
    """Return whether an element is a vector or a list."""
    return isinstance(element, (tuple, edn_format.ImmutableList))


def format_element(element: object) -> str:
    """Format an element canonically, so that equal elements have equal text. Lists become vectors."""
    if is_sequence(element):
        return "[" + " ".join(map(format_element, element)) + "]"
    if isinstance(element, frozenset):
        return "#{" + " ".join(sorted(map(format_element, element))) + "}"
    if isinstance(element, Mapping):
        return "{" + ", ".join(sorted(" ".join(map(format_element, pair)) for pair in element.items())) + "}"
    # An escape sequence can produce a lone surrogate, which could not be printed.
    return str(edn_format.dumps(element)).encode(errors="backslashreplace").decode()


def _tokenize(text: str) -> Iterator[Any]:
    lexer = edn_lex.lex(text)
    line, position, token = 1, 0, None
    try:
        for token in lexer:
            line += text.count("\n", position, token.lexpos)
            position, token.lineno = token.lexpos, line
            if token.type == "CARET":
                raise EntryError(line, "Clojure metadata (^) is not valid EDN")
            if token.type == "HEX_INTEGER" and token.value.bit_length() > HEX_BITS_MAX:
                raise EntryError(line, f"a hexadecimal integer has more than {HEX_BITS_MAX} bits")
            if token.type != "TAG":
                yield token
    except (ValueError, ArithmeticError) as error:
        line += text.count("\n", position, lexer.lexpos)
        excerpt = text[max(position, lexer.lexpos - 20) : lexer.lexpos + 20]
        raise EntryError(line, f"invalid EDN near {excerpt!r}") from error
    if token is not None and token.type == "TAG":
        raise EntryError(line, "the file ends after a tag")


def _closes(token: Any, opening: Any) -> bool:
    return token.type in _CLOSING_TOKENS and token.value == _CLOSING_BRACKETS[opening.type]


def _take_entry(first: Any, tokens: Iterator[Any]) -> list[Any]:
    """Consume the tokens of the element that starts with `first`."""
    entry = []
    unclosed = []
    token = first
    while token is not None:
        entry.append(token)
        if token.type in _CLOSING_BRACKETS:
            unclosed.append(token)
            if len(unclosed) > DEPTH_MAX:
                raise EntryError(first.lineno, f"the entry is nested more than {DEPTH_MAX} levels deep")
        elif token.type in _CLOSING_TOKENS:
            if not unclosed:
                raise EntryError(token.lineno, f"unexpected {token.value!r}")
            opening = unclosed.pop()
            if not _closes(token, opening):
                raise EntryError(
                    opening.lineno, f"{opening.value!r} is closed by {token.value!r} in line {token.lineno}"
                )
        if not unclosed and token.type != "DISCARD_TAG":
            return entry
        try:
            token = next(tokens, None)
        except EntryError as error:
            # After a missing quote, the lexer fails only at some later string.
            if string := next((part for part in entry if part.type == "STRING" and "}\n" in part.value), None):
                text = f"a string may lack its closing quote: {error} in line {error.line}"
                raise EntryError(string.lineno, text) from error
            raise
    raise EntryError(first.lineno, "the entry is never closed")


def _count_children(entry: list[Any]) -> int:
    """Count the elements of a collection from its tokens, because the library silently drops duplicate keys."""
    count = depth = 0
    for token in entry[1:-1]:
        if depth == 0 and token.type != "MAP_NAMESPACE_TAG":
            count += -1 if token.type == "DISCARD_TAG" else 1
        depth += (token.type in _CLOSING_BRACKETS) - (token.type in _CLOSING_TOKENS)
    return count


def _parse(entry: list[Any]) -> Sequence[Any]:
    """Return the entry's element, or nothing if `#_` discards it."""
    try:
        return list(_build_parser().parse(lexer=_TokenReplay(entry)))
    except edn_format.EDNDecodeError as error:
        cause = error.args[0]  # A message or the offending token.
        problem = cause if isinstance(cause, str) else f"unexpected {cause.value!r}"
        raise EntryError(entry[0].lineno, f"invalid EDN: {problem}") from error


@cache
def _build_parser() -> Any:
    return yacc.yacc(module=edn_parse, debug=False, write_tables=False, errorlog=yacc.NullLogger())


class _TokenReplay:
    """A PLY lexer that returns a fixed list of tokens."""

    def __init__(self, tokens: list[Any]) -> None:
        self._tokens = iter(tokens)

    def token(self) -> Any:
        return next(self._tokens, None)
