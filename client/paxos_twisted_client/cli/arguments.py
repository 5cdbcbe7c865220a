"""Separation of options from positional arguments, on the command line and at the prompt.

A token is an option if it starts with one or two dashes and a letter. Negative numbers and everything after `--` are
positional arguments.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final
lazy import shlex

import click

from paxos_twisted.apps.cli import InputError
from paxos_twisted.common.sanitize import escape_control_chars

_OPTION: Final = re.compile(r"--?[^\W\d]")


class UnknownOptionError(InputError):
    """An option was entered at the prompt, where commands accept none."""


class DataCommand(click.Command):
    """A command that accepts negative numbers as arguments and still rejects unknown options.

    Click's `ignore_unknown_options` would allow negative numbers too, but it turns mistyped options into data.

    Args:
        is_complete_write: Tells whether some words are valid arguments of a write. If they are so together with one of
            the options, as in `put KEY -v`, the command line is rejected as ambiguous.
        child_index: The position of the argument that names a program to run. All later words belong to that program.
    """

    def __init__(
        self,
        *args: Any,
        is_complete_write: Callable[[Sequence[str]], bool] = lambda words: False,
        child_index: int | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._is_complete_write = is_complete_write
        self._child_index = child_index

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the positional arguments after `--`, then let Click parse the result."""
        value_options = list_value_options(self, ctx)
        options: list[str] = []
        positional: list[str] = []
        doubtful: list[tuple[int, str]] = []  # Each word that could be an argument, and its position if it were one.
        tokens = iter(args)
        for token in tokens:
            if token == "--":
                rest = list(tokens)
                doubtful = [] if rest else [(len(positional), token)]
                positional += rest
            elif not _OPTION.match(token):
                positional.append(token)
                if len(positional) - 1 == self._child_index:
                    positional += tokens
            elif _takes_next_word(token, value_options):
                value = next(tokens, None)
                if value is None:  # Click reports the missing value.
                    return super().parse_args(ctx, [*options, token])
                options += [token, value]
            else:
                options.append(token)
                doubtful.append((len(positional), token))
        if positional and not ctx.resilient_parsing:
            self._reject_ambiguity(ctx, positional, doubtful)
        return super().parse_args(ctx, [*options, "--", *positional])

    def _reject_ambiguity(self, ctx: click.Context, positional: list[str], doubtful: list[tuple[int, str]]) -> None:
        """Prevent `put KEY "$value"` from storing stdin or a default when the value looks like an option."""
        known = {"--", *(name for param in self.get_params(ctx) for name in param.opts)}
        for index, token in doubtful:
            name = token.partition("=")[0] if token.startswith("--") else token[:2]
            words = [*positional[:index], token, *positional[index:]]
            if name in known and self._is_complete_write(words):
                as_option = "" if token == "--" else f"; as an option, write {shlex.join([token, '--', *positional])}"
                ctx.fail(
                    escape_control_chars(
                        f"{token!r} could be an option or an argument. "
                        f"As an argument, write {shlex.join(['--', *words])}{as_option}"
                    )
                )


def _takes_next_word(token: str, value_options: set[str]) -> bool:
    """Return whether an option, or a group of short ones such as `-vc`, is followed by its value."""
    if token.startswith("--"):
        return token in value_options
    takes_value = [f"-{letter}" in value_options for letter in token[1:]]
    return takes_value[-1] and not any(takes_value[:-1])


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
