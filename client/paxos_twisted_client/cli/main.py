"""Construction of a command-line client from an application's `AppCli`.

`build_cli` returns a Click group with manual mode, subcommands, the benchmark and shell completion; see `bankclient.py`
for an example. A program can supply its own manual mode, and can add commands. This module only declares the command
line; the modules that run the commands are imported on first use.
"""

import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final
lazy import select

import click
from click.core import ParameterSource

from paxos_twisted import __version__
from paxos_twisted.common.click_support import HintingGroup, add_completion_command, add_help_command
from paxos_twisted.common.limits import NATIVE_COMMAND_BYTES_MAX
from paxos_twisted.common.output_file import NamedPath
from paxos_twisted.common.user_path import UserPath
from paxos_twisted_client.limits import BENCH_CLIENTS_MAX, BENCH_REQUESTS_MAX, OUTSTANDING_MAX
lazy from paxos_twisted.apps.cli import AppCli, BenchOption, CliArgument, CliCommand, InputError
lazy from paxos_twisted.apps.registry import APPLICATIONS
lazy from paxos_twisted.apps.reserved import ISOLATING_APPS
lazy from paxos_twisted.common import text_input
lazy from paxos_twisted_client.cli import pools, single_command
lazy from paxos_twisted_client.cli.arguments import DataCommand, list_value_options
lazy from paxos_twisted_client.cli.benchmark import command as bench_command
lazy from paxos_twisted_client.cli.cli_options import ClientSettings, DurationType, shared_options
lazy from paxos_twisted_client.cli.command_parser import CommandBuilder
lazy from paxos_twisted_client.cli.manual import mode as manual_mode
lazy from paxos_twisted_client.core import codec
lazy from paxos_twisted_client.node_selection import (
    FIRST,
    SELECTION_STRATEGIES,
)

EXIT_CODES_HELP: Final = """\b
Exit codes:
  0    success
  1    rejected by {server} or by the cluster
  2    invalid arguments
  4    timed out, or the outcome is unknown
  5    cannot write the output (a single command has already been applied)
  130  interrupted
"""

BENCH_HELP_PREFIX: Final = "Bench: "
"""The label of benchmark options in the CLI reference. `--help` omits it, because it has a section for them."""

SHARED_OPTION_NAMES: Final = (
    "endpoints", "config", "cluster", "identity", "plaintext", "user", "output", "timeout", "dial_timeout",
    "read_timeout", "write_timeout", "max_staleness", "forward", "loss", "node", "verbose", "manual",
)  # fmt: skip
"""The parameter names added by `shared_options`."""

COMMAND_SYNONYMS: Final = {"put": "set|write", "get": "read", "delete": "del|rm|remove", "post": "send|say"}
"""The names that other tools use for a command, as regular expressions."""


class ClientGroup(HintingGroup):
    """A Click group whose help lists commands first and benchmark options in a separate, final section."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """In the place of a command, accept `bench` for `--bench`, and a number for `--id` if the program has it."""
        value_options = list_value_options(self, ctx)
        index = 0
        while index < len(args) and args[index].startswith("-"):
            index += 2 if args[index] in value_options else 1
        if "--id" in value_options and index < len(args) and args[index].isdecimal():
            return self.parse_args(ctx, [*args[:index], "--id", *args[index:]])
        if "bench" not in self.commands:
            if args[index : index + 1] == ["bench"]:
                args = [*args[:index], "--bench", *args[index + 1 :]]
            elif args[index:] == ["help", "bench"]:
                args = args[:-1]
        return super().parse_args(ctx, args)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_commands(ctx, formatter)
        records = []
        bench_records = []
        for option in self.get_params(ctx):
            if (record := option.get_help_record(ctx)) is None:
                continue
            if isinstance(option, BenchOption):
                bench_records.append((record[0], record[1].removeprefix(BENCH_HELP_PREFIX)))
            else:
                records.append(record)
        for heading, rows in (
            ("Options", records),
            ("Benchmark options", [(name, text[0].upper() + text[1:]) for name, text in bench_records]),
        ):
            with formatter.section(heading):
                formatter.write_dl(rows)


def build_cli(
    app_cli: AppCli, load_manual_mode: Callable[[], manual_mode.ManualModeFactory | None] = lambda: None
) -> click.Group:
    """Build the Click group for an application's client, optionally with a custom manual mode."""

    def program(ctx: click.Context, /, **params: Any) -> None:
        settings = ClientSettings()
        settings.update({name: params.pop(name) for name in SHARED_OPTION_NAMES})
        ctx.obj = settings
        if not params["bench"]:
            _reject_bench_options(ctx)
        if ctx.invoked_subcommand is not None:
            if params["bench"]:
                raise click.UsageError(f"--bench and {ctx.invoked_subcommand} are mutually exclusive")
            return
        if params["bench"]:
            if params["duration"] and ctx.get_parameter_source("requests") is ParameterSource.DEFAULT:
                params["requests"] = BENCH_REQUESTS_MAX
            bench_command.run_bench(app_cli, settings, **params)
        else:
            manual_mode.run_manual(app_cli, settings, load_manual_mode())

    program.__doc__ = _format_help(app_cli)
    version = click.version_option(__version__, "-V", "--version", prog_name=app_cli.program)
    # Help lists these in reverse order.
    for decorate in (version, app_cli.add_bench_options, _bench_options(app_cli), shared_options):
        program = decorate(program)
    group = click.group(
        cls=ClientGroup,
        hints=_make_hints(app_cli),
        invoke_without_command=True,
        context_settings={"help_option_names": ["-h", "--help"]},
        epilog=EXIT_CODES_HELP.format(server=app_cli.service_name),
    )(click.pass_context(program))
    for spec in app_cli.commands:
        _add_command(group, app_cli, spec)
    if " " not in app_cli.program:  # Completion is registered per executable, so skip `paxosclient APP`.
        add_completion_command(group, app_cli.program)
    add_help_command(group)
    return group


def _make_hints(app_cli: AppCli) -> dict[str, str]:
    """Return the advice for unknown commands. See `HintingGroup`."""
    names = {command.name for command in app_cli.commands}
    hints = {synonyms: f"Did you mean {name!r}?" for name, synonyms in COMMAND_SYNONYMS.items() if name in names}
    if app_cli.application == "etcd":  # `kvclient` refers its users here.
        hints |= {"get|read": "To read a key, use `range KEY`.", "delete|del|rm": "Use `delete-range KEY`."}
    return hints | {r"\d+": "To benchmark that many requests, use: --bench -n {}"}


def _reject_bench_options(ctx: click.Context) -> None:
    """Raise a usage error if a benchmark-only option was passed, instead of silently ignoring it."""
    for option in ctx.command.params:
        is_for_bench = isinstance(option, BenchOption)
        if is_for_bench and ctx.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{option.opts[0]} requires --bench")


def _format_help(app_cli: AppCli) -> str:
    examples = "".join(
        f"  {f'{app_cli.program} {args}':<34}  {description}\n" for args, description in app_cli.examples
    )
    return (
        f"{app_cli.intro}\n\n\b\n{examples}\n"
        "By default, connect to the cluster that `paxoscluster up` started in this directory.\n"
    )


def _real_data_options(application: str) -> list[Callable[[Any], Any]]:
    if application == "etcd":  # Its benchmark has no workload for real keys.
        return []
    if application in ISOLATING_APPS:
        text = "change real data instead of the part that is reserved for tests."
    else:
        text = "change the cluster's data without asking, even if it is not empty."
    return [click.option("--real-data", is_flag=True, cls=BenchOption, help=BENCH_HELP_PREFIX + text)]


def _bench_options(app_cli: AppCli) -> Callable[[Any], Any]:
    """Return a decorator for the common benchmark options. A new option also belongs in `BenchPlan` and the report."""
    units = f"{app_cli.unit}s"
    options = [
        click.option("--bench", is_flag=True, help=f"Measure latency and throughput with random {units}."),
        *_real_data_options(app_cli.application),
        click.option(
            "-n",
            "--requests",
            type=click.IntRange(1, BENCH_REQUESTS_MAX),
            default=500,
            show_default=True,
            cls=BenchOption,
            help=f"Bench: {units} per client.",
        ),
        click.option(
            "--duration",
            type=DurationType(),
            cls=BenchOption,
            help="Bench: stop sending after this time, such as 10s. It lifts the default of -n.",
        ),
        click.option(
            "--clients",
            type=click.IntRange(1, BENCH_CLIENTS_MAX),
            default=1,
            show_default=True,
            cls=BenchOption,
            help="Bench: number of concurrent clients.",
        ),
        click.option(
            "--outstanding",
            type=click.IntRange(1, OUTSTANDING_MAX),
            default=1,
            show_default=True,
            cls=BenchOption,
            help=f"Bench: {units} in flight per client.",
        ),
        click.option(
            "--rate",
            type=click.FloatRange(0, min_open=True),
            cls=BenchOption,
            help=f"Bench: {units} per second across all clients, sent without waiting for replies (open loop).",
        ),
        click.option(
            "--shared-connection", is_flag=True, cls=BenchOption, help="Bench: all clients share one connection."
        ),
        click.option(
            "--target",
            type=click.Choice(SELECTION_STRATEGIES),
            default=FIRST,
            show_default=True,
            cls=BenchOption,
            help="Bench: the node to contact: the first listed, each in turn, or the nearest. Followers "
            "redirect clients to the leader.",
        ),
        click.option(
            "--seed", type=int, envvar="PAXOS_SEED", cls=BenchOption, help=f"Bench: seed for the random {units}."
        ),
        click.option(
            "--history",
            type=UserPath(dir_okay=False, allow_dash=True),
            cls=BenchOption,
            help="Bench: record all requests and replies in this file, or - for standard output.",
        ),
        click.option(
            "--progress/--no-progress",
            default=None,
            cls=BenchOption,
            help="Bench: show a progress bar. Default: on a terminal.",
        ),
        click.option(
            "--at",
            "trigger_thresholds",
            type=click.IntRange(0),
            multiple=True,
            metavar="K",
            cls=BenchOption,
            help=f"Bench: after K {units}, start the --run command. Both may be repeated.",
        ),
        click.option(
            "--run",
            "trigger_commands",
            multiple=True,
            metavar="COMMAND",
            cls=BenchOption,
            help="Bench: the shell command for --at.",
        ),
        click.option(
            "--metrics-port",
            type=click.IntRange(1, 65535),
            cls=BenchOption,
            help="Bench: serve metrics for Prometheus on this port.",
        ),
        click.option(
            "--metrics-file",
            type=NamedPath(),
            cls=BenchOption,
            help="Bench: write the metrics to this file, for node-exporter.",
        ),
    ]

    def decorate(function: Any) -> Any:
        for option in reversed(options):
            function = option(function)
        return function

    return decorate


# Subcommands


def _add_command(group: click.Group, app_cli: AppCli, spec: CliCommand) -> None:
    arguments: tuple[CliArgument, ...] = (*spec.arguments, *spec.optional)
    param_names = {argument.name: argument.name.lower() for argument in arguments}

    def command(settings: ClientSettings, /, idempotency_key: str | None, **params: Any) -> None:
        tokens = [token for argument in arguments if (token := params.pop(param_names[argument.name])) is not None]
        settings.update(params)
        if len(tokens) == len(spec.arguments) - 1 and spec.arguments[-1].accepts_stdin:
            tokens.append(_read_stdin(spec.arguments[-1]))
        try:
            builder = CommandBuilder.from_tokens(app_cli, [spec.name, *tokens])
            make_pool = pools.make_pool_factory(app_cli, settings)
            op = builder.build_op()
            if idempotency_key is not None:
                op = app_cli.make_repeatable(op, idempotency_key)
        except InputError as error:
            raise click.UsageError(str(error)) from error
        sys.exit(single_command.run_command(app_cli, settings, make_pool, op, idempotency_key))

    command.__doc__ = spec.summary
    key_option = click.option(
        "--idempotency-key",
        type=_parse_idempotency_key,
        metavar="TEXT",
        help="Apply a write once, however often it is repeated with this key. Reads ignore it.",
    )
    function = click.pass_obj(key_option(shared_options(app_cli.add_command_options(command))))
    option_names = {option.name for option in getattr(function, "__click_params__", ())}
    for argument in reversed(arguments):
        is_required = argument in spec.arguments and not argument.accepts_stdin
        metavar = None
        if param_names[argument.name] in option_names:  # Such as the argument USER and the option --user.
            param_names[argument.name] += "_argument"
            metavar = argument.name.upper() if is_required else f"[{argument.name.upper()}]"
        function = click.argument(param_names[argument.name], required=is_required, metavar=metavar)(function)
    group.command(spec.name, cls=DataCommand, is_complete_write=partial(_is_complete_write, app_cli, spec))(function)


def _is_complete_write(app_cli: AppCli, spec: CliCommand, words: Sequence[str]) -> bool:
    arguments = (*spec.arguments, *spec.optional)
    if not len(spec.arguments) <= len(words) <= len(arguments):
        return False
    try:
        op = spec.make_op(
            **{argument.name: argument.read(word) for argument, word in zip(arguments, words, strict=False)}
        )
    except ValueError:
        return False
    return not APPLICATIONS[app_cli.application].state_machine().is_read(op)


def _parse_idempotency_key(text: str) -> str:
    codec.validate_idempotency_key(text)
    return text


def _read_stdin(argument: CliArgument) -> str:
    """Read an argument from stdin, in which bytes that are not UTF-8 become surrogate escapes, as in `sys.argv`."""
    try:
        data = None if sys.stdin.isatty() else _read_stdin_bytes(NATIVE_COMMAND_BYTES_MAX + 1)
    except OSError:  # Stdin is closed.
        data = None
    if data is None:
        raise click.UsageError(f"Missing argument '{argument.name.upper()}'; pass it on the command line or on stdin.")
    if not data:  # Probably a script with an unset variable: put KEY $VALUE
        raise click.UsageError(
            f"Missing argument '{argument.name.upper()}', and stdin is empty; pass '' for an empty value."
        )
    if len(data) > NATIVE_COMMAND_BYTES_MAX:
        raise click.UsageError(f"{argument.prompt}: stdin exceeds the limit of {NATIVE_COMMAND_BYTES_MAX} bytes")
    if not argument.strip_newline:
        return data.decode("utf-8", "surrogateescape")
    try:
        return text_input.decode_text(data, "stdin").removesuffix("\n")
    except text_input.FileError as error:
        raise click.UsageError(str(error)) from None


def _read_stdin_bytes(bytes_max: int) -> bytes:
    """Read to the end. A single read would return only a part if the parent process made the pipe non-blocking."""
    data = b""
    while len(data) < bytes_max and (chunk := sys.stdin.buffer.read(bytes_max - len(data))) != b"":
        if chunk is None:
            select.select([sys.stdin], [], [])
        else:
            data += chunk
    return data
