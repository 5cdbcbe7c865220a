"""The interface through which an application defines its command-line client.

An `AppCli` is enough to generate a complete program with a prompt, subcommands, help and a benchmark. See
`docs/new-application.md`.
"""

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from random import Random
from typing import Any, Final, NamedTuple, Protocol

import click
import msgspec
from click.core import ParameterSource

from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.words import format_text, split_words
lazy from paxos_twisted.apps import argument_parser, value_format
lazy from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
lazy from paxos_twisted.apps.model import CheckerModel
lazy from paxos_twisted.apps.registry import APPLICATIONS, App
lazy from paxos_twisted.apps.struct_json import to_kebab_case
lazy from paxos_twisted.statemachine.applications.methods import Declined, ReturnValue
lazy from paxos_twisted.statemachine.optional import get_client_operations

BUILTIN_COMMANDS: Final = {
    "status": "show the connection and round-trip times",
    "help": "list the commands",
    "quit": "exit (or press Ctrl-D)",
}
"""Commands that manual mode provides for every application, with their help text."""

_BUILTIN_NAMES: Final = {"status": "status", "help": "help", "?": "help", "quit": "quit", "exit": "quit"}
"""The built-in command that each word stands for, with the preferred word first."""


def is_inherited_from_env(context: click.Context, option: click.Parameter) -> bool:
    """Return whether a subcommand's option got its value from an environment variable.

    The subcommand must ignore such a value: the parent command has already applied it, or has applied a command-line
    value that takes precedence.
    """
    from_env = context.get_parameter_source(option.name or "") is ParameterSource.ENVIRONMENT
    return context.parent is not None and from_env


class InputError(ValueError):
    """User input is invalid. The message is suitable for display."""


class CliArgument(NamedTuple):
    """A positional argument of a `CliCommand`."""

    name: str
    """The keyword passed to `CliCommand.make_op`. Help text shows it in uppercase."""
    prompt: str
    """The label used to prompt for the argument and to prefix its error messages."""
    read: Callable[[str], Any]
    """The parser for the argument's text. It raises `ValueError` with a message that omits the label."""
    accepts_stdin: bool = False
    """Whether a subcommand reads the argument from stdin if it is omitted. Valid only on the last required argument."""
    strip_newline: bool = False
    """Whether stdin is decoded as a text file, without its final newline. Otherwise, every byte is kept."""


class CliCommand(NamedTuple):
    """An application command, available both as a subcommand and in manual mode."""

    name: str
    arguments: tuple[CliArgument, ...]
    """The required arguments, in order. Manual mode prompts for any that are missing."""
    make_op: Callable[..., Any]
    """A function that builds the operation from keyword arguments, or raises `ValueError` if they conflict."""
    summary: str
    """The description in `--help`, with arguments in uppercase, such as "Deposit AMOUNT into ACCOUNT"."""
    short_help: str
    """The description in manual mode's command list, such as "deposit money"."""
    optional: tuple[CliArgument, ...] = ()
    """Optional arguments that follow the required ones. Manual mode never prompts for them."""

    @property
    def usage(self) -> str:
        """The command's syntax, such as `history ROOM [COUNT]`."""
        required = (argument.name.upper() for argument in self.arguments)
        return " ".join([self.name, *required, *(f"[{argument.name.upper()}]" for argument in self.optional)])


class Workload(Protocol):
    """An infinite source of benchmark operations."""

    def next(self) -> Any:
        """Generate the next operation."""
        ...


class GeneratorWorkload:
    """The default benchmark workload, backed by the application's `OpGenerator`."""

    def __init__(self, generator: OpGenerator, rng: Random, client: int) -> None:
        self._generator = generator
        self._rand = rng.random
        self._profile = WorkloadProfile(accounts=1000, preserves_data=True)
        self._client = client

    def next(self) -> Any:
        return self._generator.generate(self._rand, self._profile, self._client)


class BenchOption(click.Option):
    """An option that is valid only with `--bench`. Pass it to `click.option` as `cls`."""


class AppCli:
    """The application-specific part of a command-line client.

    Everything has a default. Most subclasses override `commands` or `format_result`.
    """

    application: str
    """The application's name in the cluster configuration."""
    unit: str = "request"
    """The singular noun for an operation in messages. Its plural is formed by appending "s"."""
    commands: Sequence[CliCommand] = ()
    """The commands. By default, each of the application's public methods is a command."""
    _has_derived_commands = False

    @property
    def service_name(self) -> str:
        """The name of the service in help text, such as "the bank"."""
        return f"the {self.application}"

    @property
    def intro(self) -> str:
        """The first line of the program's `--help`."""
        return f"Client for the replicated {self.application}."

    @property
    def example(self) -> str:
        """The sample command shown when manual mode starts."""
        return self.commands[0].usage

    @property
    def examples(self) -> Sequence[tuple[str, str]]:
        """The usage examples in `--help`, as (arguments, description) pairs."""
        return (
            ("", f"enter {self.unit}s at a prompt"),
            (self.example, f"send one {self.unit}"),
            ("--bench", "run a benchmark"),
        )

    hints: str = ""
    """Extra help that manual mode prints below the command list."""
    leading_argument: CliArgument | None = None
    """A numeric argument that manual mode prompts for before the command. It may also be entered on its own."""
    prompted_inputs: str = "the command and its arguments"
    """The inputs prompted for after an empty line, as listed in the startup banner."""
    rejected_label: str = "declined by the application"
    """The benchmark summary's description of results for which `is_rejected` is true."""
    rejected_key: str = "rejected"
    """The key under which the JSON benchmark report counts rejected operations."""

    def set_default_user(self, user: str) -> None:
        """Use the authenticated user as the display name, unless a name was set explicitly.

        Args:
            user: The user name from the client's certificate or token.
        """
        return

    # Input

    def split(self, line: str) -> list[str]:
        """Split a line entered in manual mode into tokens. By default, quotes enclose a token that has spaces.

        Args:
            line: The input, without its newline.

        Returns:
            The command name followed by its arguments.

        Raises:
            InputError: The line is malformed, for example by an unclosed quote.
        """
        try:
            return split_words(line)
        except ValueError as error:
            raise InputError(str(error)) from None

    # Results

    @cached_property
    def _outcome(self) -> Callable[[Any], str]:
        return APPLICATIONS[self.application].state_machine().outcome

    def is_rejected(self, op: Any, result: Any) -> bool:
        """Return whether the application rejected `op`. The benchmark counts rejections separately.

        Args:
            op: The operation.
            result: The result that the application returned.

        Returns:
            By default, True if the outcome of `result` is "rejected".
        """
        return self._outcome(result) == "rejected"

    def succeeded(self, op: Any, result: Any) -> bool:
        """Return whether `op` succeeded. If it did not, a subcommand exits with code 1.

        Args:
            op: The operation.
            result: The result that the application returned.

        Returns:
            By default, the opposite of `is_rejected`.
        """
        return not self.is_rejected(op, result)

    def format_result(self, op: Any, result: Any) -> str:
        """Format a result for display.

        Args:
            op: The operation that was sent.
            result: The application's result, which may be a rejection.

        Returns:
            One line, or several for a listing, with no trailing newline. The default shows a method's return value as
            an argument would give it, or the class and fields of a `Message`, such as "total: value=42".
        """
        if isinstance(result, Declined):
            return f"rejected: {escape_control_chars(result.text)}"
        if isinstance(result, ReturnValue):
            return format_text(_format_return_value(result))
        return value_format.format_fields(result)

    def format_note(self, op: Any, result: Any) -> str:
        """Format a supplementary message for stderr, such as how to fetch the next page.

        Args:
            op: The operation.
            result: The result that the application returned.

        Returns:
            The message, or "" for none (the default).
        """
        return ""

    def format_raw(self, op: Any, result: Any) -> bytes | None:
        """Format a result for output to a pipe or file.

        Args:
            op: The operation.
            result: The result that the application returned.

        Returns:
            The exact bytes to write, or None to use `format_result`. Unless that method is overridden, the default
            writes a returned string without escaping its control characters.
        """
        if isinstance(result, ReturnValue) and type(self).format_result is AppCli.format_result:
            return f"{_format_return_value(result)}\n".encode()
        return None

    @cached_property
    def _model(self) -> CheckerModel[Any, Any]:
        return APPLICATIONS[self.application].make_model()

    def op_to_json(self, op: Any) -> dict[str, object]:
        """Convert an operation to the JSON object used in histories and reports.

        Args:
            op: The operation.

        Returns:
            A JSON-serializable dictionary.
        """
        return self._model.op_to_json(op)

    def result_to_json(self, result: Any) -> dict[str, object]:
        """Convert a result to the JSON object used in histories and reports.

        Args:
            result: The result that the application returned.

        Returns:
            A JSON-serializable dictionary.
        """
        return self._model.result_to_json(result)

    def to_output_json(self, message: Any, *, is_result: bool) -> dict[str, object]:
        """Convert an operation or a result to the JSON object that `--json` prints.

        Args:
            message: The operation or the result.
            is_result: Which of the two it is.

        Returns:
            What `op_to_json` or `result_to_json` returns, if the application defines that method or its own commands.
            Otherwise, the same object with each value in a form that the derived commands accept as an argument.
        """
        name = "result_to_json" if is_result else "op_to_json"
        owners = ((self, AppCli), (self._model, CheckerModel))
        if self._has_derived_commands and all(getattr(type(own), name) is getattr(base, name) for own, base in owners):
            return value_format.to_output_json(message)
        return self.result_to_json(message) if is_result else self.op_to_json(message)

    # Options and benchmark

    def make_repeatable(self, op: Any, idempotency_key: str) -> Any:
        """Replace any part of an operation that would differ if the same command line ran again, such as a random ID.

        Args:
            op: The operation built from the command line.
            idempotency_key: The value of `--idempotency-key`.

        Returns:
            The operation to send. The default is `op`.

        Raises:
            InputError: The operation cannot be repeated.
        """
        return op

    def add_command_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        """Add application-specific options to a subcommand.

        Args:
            command: The Click callback. It accepts no extra parameters, so each option must store its own value and set
                `expose_value=False`.

        Returns:
            The decorated callback.
        """
        return command

    def add_bench_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        """Decorate the top-level Click callback with application-specific options of class `BenchOption`.

        Args:
            command: The callback to decorate.

        Returns:
            The decorated callback. The default adds no options.
        """
        return command

    def pop_workload_options(self, params: dict[str, Any]) -> Mapping[str, Any]:
        """Extract and validate the options declared by `add_bench_options`.

        Args:
            params: The parsed Click parameters. The application removes its own.

        Returns:
            JSON-serializable options, which are passed to `make_workload` and included in the report.

        Raises:
            click.UsageError: The options conflict.
        """
        return {}

    def make_workload(self, seed: int, process: int, options: Mapping[str, Any]) -> Workload:
        """Create the workload for one benchmark client.

        Args:
            seed: The random seed shared by all clients.
            process: The client's zero-based index.
            options: The result of `pop_workload_options`.

        Returns:
            A workload that must be reproducible from these arguments on any host.
        """
        return GeneratorWorkload(APPLICATIONS[self.application].make_generator(), Random(f"{seed}/{process}"), process)

    def describe_workload(self, options: Mapping[str, Any]) -> str:
        """Summarize the workload options for the title of the benchmark report.

        Args:
            options: The values of the workload options, by parameter name.

        Returns:
            One line of text. The default lists each option's name and value.
        """
        return ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in options.items())

    # Prompt

    def format_toolbar(self) -> str:
        """Return the text to show next to the current node in the prompt's toolbar.

        Returns:
            The text, or "" for none (the default).
        """
        return ""

    # Derived properties

    @property
    def program(self) -> str:
        """The shell command that runs this client."""
        return APPLICATIONS[self.application].program

    @property
    def completions(self) -> dict[str, str]:
        """All commands available in manual mode, mapped to their help text."""
        return {command.name: command.short_help for command in self.commands} | list_builtins(self)


def find_builtin(app_cli: AppCli, word: str) -> str | None:
    """Return the built-in command that a word runs, or None. A command of the application takes precedence."""
    name = word.lower()
    if name not in _BUILTIN_NAMES or any(command.name == name for command in app_cli.commands):
        return None
    return _BUILTIN_NAMES[name]


def name_builtin(app_cli: AppCli, builtin: str) -> str | None:
    """Return the word that runs a built-in command, or None if the application has taken all of its words."""
    return next((word for word in _BUILTIN_NAMES if find_builtin(app_cli, word) == builtin), None)


def list_builtins(app_cli: AppCli) -> dict[str, str]:
    """Return the help text of the available built-in commands, by the word that runs each."""
    return {word: text for builtin, text in BUILTIN_COMMANDS.items() if (word := name_builtin(app_cli, builtin))}


def load_app_cli(app: App) -> AppCli:
    """Create the `AppCli` of a registered application."""
    app_cli: AppCli = (app.find_component("cli", AppCli) or AppCli)()
    app_cli.application = app.name
    if not app_cli.commands:
        operations = get_client_operations(app.state_machine())
        app_cli.commands = [_derive_command(name, op_types[-1]) for name, op_types in operations.items()]
        app_cli._has_derived_commands = True
    return app_cli


def _derive_command(name: str, op_class: type[msgspec.Struct]) -> CliCommand:
    """Build the command for an operation class, with its docstring as the help text."""
    required: list[CliArgument] = []
    optional: list[CliArgument] = []
    for field in msgspec.structs.fields(op_class):
        argument = CliArgument(field.name, field.name.replace("_", " "), partial(_parse_field, field.type))
        (required if field.required else optional).append(argument)
    summary = inspect.cleandoc(op_class.__doc__ or f"Send the {name} operation.")
    return CliCommand(to_kebab_case(name), tuple(required), op_class, summary, summary.split("\n")[0], tuple(optional))


def _parse_field(field_type: Any, text: str) -> Any:
    return argument_parser.parse_argument(field_type, text)


def _format_return_value(result: ReturnValue) -> str:
    return value_format.format_word(result.value, msgspec.structs.fields(result)[0].type)
