"""Separation of options from positional arguments, on the command line and at the prompt.

A word is an option if it starts with one or two dashes and a letter. Negative numbers and everything after `--` are
positional arguments.
"""

import re
from collections.abc import Sequence
from typing import Final

import click

from paxos_twisted.apps.cli import FormError

_OPTION: Final = re.compile(r"--?[^\W\d]")


class UnknownOptionError(FormError):
    """An option was entered at the prompt, where commands accept none."""


class DataCommand(click.Command):
    """A command that accepts negative numbers as arguments and still rejects unknown options.

    Click's `ignore_unknown_options` would allow negative numbers too, but it turns mistyped options into data.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the positional arguments after `--`, then let Click parse the result."""
        params = self.get_params(ctx)
        takes_value = {
            name
            for param in params
            if isinstance(param, click.Option) and not (param.is_flag or param.count)
            for name in param.opts
        }
        options: list[str] = []
        positional: list[str] = []
        words = iter(args)
        for word in words:
            if word == "--":
                break
            if word in takes_value:
                value = next(words, None)
                if value is None:  # Click reports the missing value.
                    return super().parse_args(ctx, [*options, word])
                options += [word, value]
            elif _OPTION.match(word):
                options.append(word)
            else:
                positional.append(word)
        return super().parse_args(ctx, [*options, "--", *positional, *words])


def parse_prompt_words(words: Sequence[str]) -> list[str]:
    """Return the words of a prompt command without the `--` separator.

    Raises:
        UnknownOptionError: An option precedes the separator.
    """
    for index, word in enumerate(words):
        if word == "--":
            return [*words[:index], *words[index + 1 :]]
        if _OPTION.match(word):
            raise UnknownOptionError(f"unknown option {word!r}; to use it as a value, put -- before it")
    return list(words)


def parse_slash_command(line: str) -> tuple[str, str]:
    """Split a line such as `/join lobby` into the command and its argument.

    A line without a leading slash is free text and is not checked for options.

    Raises:
        UnknownOptionError: The command is followed by an option.
    """
    command, _, argument = line.partition(" ")
    if command.startswith("/"):
        argument = " ".join(parse_prompt_words(argument.split(" ")))
    return command, argument
