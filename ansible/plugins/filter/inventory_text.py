"""A Jinja filter that checks the text of the inventory's YAML files, for mistakes that the parsed values hide.

Ansible reads YAML 1.1, in which `010` is 8 and `3:30` is 210. If a key is repeated, it uses the last value.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Any

import yaml

VARIABLE_DIRECTORIES = ("group_vars", "host_vars")
SUFFIXES = ("", ".yml", ".yaml")
FILE_BYTES_MAX = 16 * 1024 * 1024
"""A larger file is not written by hand, and may be a program or a download that happens to be in the directory."""

_DECIMAL = re.compile(r"[-+]?(0+[0-7]?|[1-9][0-9_]*)")
"""The integers that mean the same in YAML 1.1 as to their reader."""


def inventory_text_problems(sources: Iterable[str], names: Collection[str]) -> list[str]:
    """Return one message for each mistake in the variables `names`, with its file and line.

    Args:
        sources: The inventory's files and directories. Their group_vars and host_vars are included.
        names: The variables of our roles. Those of other roles are none of our business.
    """
    problems = []
    for path in _find_files(sources):
        try:
            document = yaml.compose(path.read_bytes(), getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        except OSError, yaml.YAMLError:
            continue  # Ansible has accepted the inventory, so this is an INI file, a script, or not a part of it.
        for node, problem in _check_node(document, names, "", set()):
            problems.append(f"{path}:{node.start_mark.line + 1}: {problem}")
    return problems


def _find_files(sources: Iterable[str]) -> list[Path]:
    paths = set()
    for source in map(Path, sources):
        directory = source if source.is_dir() else source.parent
        if source.exists():  # `-i host1,host2` names no file.
            paths |= {source, *source.glob("*")}
            paths |= {path for name in VARIABLE_DIRECTORIES for path in (directory / name).rglob("*")}
    return sorted(
        path
        for path in paths
        if path.suffix in SUFFIXES
        and not (path.name.startswith(".") or path.name.endswith("~"))  # Ansible ignores these too.
        and path.is_file()
        and path.stat().st_size <= FILE_BYTES_MAX
    )


def _check_node(node: Any, names: Collection[str], variable: str, seen: set[int]) -> Iterator[tuple[Any, str]]:
    """Yield each wrong node with its problem. `variable` is the one of `names` that `node` is a part of, if any."""
    if isinstance(node, yaml.ScalarNode):
        if variable and node.tag == "tag:yaml.org,2002:int" and not _DECIMAL.fullmatch(node.value):
            number = yaml.safe_load(node.value)
            advice = "write a number in decimal without leading zeros, and put text in quotes"
            yield node, f"{variable} is written as {node.value}, which YAML reads as {number}; {advice}"
        return
    if id(node) in seen:  # Aliases can form a cycle.
        return
    seen.add(id(node))
    if isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _check_node(item, names, variable, seen)
    elif isinstance(node, yaml.MappingNode):
        lines: dict[str, int] = {}
        for key, value in node.value:
            name = str(key.value)
            if name in lines and (variable or name in names):
                yield key, f"{name} is already set in line {lines[name]}; remove one of the two"
            lines[name] = key.start_mark.line + 1
            yield from _check_node(value, names, variable or (name if name in names else ""), seen)


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {"inventory_text_problems": inventory_text_problems}
