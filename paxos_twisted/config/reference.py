"""The table of all keys in docs/configuration.md, from their declarations.

`python -m paxos_twisted.config.reference docs/configuration.md` writes it anew.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec

from paxos_twisted.common.parsing import Duration, format_duration
from paxos_twisted.config.render import as_yaml
from paxos_twisted.config.schema import PROFILES, ClusterFile, Key, NodeSection, keys_of

_TABLE = re.compile(r"^\| key \| default \|.*?\n(?=\n)", re.MULTILINE | re.DOTALL)


def with_table(page: str) -> str:
    """The page with today's table."""
    rows = [f"| `{place}` | {_default(place, key)} | {key.sentence} |" for place, key in every_key(ClusterFile)]
    table = "\n".join(["| key | default | meaning |", "| --- | --- | --- |", *rows, ""])
    return _TABLE.sub(lambda _: table, page)


def every_key(section: type[msgspec.Struct], above: str = "") -> Iterator[tuple[str, Key]]:
    """Each key of a section and of those in it: "detector.delay", "nodes[].id"."""
    for name, key in keys_of(section).items():
        if isinstance(key.kind, type) and issubclass(key.kind, msgspec.Struct):
            yield from every_key(key.kind, f"{above}{name}.")
            continue
        yield above + name, key
        if key.kind == list[NodeSection]:
            yield from every_key(NodeSection, f"{above}{name}[].")


def _default(place: str, key: Key) -> str:
    if key.is_required:
        return "required"
    value = key.default
    if value is None:
        value = getattr(PROFILES["default"], place.rsplit(".", maxsplit=1)[-1], None)
    if value is None:
        return "none"
    return f"`{format_duration(value) if key.kind is Duration else as_yaml(value)}`"


if __name__ == "__main__":
    path = Path(sys.argv[1])
    path.write_text(with_table(path.read_text()))
