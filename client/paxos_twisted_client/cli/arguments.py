"""Separation of options from positional arguments, on the command line and at the prompt.

A token is an option if it starts with one or two dashes and a letter. Negative numbers and everything after `--` are
positional arguments.
"""

import re
from collections.abc import Sequence
from typing import Final

import click

from paxos_twisted.apps.cli import InputError

_OPTION: Final = re.compile(r"--?[^\W\d]")


class UnknownOptionError(InputError):
    """An option was entered at the prompt, where commands accept none."""


class DataCommand(click.Command):
    """A command that accepts negative numbers as arguments and still rejects unknown options.

    Click's `ignore_unknown_options` would allow negative numbers too, but it turns mistyped options into data.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the positional arguments after `--`, then let Click parse the result."""
        takes_value = list_value_options(self, ctx)
        options: list[str] = []
        positional: list[str] = []
        tokens = iter(args)
        for token in tokens:
            if token == "--":
                break
            if token in takes_value:
                value = next(tokens, None)
                if value is None:  # Click reports the missing value.
                    return super().parse_args(ctx, [*options, token])
                options += [token, value]
            elif _OPTION.match(token):
                options.append(token)
            else:
                positional.append(token)
        return super().parse_args(ctx, [*options, "--", *positional, *tokens])


def list_value_options(command: click.Command, ctx: click.Context) -> set[str]:
    """Return the spellings of the options that consume the next argument."""
    return {
        name
        for param in command.get_params(ctx)
        if isinstance(param, click.Option) and not (param.is_flag or param.count)
        for name in param.opts
    }


def parse_prompt_tokens(tokens: Sequence[str]) -> list[str]:
    """Return the tokens of a prompt command without the `--` separator.

    Raises:
        UnknownOptionError: An option precedes the separator.
    """
    for index, token in enumerate(tokens):
        if token == "--":
            return [*tokens[:index], *tokens[index + 1 :]]
        if _OPTION.match(token):
            raise UnknownOptionError(f"unknown option {token!r}; to use it as a value, put -- before it")
    return list(tokens)


def parse_slash_command(line: str) -> tuple[str, str]:
    """Split a line such as `/join lobby` into the command and its argument.

    A line without a leading slash is free text and is not checked for options.

    Raises:
        UnknownOptionError: The command is followed by an option.
    """
    command, _, argument = line.partition(" ")
    if command.startswith("/"):
        argument = " ".join(parse_prompt_tokens(argument.split(" ")))
    return command, argument
