"""Generate the message reference in docs/wire.md. Run with `make generate`."""

import inspect
from pathlib import Path
from typing import Any, Final, get_args

import msgspec
from msgspec import inspect as msgspec_inspect

from paxos_twisted.consensus.read_index import ReadIndexMessage
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol import client, handshake
from paxos_twisted.protocol.command import Command, KeyedCommand, TimedCommand, TimedKeyedCommand
from paxos_twisted.protocol.forwarding import ForwardingMessage
from paxos_twisted.protocol.schema import Shape
from paxos_twisted.replica.catch_up.state_transfer import TransferMessage

DOC_PATH: Final = Path(__file__).parents[2] / "docs" / "wire.md"
SECTION_HEADING: Final = "## All messages"
INTRODUCTION: Final = """\
Generated from the definitions by `make generate`; do not edit this section. Fields are sent
in this order."""

SCALAR_NAMES = {
    msgspec_inspect.AnyType: "application-defined",
    msgspec_inspect.BoolType: "boolean",
    msgspec_inspect.BytesType: "bytes",
    msgspec_inspect.IntType: "integer",
    msgspec_inspect.NoneType: "nil",
    msgspec_inspect.StrType: "string",
}


def format_type(type_info: msgspec_inspect.Type) -> str:
    """Return a human-readable name for a field type."""
    match type_info:
        case msgspec_inspect.StructType(cls=cls) if cls is Shape:  # It contains itself.
            return "shape"
        case msgspec_inspect.Metadata():
            return format_type(type_info.type)
        case msgspec_inspect.UnionType():
            return " or ".join(map(format_type, type_info.types))
        case msgspec_inspect.LiteralType():
            return "one of " + ", ".join(map(str, type_info.values))
        case msgspec_inspect.VarTupleType():
            return f"list of {format_type(type_info.item_type)}"
        case msgspec_inspect.DictType():
            return f"map from {format_type(type_info.key_type)} to {format_type(type_info.value_type)}"
        case msgspec_inspect.TupleType():
            return f"[{', '.join(map(format_type, type_info.item_types))}]"
        case msgspec_inspect.StructType(tag=int()):
            return type_info.cls.__name__
        case msgspec_inspect.StructType():
            return (
                "[" + ", ".join(f"{field.encode_name}: {format_type(field.type)}" for field in type_info.fields) + "]"
            )
    return SCALAR_NAMES[type(type_info)]


def find_messages(module: Any) -> list[type[msgspec.Struct]]:
    """Return the tagged message types defined in `module`."""
    structs = [
        value for value in vars(module).values() if isinstance(value, type) and issubclass(value, msgspec.Struct)
    ]
    return [
        struct
        for struct in structs
        if struct.__module__ == module.__name__ and struct.__struct_config__.tag is not None
    ]


def message_groups() -> dict[str, list[type[msgspec.Struct]]]:
    """Return all wire message types, keyed by section title."""
    return {
        "Handshake": find_messages(handshake),
        "Clients and nodes": [Command, KeyedCommand, TimedCommand, TimedKeyedCommand, *find_messages(client)],
        **{f"Between nodes: {name}": list(get_args(engine.message_type)) for name, engine in ENGINES.items()},
        "Between nodes: snapshots, progress and reads, with every engine": [
            *get_args(TransferMessage),
            *get_args(ReadIndexMessage),
        ],
        "Between nodes: forwarding": list(get_args(ForwardingMessage)),
    }


def render_table(messages: list[type[msgspec.Struct]]) -> list[str]:
    """Return the lines of a Markdown table of `messages`, sorted by tag."""
    lines = ["| tag | message | fields | meaning |", "| --- | --- | --- | --- |"]
    by_tag = {msgspec_inspect.type_info(message).tag: message for message in messages}  # type: ignore[attr-defined]
    for tag in sorted(by_tag):
        message = by_tag[tag]
        fields = "; ".join(
            f"`{field.encode_name}` {format_type(field.type)}"
            for field in msgspec_inspect.type_info(message).fields  # type: ignore[attr-defined]
        )
        summary = inspect.cleandoc(message.__doc__ or "").split("\n\n")[0].replace("\n", " ")
        lines.append(f"| {tag} | {message.__name__} | {fields} | {summary} |")
    return lines


def update_document(text: str) -> str:
    """Return `text` with its final section, the message reference, regenerated."""
    lines = [text[: text.index(SECTION_HEADING)] + SECTION_HEADING, "", INTRODUCTION]
    for name, messages in message_groups().items():
        lines += ["", f"### {name}", "", *render_table(messages)]
    return "\n".join([*lines, ""])


if __name__ == "__main__":
    DOC_PATH.write_text(update_document(DOC_PATH.read_text()))
