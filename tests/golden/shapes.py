"""Stable, diffable representations of help texts and JSON output."""

import json
from collections.abc import Iterator, Sequence
from typing import Any

import click
import msgspec

from paxos_twisted.cli.main import cli as paxosctl
from paxos_twisted.server.options import Options
from paxos_twisted_client.cli.auctionclient import cli as auctionclient
from paxos_twisted_client.cli.bankclient import cli as bankclient
from paxos_twisted_client.cli.chatclient import cli as chatclient
from paxos_twisted_client.cli.kvclient import cli as kvclient
from paxos_twisted_client.cli.paxosclient import cli as paxosclient
from paxos_twisted_lab.commands.main import cli as paxoscluster
from paxos_twisted_lab.simulator.main import cli as paxossim

PROGRAMS: dict[str, click.Command] = {
    "auctionclient": auctionclient,
    "bankclient": bankclient,
    "chatclient": chatclient,
    "kvclient": kvclient,
    "paxosclient": paxosclient,
    "paxoscluster": paxoscluster,
    "paxosctl": paxosctl,
    "paxossim": paxossim,
}


def iter_help_lines(name: str, command: click.Command) -> Iterator[str]:
    """Yield the help of a command and its subcommands, independent of Click's layout."""
    yield f"=== {name}"
    description = command.help or ""
    yield from (line.rstrip().replace("\b", "") for line in description.splitlines())
    for parameter in command.params:
        text = getattr(parameter, "help", None) or ""
        shows_default = parameter.default and isinstance(parameter.default, int | float | str)
        default = f" = {parameter.default}" if shows_default else ""
        type_name = parameter.type.name
        if isinstance(parameter.type, click.Choice):
            type_name = "|".join(map(str, parameter.type.choices))
        if not getattr(parameter, "hidden", False):
            yield f"  {' '.join([*parameter.opts, *parameter.secondary_opts])} ({type_name}{default}) {text}".rstrip()
    if isinstance(command, click.Group):
        context = click.Context(command)
        for subcommand_name in command.list_commands(context):
            subcommand = command.get_command(context, subcommand_name)
            assert subcommand is not None
            yield from iter_help_lines(f"{name} {subcommand_name}", subcommand)


def help_text(program: str) -> str:
    """Return a program's complete help text."""
    if program == "paxosnode":
        rows = [*Options.optParameters, *Options.optFlags]
        return "".join(
            f"--{name} {' '.join(str(field) for field in row if field is not None)}\n" for name, *row in rows
        )
    return "\n".join(iter_help_lines(program, PROGRAMS[program])) + "\n"


def infer_schema(value: Any) -> Any:
    """Return the keys and types of a JSON value, merging list items and numerically keyed entries."""
    match value:
        case dict() if value and all(key.isdigit() for key in value):
            return {"<number>": _merge_schemas(list(value.values()))}
        case dict():
            return {key: infer_schema(item) for key, item in value.items()}
        case list():
            return [_merge_schemas(value)] if value else []
        case None:
            return "null"
        case _:
            return type(value).__name__


def _merge_schemas(values: Sequence[Any]) -> Any:
    shapes = {json.dumps(infer_schema(value), sort_keys=True) for value in values}
    schemas = [json.loads(text) for text in sorted(shapes)]
    if len(schemas) > 1 and all(isinstance(item, dict) for item in schemas):
        keys = sorted({key for item in schemas for key in item})
        return {key: _union([item[key] for item in schemas if key in item]) for key in keys}
    return _union(schemas)


def _union(shapes: Sequence[Any]) -> Any:
    distinct = sorted({json.dumps(item, sort_keys=True) for item in shapes})
    return json.loads(distinct[0]) if len(distinct) == 1 else {"either": [json.loads(item) for item in distinct]}


def output_schema(text: str) -> Any:
    """Return the schema of output that is one JSON document or JSON Lines."""
    try:
        return infer_schema(msgspec.json.decode(text))
    except msgspec.DecodeError:
        pass
    try:
        lines = [msgspec.json.decode(line) for line in text.splitlines()]
    except msgspec.DecodeError:
        return "text"
    return {"lines": _merge_schemas(lines)} if lines else "nothing"
