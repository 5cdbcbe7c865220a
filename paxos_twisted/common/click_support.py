"""Commands and options that the command-line programs have in common."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import MappingProxyType
from typing import Any

import click
lazy from click.shell_completion import get_completion_class

from paxos_twisted.common.parsing import parse_fraction


class HintingGroup(click.Group):
    """A command group that explains what to type instead of an unknown command or option.

    Click suggests names with a similar spelling. That misleads someone who knows what they want, but not its name here:
    for `start`, it suggests `restart` and `status` instead of `up`.

    Args:
        hints: Maps a regular expression for a whole unknown word to the advice, in which `{}` stands for that word.
    """

    def __init__(self, *args: Any, hints: Mapping[str, str] = MappingProxyType({}), **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.hints = hints

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta["arguments"] = tuple(args)
        with self._explain_unknown_options(ctx):
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        with self._explain_unknown_options(ctx):  # A command parses its options when it is invoked.
            return super().invoke(ctx)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if not ctx.resilient_parsing and self.get_command(ctx, name) is None and (hint := self._find_hint(name)):
            ctx.fail(f"No such command {name!r}. {hint}")
        return super().resolve_command(ctx, args)

    @contextmanager
    def _explain_unknown_options(self, ctx: click.Context) -> Iterator[None]:
        try:
            yield
        except click.NoSuchOption as error:
            # Click reads -bench as a group of short options, and reports only -b.
            words = [argument.partition("=")[0] for argument in ctx.meta["arguments"]]
            word = next((word for word in words if word.startswith(error.option_name)), error.option_name)
            failed = error.ctx or ctx
            options = [name for param in failed.command.get_params(failed) for name in param.opts]
            completions = [name for name in options if name.startswith(f"--{word.lstrip('-')}")]
            hint = self._find_hint(word) or (len(completions) == 1 and f"Did you mean {completions[0]!r}?")
            if not hint:
                raise
            raise click.UsageError(f"No such option {word!r}. {hint}", failed) from None

    def _find_hint(self, word: str) -> str:
        hints = (hint for pattern, hint in self.hints.items() if re.fullmatch(pattern, word))
        return next(hints, "").replace("{}", word)


class FractionRange(click.FloatRange):
    """A parameter type for a fraction, whose error explains how to write a percentage."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            number = parse_fraction(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)
        return super().convert(number, param, ctx)


def output_options[Function: Callable[..., Any]](help_text: str) -> Callable[[Function], Function]:
    """Return a decorator that adds `--output` and its shorthand `--json`. Both set the parameter `output`."""

    def decorate(function: Function) -> Function:
        function = click.option("--json", "output", flag_value="json", help="Same as --output json.")(function)
        return click.option("-o", "--output", type=click.Choice(["table", "json"]), help=help_text)(function)

    return decorate


def add_help_command(group: click.Group) -> None:
    """Add the hidden command `help [COMMAND]…`, unless `group` has a command of that name."""

    @click.command("help", hidden=True)
    @click.argument("names", nargs=-1, metavar="[COMMAND]…")
    @click.pass_context
    def show_help(ctx: click.Context, /, names: tuple[str, ...]) -> None:
        """Show the help of the program or of a command."""
        assert ctx.parent is not None
        ctx = ctx.parent
        for name in names:
            command = ctx.command.get_command(ctx, name) if isinstance(ctx.command, click.Group) else None
            if command is None:
                ctx.fail(f"No such command {name!r}.")
            ctx = click.Context(command, ctx, name)
        click.echo(ctx.get_help())

    group.commands.setdefault("help", show_help)


def add_completion_command(group: click.Group, program: str) -> None:
    """Add the command `completion SHELL` for the executable `program`."""

    @group.command(help=f"Print a shell completion script.\n\nFor ~/.bashrc: source <({program} completion bash)")
    @click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
    def completion(shell: str) -> None:
        completion_class = get_completion_class(shell)
        assert completion_class is not None
        click.echo(completion_class(group, {}, program, f"_{program.upper()}_COMPLETE").source())
