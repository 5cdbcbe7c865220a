"""The Click group shared by `paxosctl`, `paxoscluster` and `paxossim`."""

import codecs
import gc
import io
import sys
from collections.abc import Mapping
from copy import copy
from importlib import import_module
from types import MappingProxyType
from typing import Any, Final

import click

from paxos_twisted.common.click_support import HintingGroup, add_completion_command, add_help_command
from paxos_twisted.common.process import GC_THRESHOLD
from paxos_twisted.common.stdio import EXIT_INTERRUPTED

ERROR_HANDLER_NAME: Final = "plain"
"""The name under which `_replace_with_ascii` is registered with `codecs`."""

ASCII_FALLBACKS: Final = dict(zip("✓✗★●◌❄▲→─━▁▂▃▄▅▆▇█", "+x**o#^>-=########", strict=True)) | {"…": "..."}
"""Replacements for symbols that the terminal cannot encode. Other characters become "?"."""


class ProgramGroup(HintingGroup):
    """A top-level command group with lazy loading, ASCII fallback and Ctrl-C handling.

    It has the commands `help` and, if the name of its executable is given as `program`, `completion`.
    `lazy_commands` maps names to ("module:command", summary). Such a command is imported only once it is named.
    """

    def __init__(
        self,
        *args: Any,
        program: str = "",
        lazy_commands: Mapping[str, tuple[str, str]] = MappingProxyType({}),
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self.lazy_commands = lazy_commands
        add_help_command(self)
        if program:
            add_completion_command(self, program)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the sorted names of all commands, including lazy ones."""
        return sorted({*super().list_commands(ctx), *self.lazy_commands})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the named command, importing it if necessary, or None if it is unknown."""
        if cmd_name not in self.lazy_commands:
            return super().get_command(ctx, cmd_name)
        module, _, command = self.lazy_commands[cmd_name][0].partition(":")
        loaded = getattr(import_module(module), command)
        assert isinstance(loaded, click.Command)
        return loaded

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand:  # Click would suggest only the commands that are not lazy.
            raise click.NoSuchCommand(args[0], possibilities=self.list_commands(ctx), ctx=ctx) from None

    def load_commands(self) -> None:
        """Import the lazy commands into `commands`, which is all that a documentation generator looks at."""
        for name in self.lazy_commands:
            if command := self.get_command(click.Context(self), name):
                self.commands[name] = command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self._make_outline().format_commands(ctx, formatter)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[Any]:
        ctx = copy(ctx)
        ctx.command = self._make_outline()
        return ctx.command.shell_complete(ctx, incomplete)

    def _make_outline(self) -> click.Group:
        """Return an equivalent group for listings, with placeholders for the lazy commands."""
        placeholders = {name: click.Command(name, help=summary) for name, (_, summary) in self.lazy_commands.items()}
        return click.Group(commands={**self.commands, **placeholders}, params=self.params)

    def main(self, *args: Any, **kwargs: Any) -> Any:
        """Configure the output streams and the garbage collector, then run the program."""
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(errors=ERROR_HANDLER_NAME)
        gc.set_threshold(GC_THRESHOLD)  # Simulations and history checks allocate heavily.
        return super().main(*args, **kwargs)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, exiting with status 130 on Ctrl-C instead of Click's status 1."""
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:
            click.echo("interrupted", err=True)
            raise SystemExit(EXIT_INTERRUPTED) from None


def _replace_with_ascii(error: UnicodeError) -> tuple[str, int]:
    """Handle an encoding error by substituting ASCII characters."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return "".join(ASCII_FALLBACKS.get(char, "?") for char in error.object[error.start : error.end]), error.end


codecs.register_error(ERROR_HANDLER_NAME, _replace_with_ascii)
