"""A strict YAML parser that records the line number of each value.

Duplicate keys, aliases, custom tags and multiple documents are rejected. As in YAML 1.2, `yes`, `on`, `1:30` and dates
are strings, and `010` is decimal.
"""

import re
from typing import Any, Final

import yaml

Key = str | int
Place = tuple[Key, ...]
"""The path to a value, such as ("nodes", 1, "address")."""

Plain = None | bool | int | float | str | list["Plain"] | dict[str, "Plain"]

DEPTH_MAX: Final = 16
"""Maximum nesting depth. A valid configuration needs three levels."""

_TAG: Final = "tag:yaml.org,2002:"


class YamlError(Exception):
    """The input is invalid or unsupported YAML. Messages omit values, which may be secret."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(f"line {line}: {text}")
        self.line = line
        """The 1-based line number."""
        self.text = text


class _Loader(yaml.SafeLoader):
    """A loader that resolves only nulls, booleans and numbers. All other scalars are strings."""

    def compose_node(self, parent: Any, index: Any) -> Any:
        if self.check_event(yaml.AliasEvent):  # Aliases allow exponentially large or cyclic documents.
            mark = self.peek_event().start_mark  # type: ignore[no-untyped-call]
            raise yaml.MarkedYAMLError(problem="an alias (*name) is not allowed here", problem_mark=mark)
        return super().compose_node(parent, index)


_Loader.yaml_implicit_resolvers = {}  # Discard the inherited YAML 1.1 resolvers.
for _name, _pattern, _first in (
    ("null", r"~|null|", ["~", "n", ""]),
    ("bool", r"true|false", list("tf")),
    ("int", r"[-+]?[0-9][0-9_]{0,20}", list("-+0123456789")),
    ("float", r"[-+]?[0-9]{1,20}\.[0-9]{0,20}", list("-+0123456789")),
):
    _Loader.add_implicit_resolver(_TAG + _name, re.compile(rf"(?:{_pattern})\Z"), _first)


def parse_yaml(text: str) -> tuple[Plain, dict[Place, int]]:
    """Return the value of the single document in `text` (None if empty) and the line of each value.

    Raises:
        YamlError: The document is invalid. The error has the line and, if known, the column.
    """
    lines: dict[Place, int] = {}
    try:
        loader = _Loader(text)
        try:
            node = loader.get_single_node()
        finally:
            loader.dispose()
        return (None if node is None else _plain(node, (), lines)), lines
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise YamlError(line, "a character that does not belong into text") from error
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        problem = ", ".join(str(part) for part in (error.context, error.problem) if part)
        column = f" (column {mark.column + 1})" if mark else ""
        raise YamlError(mark.line + 1 if mark else 1, problem + column) from error
    except RecursionError as error:
        raise YamlError(1, f"nested more than {DEPTH_MAX} levels deep") from error
    # PyYAML does not wrap some errors, such as for the escape "\UFFFFFFFF".
    except (ValueError, OverflowError) as error:
        raise YamlError(1, f"something in it is not YAML: {error}") from error


def _plain(node: yaml.Node, place: Place, lines: dict[Place, int]) -> Plain:
    line = node.start_mark.line + 1
    if len(place) > DEPTH_MAX:
        raise YamlError(line, f"nested more than {DEPTH_MAX} levels deep")
    lines[place] = line
    if isinstance(node, yaml.MappingNode) and node.tag == _TAG + "map":
        values: dict[str, Plain] = {}
        for key_node, value_node in node.value:
            key_line = key_node.start_mark.line + 1
            if not isinstance(key_node, yaml.ScalarNode):
                raise YamlError(key_line, "a key must be a word")
            key = str(key_node.value)
            if key in values:
                raise YamlError(key_line, f'the key "{key[:60]}" stands here for the second time')
            values[key] = _plain(value_node, (*place, key), lines)
            lines[(*place, key)] = key_line
        return values
    if isinstance(node, yaml.SequenceNode) and node.tag == _TAG + "seq":
        return [_plain(item, (*place, index), lines) for index, item in enumerate(node.value)]
    if isinstance(node, yaml.ScalarNode):
        return _scalar(node, line)
    raise YamlError(line, "a tag (!name) is not allowed here")


def _scalar(node: yaml.ScalarNode, line: int) -> Plain:
    text = str(node.value)
    try:
        match node.tag.removeprefix(_TAG):
            case "null":
                return None
            case "bool" if text in ("true", "false"):
                return text == "true"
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
