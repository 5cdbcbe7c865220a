"""Commands and options that the command-line programs have in common."""

from collections.abc import Callable
from typing import Any, TypeVar

import click

Function = TypeVar("Function", bound=Callable[..., Any])


def output_options(help_text: str) -> Callable[[Function], Function]:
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
        from click.shell_completion import get_completion_class  # noqa: PLC0415 - keeps startup fast

        completion_class = get_completion_class(shell)
        assert completion_class is not None
        click.echo(completion_class(group, {}, program, f"_{program.upper()}_COMPLETE").source())
