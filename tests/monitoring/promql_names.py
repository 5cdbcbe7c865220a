"""A minimal PromQL scanner that extracts metric and label names from the project's expressions."""

import re
from typing import NamedTuple

TOKEN = re.compile(
    r"""
    (?P<string>"(?:[^"\\]|\\.)*")
  | (?P<range>\[[^\]]*\])
  | (?P<number>\d[\w.]*|\$__range_s)
  | (?P<word>[A-Za-z_:][\w:]*)
  | (?P<sign>=~|!~|!=|==|<=|>=|[-+*/%^<>=(){},])
  | (?P<space>\s+)
  | (?P<wrong>.)
    """,
    re.VERBOSE,
)

GROUPING_KEYWORDS = {"by", "without", "on", "ignoring", "group_left", "group_right"}
OTHER_KEYWORDS = {"and", "or", "unless", "bool", "group", "offset", "NaN"}


class Selector(NamedTuple):
    """A series selector: a metric name and its (label, operator, value) matchers."""

    metric: str
    matchers: tuple[tuple[str, str, str], ...]


class References(NamedTuple):
    """The selectors and grouping labels in an expression."""

    selectors: list[Selector]
    labels: set[str]
    """The labels in clauses such as `by (...)` and `on (...)`."""


def find_references(expr: str) -> References:
    """Extract the selectors and grouping labels from an expression.

    Raises:
        ValueError: The expression contains an unexpected character.
    """
    tokens = []
    for match in TOKEN.finditer(expr):
        if match.lastgroup == "wrong":
            raise ValueError(f"{match.group()!r} in {expr}")
        if match.lastgroup not in ("space", "range"):
            tokens.append((str(match.lastgroup), match.group()))
    result = References([], set())
    index = 0
    while index < len(tokens):
        kind, token = tokens[index]
        next_token = tokens[index + 1][1] if index + 1 < len(tokens) else ""
        if kind != "word" or token in OTHER_KEYWORDS:
            index += 1
        elif token in GROUPING_KEYWORDS and next_token == "(":
            end = tokens.index(("sign", ")"), index)
            result.labels.update(text for inner, text in tokens[index:end] if inner == "word" and text != token)
            index = end
        elif token in GROUPING_KEYWORDS or next_token == "(" or token in ("sum", "min", "max", "count", "quantile"):
            index += 1
        elif next_token == "{":
            end = tokens.index(("sign", "}"), index)
            parts = [text for _, text in tokens[index + 2 : end] if text != ","]
            matchers = zip(parts[0::3], parts[1::3], (text[1:-1] for text in parts[2::3]), strict=True)
            result.selectors.append(Selector(token, tuple(matchers)))
            index = end
        else:
            result.selectors.append(Selector(token, ()))
            index += 1
    return result
