"""What paxosctl, paxoscluster and paxossim have in common: any terminal will do, and ctrl-C is no failure."""

import codecs
import gc
import io
import sys
from collections.abc import Mapping
from importlib import import_module
from types import MappingProxyType
from typing import Any, Final

import click

from paxos_twisted.common.process import GC_THRESHOLD
from paxos_twisted.common.stdio import EXIT_INTERRUPTED

ERRORS: Final = "plain"
"""The name under which encoders know `_plain`."""

PLAIN: Final = dict(zip("✓✗★●◌❄▲→─━▁▂▃▄▅▆▇█", "+x**o#^>-=########", strict=True)) | {"…": "..."}
"""What is written instead on a terminal that lacks a sign. Everything else becomes a question mark."""


class Program(click.Group):
    """The commands of one program.

    Those that stand `elsewhere` (name -> "module:command") are loaded when they are asked for: a program need not know
    the part of the project that they belong to.
    """

    def __init__(self, *args: Any, elsewhere: Mapping[str, str] = MappingProxyType({}), **more: Any) -> None:
        super().__init__(*args, **more)
        self.elsewhere = elsewhere

    def list_commands(self, ctx: click.Context) -> list[str]:
        """All names, in the order of the help."""
        return sorted([*super().list_commands(ctx), *self.elsewhere])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of that name, if there is one."""
        if cmd_name not in self.elsewhere:
            return super().get_command(ctx, cmd_name)
        module, _, command = self.elsewhere[cmd_name].partition(":")
        found = getattr(import_module(module), command)
        assert isinstance(found, click.Command)
        return found

    def main(self, *args: Any, **more: Any) -> Any:
        """Run it, as click does, on a terminal of whatever encoding."""
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(errors=ERRORS)
        gc.set_threshold(GC_THRESHOLD)  # Simulations and history checks allocate heavily.
        return super().main(*args, **more)

    def invoke(self, ctx: click.Context) -> Any:
        """Run a command; click alone would call ctrl-C a failure."""
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:
            click.echo("interrupted", err=True)
            raise SystemExit(EXIT_INTERRUPTED) from None


def _plain(error: UnicodeError) -> tuple[str, int]:
    """An error handler for encoders."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return "".join(PLAIN.get(letter, "?") for letter in error.object[error.start : error.end]), error.end


codecs.register_error(ERRORS, _plain)
