"""What must not change by accident, as text that a diff can show: help texts, and what programs print as JSON."""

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


def help_of(name: str, command: click.Command) -> Iterator[str]:
    """Everything that --help says of a command and those below it, without the layout that click's version decides."""
    yield f"=== {name}"
    yield from (line.rstrip().replace("\b", "") for line in (command.help or "").splitlines())
    for parameter in command.params:
        text = getattr(parameter, "help", None) or ""
        is_told = parameter.default and isinstance(parameter.default, int | float | str)
        default = f" = {parameter.default}" if is_told else ""
        kind = parameter.type.name
        if isinstance(parameter.type, click.Choice):
            kind = "|".join(map(str, parameter.type.choices))
        if not getattr(parameter, "hidden", False):
            yield f"  {' '.join([*parameter.opts, *parameter.secondary_opts])} ({kind}{default}) {text}".rstrip()
    if isinstance(command, click.Group):
        context = click.Context(command)
        for below in command.list_commands(context):
            found = command.get_command(context, below)
            assert found is not None
            yield from help_of(f"{name} {below}", found)


def help_text(program: str) -> str:
    """All that the help of a program says."""
    if program == "paxosnode":
        rows = [*Options.optParameters, *Options.optFlags]
        return "".join(f"--{name} {' '.join(str(word) for word in row if word is not None)}\n" for name, *row in rows)
    return "\n".join(help_of(program, PROGRAMS[program])) + "\n"


def shape(value: Any) -> Any:
    """Keys and types of a JSON value: what scripts rely on. Numbers as keys (nodes, slots) and items of a list are
    taken together."""
    match value:
        case dict() if value and all(key.isdigit() for key in value):
            return {"<number>": _together(list(value.values()))}
        case dict():
            return {key: shape(one) for key, one in value.items()}
        case list():
            return [_together(value)] if value else []
        case None:
            return "null"
        case _:
            return type(value).__name__


def _together(values: Sequence[Any]) -> Any:
    shapes = {json.dumps(shape(value), sort_keys=True) for value in values}
    found = [json.loads(text) for text in sorted(shapes)]
    if len(found) > 1 and all(isinstance(one, dict) for one in found):
        keys = sorted({key for one in found for key in one})
        return {key: _either([one[key] for one in found if key in one]) for key in keys}
    return _either(found)


def _either(shapes: Sequence[Any]) -> Any:
    different = sorted({json.dumps(one, sort_keys=True) for one in shapes})
    return json.loads(different[0]) if len(different) == 1 else {"either": [json.loads(one) for one in different]}


def shape_of_output(text: str) -> Any:
    """The shape of what a program printed: one JSON value, or one a line."""
    try:
        return shape(msgspec.json.decode(text))
    except msgspec.DecodeError:
        pass
    try:
        lines = [msgspec.json.decode(line) for line in text.splitlines()]
    except msgspec.DecodeError:
        return "text"
    return {"lines": _together(lines)} if lines else "nothing"
