"""A strict YAML parser that records the line number of each value.

Duplicate keys, aliases, custom tags and multiple documents are rejected. As in YAML 1.2, `yes`, `on`, `1:30` and dates
are strings, and `010` is decimal. White space at the end of a line and the letter case of `true` do not matter.
"""

# PyYAML's stubs do not annotate the scanner and the parser.
# mypy: disable-error-code="no-untyped-call"

import os
import re
from typing import Any, Final

import yaml

from paxos_twisted.common.sanitize import quote_value
from paxos_twisted.common.text_input import FileError, read_text

Key = str | int
KeyPath = tuple[Key, ...]
"""The path to a value, such as ("nodes", 1, "address")."""

type YamlValue = bool | int | float | str | list[YamlValue] | dict[str, YamlValue] | None

DEPTH_MAX: Final = 16
"""Maximum nesting depth. A valid configuration needs three levels."""

_TAG_PREFIX: Final = "tag:yaml.org,2002:"


class YamlError(Exception):
    """The input is invalid or unsupported YAML. Messages omit values, which may be secret."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(f"line {line}: {text}")
        self.line = line
        """The 1-based line number."""
        self.text = text


class _StrictLoader(yaml.SafeLoader):
    """A loader that resolves only nulls, booleans and numbers. All other scalars are strings."""

    depth = 0

    def compose_node(self, parent: Any, index: Any) -> Any:
        if self.check_event(yaml.AliasEvent):  # Aliases allow exponentially large or cyclic documents.
            mark = self.peek_event().start_mark
            raise yaml.MarkedYAMLError(problem="an alias (*name) is not allowed here", problem_mark=mark)
        if self.depth > DEPTH_MAX:  # PyYAML would recurse until the stack overflows.
            mark = self.peek_event().start_mark
            raise yaml.MarkedYAMLError(problem=f"nested more than {DEPTH_MAX} levels deep", problem_mark=mark)
        self.depth += 1
        node = super().compose_node(parent, index)
        self.depth -= 1
        return node

    def scan_to_next_token(self) -> None:
        """Also skip the tabs that YAML allows between tokens, as in indented JSON. PyYAML refuses all of them."""
        super().scan_to_next_token()
        while self.peek() == "\t":
            could_indent_key = self.allow_simple_key and not self.flow_level
            mark = self.get_mark()
            while self.peek() in " \t":
                self.forward()
            if could_indent_key and self.peek() != "#":
                raise yaml.MarkedYAMLError(problem="a tab is used for indentation; use spaces", problem_mark=mark)
            super().scan_to_next_token()


_StrictLoader.yaml_implicit_resolvers = {}  # Discard the inherited YAML 1.1 resolvers.
for _name, _pattern, _first_chars in (
    ("null", r"~|null|", ["~", "n", ""]),
    ("bool", r"(?i:true|false)", list("tfTF")),
    ("int", r"[-+]?[0-9][0-9_]{0,20}", list("-+0123456789")),
    ("float", r"[-+]?[0-9]{1,20}\.[0-9]{0,20}", list("-+0123456789")),
):
    _StrictLoader.add_implicit_resolver(_TAG_PREFIX + _name, re.compile(rf"(?:{_pattern})\Z"), _first_chars)


def read_yaml(path: str | os.PathLike[str], bytes_max: int) -> tuple[YamlValue, dict[KeyPath, int]]:
    """Read a file, and return what `parse_yaml` does.

    Raises:
        FileError: The file is unreadable, is larger than `bytes_max`, or is invalid YAML.
    """
    try:
        return parse_yaml(read_text(path, bytes_max))
    except YamlError as error:
        raise FileError(path, error.line, error.text) from error


def parse_yaml(text: str) -> tuple[YamlValue, dict[KeyPath, int]]:
    """Return the value of the single document in `text` (None if empty) and the line of each value.

    Raises:
        YamlError: The document is invalid. The error has the line and, if known, the column.
    """
    lines: dict[KeyPath, int] = {}
    text = "\n".join(line.rstrip(" \t") for line in text.split("\n"))
    try:
        loader = _StrictLoader(text)
        try:
            node = loader.get_single_node()
        finally:
            loader.dispose()
        return (None if node is None else _convert_node(node, (), lines)), lines
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise YamlError(line, "unprintable character") from error
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        problem = ", ".join(str(part) for part in (error.context, error.problem) if part)
        column = f" (column {mark.column + 1})" if mark else ""
        line = mark.line + 1 if mark else 1
        raise YamlError(line, problem + column + _describe_no_break_space(text, line)) from error
    # PyYAML does not wrap some errors, such as for the escape "\UFFFFFFFF".
    except (ValueError, OverflowError) as error:
        raise YamlError(1, f"invalid YAML: {error}") from error


def _describe_no_break_space(text: str, error_line: int) -> str:
    """Point out what text copied from a web page often has, since it looks like a space. Return "" if there is none."""
    for number, line in enumerate(text.split("\n")[:error_line], 1):
        if "\N{NO-BREAK SPACE}" in line:
            return f"; line {number} has a no-break space, which YAML does not treat as a space"
    return ""


def format_key_path(key_path: KeyPath) -> str:
    """Format a key path for display, such as `nodes[1].address`."""
    text = ""
    for step in key_path:
        if isinstance(step, int):
            text += f"[{step}]"
        else:
            name = step if re.fullmatch(r"[A-Za-z0-9_-]{1,40}", step) else quote_value(step)
            text += f".{name}" if text else name
    return text


def _convert_node(node: yaml.Node, key_path: KeyPath, lines: dict[KeyPath, int]) -> YamlValue:
    line = node.start_mark.line + 1
    lines[key_path] = line
    if isinstance(node, yaml.MappingNode) and node.tag == _TAG_PREFIX + "map":
        values: dict[str, YamlValue] = {}
        for key_node, value_node in node.value:
            key_line = key_node.start_mark.line + 1
            if not isinstance(key_node, yaml.ScalarNode):
                raise YamlError(key_line, "a key must be a scalar")
            key = str(key_node.value)
            if key in values:
                raise YamlError(key_line, f'duplicate key "{key[:60]}"')
            values[key] = _convert_node(value_node, (*key_path, key), lines)
            lines[(*key_path, key)] = key_line
        return values
    if isinstance(node, yaml.SequenceNode) and node.tag == _TAG_PREFIX + "seq":
        return [_convert_node(item, (*key_path, index), lines) for index, item in enumerate(node.value)]
    if isinstance(node, yaml.ScalarNode):
        return _convert_scalar(node, line)
    raise YamlError(line, "a tag (!name) is not allowed here")


def _convert_scalar(node: yaml.ScalarNode, line: int) -> YamlValue:
    text = str(node.value)
    try:
        match node.tag.removeprefix(_TAG_PREFIX):
            case "null":
                return None
            case "bool" if text.lower() in ("true", "false"):
                return text.lower() == "true"
            case "int":
                return int(text.replace("_", ""))
            case "float":
                return float(text)
            case "str":
                return text
            case _:
                pass
    except ValueError:
        pass
    raise YamlError(line, "a tag (!name) is not allowed here")
