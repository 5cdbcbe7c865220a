"""Incremental parsing of a command and its arguments into an operation."""

from collections.abc import Sequence
from difflib import get_close_matches
from typing import Any, Final

from paxos_twisted.apps.cli import AppCli, CliArgument, CliCommand, InputError

COMMAND_FIELD: Final = "kind"
"""The pseudo-argument name that stands for the command itself."""

_QUOTED_CHARS_MAX: Final = 60
"""How much of an unknown command an error repeats. A file that is piped by mistake can have very long lines."""


class CommandBuilder:
    """A partially entered command, which tracks the arguments that are still missing."""

    def __init__(self, app_cli: AppCli) -> None:
        self.app_cli = app_cli
        self.command: CliCommand | None = None
        self.values: dict[str, Any] = {}

    @classmethod
    def from_tokens(cls, app_cli: AppCli, tokens: Sequence[str]) -> CommandBuilder:
        """Parse a command with some or all of its arguments, or the application's leading argument alone.

        Raises:
            InputError: The command is unknown, an argument is invalid, or there are too many arguments.
        """
        builder = cls(app_cli)
        builder._parse(tokens)
        return builder

    def _parse(self, tokens: Sequence[str]) -> None:
        leading = self.app_cli.leading_argument
        if leading is not None and tokens and _is_number(tokens[0]):
            if len(tokens) > 1:
                raise InputError(f"start with the {self.app_cli.unit}, e.g. {self.app_cli.example}")
            self._set(leading, tokens[0])
        elif tokens:
            self.command = find_command(self.app_cli, tokens[0])
            arguments = (*self.command.arguments, *self.command.optional)
            if len(tokens) - 1 > len(arguments):
                raise InputError(f"too many arguments; usage: {self.command.usage} (quote text that has spaces)")
            for argument, token in zip(arguments, tokens[1:], strict=False):
                self._set(argument, token)

    def next_missing(self) -> str | None:
        """Return the name of the next argument to prompt for, or None if the command is complete."""
        if self.command is None:
            leading = self.app_cli.leading_argument
            return COMMAND_FIELD if leading is None or leading.name in self.values else leading.name
        for argument in self.command.arguments:
            if argument.name not in self.values:
                return argument.name
        return None

    def check_complete(self) -> None:
        """Raise `InputError` if something is missing, for input that cannot be prompted for it."""
        if (name := self.next_missing()) is None:
            return
        if self.command is None:
            raise InputError(f"missing command; write each {self.app_cli.unit} on one line: {self.app_cli.example}")
        raise InputError(f"missing argument {name.upper()}; usage: {self.command.usage}")

    def get_prompt(self, name: str) -> str:
        """Return the prompt text for the argument `name`."""
        if name == COMMAND_FIELD:
            return f"{self.app_cli.unit} ({', '.join(command.name for command in self.app_cli.commands)})"
        return self._get_argument(name).prompt

    def fill(self, name: str, text: str) -> None:
        """Parse `text` as the value of the argument `name`.

        Raises:
            InputError: The value is invalid.
        """
        if name == COMMAND_FIELD:
            self.command = find_command(self.app_cli, text.strip())
        else:
            self._set(self._get_argument(name), text)

    def build_op(self) -> Any:
        """Build the operation. All required arguments must be set.

        Raises:
            InputError: The arguments conflict.
        """
        assert self.command is not None
        accepted = {argument.name for argument in (*self.command.arguments, *self.command.optional)}
        try:
            return self.command.make_op(**{name: value for name, value in self.values.items() if name in accepted})
        except ValueError as error:
            raise InputError(str(error)) from None

    def _get_argument(self, name: str) -> CliArgument:
        leading = self.app_cli.leading_argument
        if leading is not None and name == leading.name:
            return leading
        assert self.command is not None
        return next(argument for argument in (*self.command.arguments, *self.command.optional) if argument.name == name)

    def _set(self, argument: CliArgument, text: str) -> None:
        try:
            self.values[argument.name] = argument.read(text)
        except InputError:
            raise
        except ValueError as error:
            raise InputError(f"{argument.prompt}: {error}") from None


def find_command(app_cli: AppCli, text: str) -> CliCommand:
    """Look up a command by its name or a unique prefix, ignoring case.

    Raises:
        InputError: The name is unknown or ambiguous.
    """
    token = text.lower()
    matches = [command for command in app_cli.commands if command.name == token]
    matches = matches or [command for command in app_cli.commands if token and command.name.startswith(token)]
    if len(matches) == 1:
        return matches[0]
    names = list(app_cli.completions)
    suggestions = get_close_matches(token, names, n=1)
    hint = f"; did you mean {suggestions[0]}?" if suggestions else f"; expected one of {', '.join(names)}"
    raise InputError(f"unknown command {text[:_QUOTED_CHARS_MAX]!r}{hint}")


def _is_number(token: str) -> bool:
    return token.lstrip("+-").isdigit()
