"""The list of all messages in docs/wire.md. `python -m paxos_twisted.cli.docgen` writes it."""

import inspect
from pathlib import Path
from typing import Any, Final, get_args

import msgspec
from msgspec import inspect as shapes

from paxos_twisted.consensus.read_index import ReadingMessage
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.state_transfer import TransferMessage
from paxos_twisted.protocol import client, handshake
from paxos_twisted.protocol.command import Command, Series

PAGE: Final = Path(__file__).parents[2] / "docs" / "wire.md"
SECTION: Final = "## All messages"
INTRODUCTION: Final = """\
Generated from the definitions by `python -m paxos_twisted.cli.docgen`; do not edit this section. Fields are sent
in this order."""

PLAIN = {
    shapes.AnyType: "the application's",
    shapes.BoolType: "boolean",
    shapes.BytesType: "bytes",
    shapes.IntType: "integer",
    shapes.NoneType: "nil",
    shapes.StrType: "text",
}


def spell(shape: shapes.Type) -> str:
    """A field's type in words."""
    match shape:
        case shapes.Metadata():
            return spell(shape.type)
        case shapes.UnionType():
            return " or ".join(map(spell, shape.types))
        case shapes.LiteralType():
            return "one of " + ", ".join(map(str, shape.values))
        case shapes.VarTupleType():
            return f"list of {spell(shape.item_type)}"
        case shapes.TupleType():
            return f"[{', '.join(map(spell, shape.item_types))}]"
        case shapes.StructType(tag=int()):
            return shape.cls.__name__
        case shapes.StructType():
            return "[" + ", ".join(f"{field.name}: {spell(field.type)}" for field in shape.fields) + "]"
    return PLAIN[type(shape)]


def messages_of(module: Any) -> list[type[msgspec.Struct]]:
    """The messages that a module defines."""
    found = [value for value in vars(module).values() if isinstance(value, type) and issubclass(value, msgspec.Struct)]
    return [one for one in found if one.__module__ == module.__name__ and one.__struct_config__.tag is not None]


def groups() -> dict[str, list[type[msgspec.Struct]]]:
    """Every message that a node sends or takes, by who speaks it."""
    return {
        "Handshake": messages_of(handshake),
        "Clients and nodes": [Command, Series, *messages_of(client)],
        **{f"Between nodes: {name}": list(get_args(kind.message_type)) for name, kind in ENGINES.items()},
        "Between nodes: snapshots, progress and reads, with every engine": [
            *get_args(TransferMessage),
            *get_args(ReadingMessage),
        ],
    }


def table(messages: list[type[msgspec.Struct]]) -> list[str]:
    """The lines of one group, by tag."""
    lines = ["| tag | message | fields | meaning |", "| --- | --- | --- | --- |"]
    by_tag = {shapes.type_info(message).tag: message for message in messages}  # type: ignore[attr-defined]
    for tag in sorted(by_tag):
        message = by_tag[tag]
        fields = "; ".join(
            f"`{field.name}` {spell(field.type)}"
            for field in shapes.type_info(message).fields  # type: ignore[attr-defined]
        )
        meaning = inspect.cleandoc(message.__doc__ or "").split("\n\n")[0].replace("\n", " ")
        lines.append(f"| {tag} | {message.__name__} | {fields} | {meaning} |")
    return lines


def page(text: str) -> str:
    """docs/wire.md, with its last section made anew."""
    lines = [text[: text.index(SECTION)] + SECTION, "", INTRODUCTION]
    for name, messages in groups().items():
        lines += ["", f"### {name}", "", *table(messages)]
    return "\n".join([*lines, ""])


if __name__ == "__main__":
    PAGE.write_text(page(PAGE.read_text()))
