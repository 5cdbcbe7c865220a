"""Construction of a command-line client from an application's `AppCli`.

`build_cli` returns a Click group with manual mode, subcommands, the benchmark and shell completion; see `bankclient.py`
for an example. A program can supply its own manual mode, and can add commands with the help of `make_pool_factory` and
`run_reactor`.
"""

import gc
import os
import secrets
import signal
import sys
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from random import Random
from time import monotonic_ns
from typing import IO, TYPE_CHECKING, Any, Final, Protocol

import click
from click.core import ParameterSource
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from twisted.internet import task
from twisted.internet.defer import DeferredList

from paxos_twisted import __version__
from paxos_twisted.apps.cli import AppCli, BenchOption, CliArgument, CliCommand, InputError
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address
from paxos_twisted.common.click_support import add_completion_command, add_help_command
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.limits import NATIVE_COMMAND_BYTES_MAX, OP_BATCH_MAX
from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.common.process import GC_THRESHOLD, tune_garbage_collection
from paxos_twisted.common.stdio import EXIT_INTERRUPTED, OutputError, report_output_error
from paxos_twisted_client.adapters.twisted import close_pool, connect_pool, make_reactor_io
from paxos_twisted_client.cli.arguments import DataCommand, list_value_options
from paxos_twisted_client.cli.bench import Bench, BenchPlan, Trigger
from paxos_twisted_client.cli.cli_options import ClientSettings, DurationType, shared_options
from paxos_twisted_client.cli.command_parser import CommandBuilder
from paxos_twisted_client.cli.connection_notices import ConnectionNotices
from paxos_twisted_client.cli.reactor import execute, run_reactor
from paxos_twisted_client.core.codec import validate_idempotency_key
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.forwarding import ForwardingState
from paxos_twisted_client.core.pool import ClusterView, Pool
from paxos_twisted_client.core.session import Request
from paxos_twisted_client.history import HistoryWriter
from paxos_twisted_client.limits import BENCH_CLIENTS_MAX, BENCH_REQUESTS_MAX, OUTSTANDING_MAX
from paxos_twisted_client.node_selection import (
    FIRST,
    NEAREST,
    SELECTION_STRATEGIES,
    make_address_orders,
    sort_by_latency,
)

if TYPE_CHECKING:
    from paxos_twisted_client.cli.metrics_exporter import MetricsExporter

PROGRESS_PERIOD_S: Final = 0.1
BENCH_CONNECT_TIMEOUT_S: Final = 2.0
"""Maximum time that the benchmark waits for connections before it starts anyway."""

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


class ManualMode(Protocol):
    """A loop that reads and executes commands from a terminal or pipe."""

    async def run(self) -> int:
        """Process input until it ends, and return the exit code."""
        ...

    def show_connection_notice(self, text: str) -> None:
        """Tell the user about a redirect, or about a lost or restored connection."""
        ...


class ManualModeFactory(Protocol):
    """A constructor for a `ManualMode`, such as `paxos_twisted_client.cli.repl.Repl`."""

    def __call__(
        self, app_cli: Any, pool: Pool, terminal: Any, out: Console, err: Console, *, is_json: bool
    ) -> ManualMode:
        """Create a manual mode that reads from `terminal`, a `paxos_twisted_client.cli.terminal.Terminal`."""
        ...


class ClientGroup(click.Group):
    """A Click group whose help lists commands first and benchmark options in a separate, final section."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Accept `bench` in the place of a command as a spelling of `--bench`."""
        value_options, index = list_value_options(self, ctx), 0
        while index < len(args) and args[index].startswith("-"):
            index += 2 if args[index] in value_options else 1
        if "bench" not in self.commands:
            if args[index : index + 1] == ["bench"]:
                args = [*args[:index], "--bench", *args[index + 1 :]]
            elif args[index:] == ["help", "bench"]:
                args = args[:-1]
        return super().parse_args(ctx, args)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_commands(ctx, formatter)
        records, bench_records = [], []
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


def build_cli(app_cli: AppCli, manual_factory: ManualModeFactory | None = None) -> click.Group:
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
            _run_bench(app_cli, settings, **params)
        else:
            _run_manual(app_cli, settings, manual_factory)

    program.__doc__ = _format_help(app_cli)
    version = click.version_option(__version__, "-V", "--version", prog_name=app_cli.program)
    # Help lists these in reverse order.
    for decorate in (version, app_cli.add_bench_options, _bench_options(app_cli), shared_options):
        program = decorate(program)
    group = click.group(
        cls=ClientGroup,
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


def _reject_bench_options(ctx: click.Context) -> None:
    """Raise a usage error if a benchmark-only option was passed, instead of silently ignoring it."""
    for option in ctx.command.params:
        is_for_bench = isinstance(option, BenchOption)
        if is_for_bench and ctx.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{option.opts[0]} requires --bench")


def _format_help(app_cli: AppCli) -> str:
    examples = "".join(f"  {f'{app_cli.program} {args}':<35} {description}\n" for args, description in app_cli.examples)
    return (
        f"{app_cli.intro}\n\n\b\n{examples}\n"
        "By default, connect to the cluster that `paxoscluster up` started in this directory.\n"
    )


def _bench_options(app_cli: AppCli) -> Callable[[Any], Any]:
    """Return a decorator for the common benchmark options. A new option also belongs in `BenchPlan` and the report."""
    units = f"{app_cli.unit}s"
    options = [
        click.option("--bench", is_flag=True, help=f"Measure latency and throughput with random {units}."),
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
        *(
            [
                click.option(
                    "--batch",
                    type=click.IntRange(1, OP_BATCH_MAX),
                    default=1,
                    show_default=True,
                    cls=BenchOption,
                    help=f"Bench: {units} in each request; -n, --outstanding and --rate then count requests.",
                )
            ]
            if APPLICATIONS[app_cli.application].state_machine().op_batch_type is not None
            else []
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
            type=click.Path(dir_okay=False, path_type=Path),
            cls=BenchOption,
            help="Bench: record all requests and replies in this file.",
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
            type=click.Path(dir_okay=False, path_type=Path),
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
            make_pool = make_pool_factory(app_cli, settings)
            op = builder.build_op()
            if idempotency_key is not None:
                op = app_cli.make_repeatable(op, idempotency_key)
        except InputError as error:
            raise click.UsageError(str(error)) from error
        _run_command(app_cli, settings, make_pool, op, idempotency_key)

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
        is_required, metavar = argument in spec.arguments and not argument.accepts_stdin, None
        if param_names[argument.name] in option_names:  # Such as the argument USER and the option --user.
            param_names[argument.name] += "_argument"
            metavar = argument.name.upper() if is_required else f"[{argument.name.upper()}]"
        function = click.argument(param_names[argument.name], required=is_required, metavar=metavar)(function)
    group.command(spec.name, cls=DataCommand)(function)


def _parse_idempotency_key(text: str) -> str:
    validate_idempotency_key(text)
    return text


def _read_stdin(argument: CliArgument) -> str:
    """Read an argument from stdin, decoding invalid UTF-8 with surrogate escapes as for `sys.argv`."""
    try:
        data = None if sys.stdin.isatty() else sys.stdin.buffer.read(NATIVE_COMMAND_BYTES_MAX + 1)
    except OSError:  # Stdin is closed.
        data = None
    if data is None:
        raise click.UsageError(f"Missing argument '{argument.name.upper()}'; pass it on the command line or on stdin.")
    if not data:  # Probably a script with an unset variable: put KEY $VALUE
        raise click.UsageError(
            f"Missing argument '{argument.name.upper()}', and stdin is empty; pass '' for an empty value."
        )
    text = data.decode("utf-8", "surrogateescape")
    return text.removesuffix("\n") if argument.strip_newline else text


def _run_command(
    app_cli: AppCli, settings: ClientSettings, make_pool: Callable[..., Pool], op: Any, idempotency_key: str | None
) -> None:
    import json  # noqa: PLC0415 - keeps startup fast

    from paxos_twisted_client.cli.outcomes import (  # noqa: PLC0415
        EXIT_OK,
        format_outcome,
        get_exit_code,
        outcome_to_json,
    )

    is_json = settings.is_json

    async def run(reactor: Any) -> int:
        pool = make_pool(reactor)
        request = await execute(RequestExecutor(pool), op, idempotency_key)
        leader = pool.leader
        await close_pool(pool)
        code = get_exit_code(app_cli, request)
        try:
            if is_json:
                click.echo(json.dumps(outcome_to_json(app_cli, request, leader)))
            elif code == EXIT_OK:
                _print_result(app_cli, request)
            else:
                click.echo(
                    click.style(format_outcome(app_cli, request), fg="red"), err=True, color=_supports_color(sys.stderr)
                )
        except OutputError as error:
            # Do not report a rejection for a request that was applied, or a script might retry and apply it twice.
            output_error_code = report_output_error(
                error, "the request was applied, but the result" if code == EXIT_OK else "the result"
            )
            return code or output_error_code
        return code

    run_reactor(run)


def _print_result(app_cli: AppCli, request: Request) -> None:
    op, result = request.op, request.result
    raw = None if sys.stdout.isatty() else app_cli.format_raw(op, result)
    if raw is None:
        click.echo(app_cli.format_result(op, result))
    else:
        click.echo(raw, nl=False)
    if note := app_cli.format_note(op, result):
        click.echo(note, err=True)


# Manual mode


def _run_manual(app_cli: AppCli, settings: ClientSettings, manual_factory: ManualModeFactory | None) -> None:
    from paxos_twisted_client.cli.repl import Repl  # noqa: PLC0415 - slow to import
    from paxos_twisted_client.cli.terminal import PipeTerminal, PromptTerminal, Terminal  # noqa: PLC0415

    is_json = settings.is_json
    is_tty = sys.stdin.isatty() and sys.stdout.isatty()
    make_pool = _make_silent_pool_factory(app_cli, settings)
    if is_tty:
        from twisted.internet import asyncioreactor  # noqa: PLC0415 - the prompt runs on asyncio

        monotonic_reactor(asyncioreactor.install)

    async def run(reactor: Any) -> int:
        pool = make_pool(reactor)

        cluster = settings.resolve_target(app_cli.application).cluster
        terminal: Terminal = (
            PromptTerminal(app_cli.application, app_cli.completions, lambda: format_toolbar(app_cli, pool, cluster))
            if is_tty
            else PipeTerminal(reactor, sys.stdin)
        )
        factory: ManualModeFactory = Repl if manual_factory is None else manual_factory
        manual_mode = factory(
            app_cli, pool, terminal, Console(markup=False), Console(stderr=True, markup=False), is_json=is_json
        )
        ConnectionNotices(
            pool, manual_mode.show_connection_notice, verbose=settings.is_verbose, show_attempts=manual_factory is None
        )
        try:
            return await manual_mode.run()
        except OutputError as error:
            return report_output_error(error, "stopped: the last result")
        finally:
            await close_pool(pool)

    run_reactor(run)


def format_toolbar(app_cli: AppCli, pool: Pool, cluster: str) -> str:
    """Return the toolbar text, with the most important part first because narrow terminals truncate it."""
    connection_status = pool.leader or (
        f"looking for the leader: {pool.last_error}" if pool.last_error else "not connected"
    )
    return " · ".join(filter(None, (app_cli.format_toolbar(), connection_status, cluster)))


# Benchmark


def _run_bench(app_cli: AppCli, settings: ClientSettings, **params: Any) -> None:
    gc.freeze()  # Keep garbage collection pauses out of the measured latencies.
    gc.set_threshold(GC_THRESHOLD)
    from paxos_twisted_client.cli.report import get_bench_exit_code, print_json, print_tables  # noqa: PLC0415 - keeps startup fast

    if len(params["trigger_thresholds"]) != len(params["trigger_commands"]):
        raise click.UsageError("--at and --run must be paired: one COMMAND for each K")
    if settings.node is not None and params["target"] != FIRST:
        raise click.UsageError(f"--node and --target {params['target']} are mutually exclusive")
    seed = params["seed"] if params["seed"] is not None else secrets.randbelow(2**31)
    target = settings.resolve_target(app_cli.application)
    pools_per_client = len(make_address_orders(params["target"], target.addresses))
    plan = BenchPlan(
        params["requests"],
        params["clients"],
        params["outstanding"],
        params["rate"],
        params.get("batch", 1),
        seed,
        target=params["target"],
        pools_per_client=pools_per_client,
        duration_s=params["duration"],
        workload=app_cli.pop_workload_options(params),
    )
    triggers = [
        Trigger(threshold, command)
        for threshold, command in zip(params["trigger_thresholds"], params["trigger_commands"], strict=True)
    ]
    is_json = settings.is_json
    make_pool = make_pool_factory(app_cli, settings, report_outages=False)  # The report lists them.
    resolve_addresses = _make_address_resolver(app_cli, settings, plan)
    if params["history"] and settings.max_staleness_ms:
        raise click.UsageError("--history cannot be combined with --max-staleness: stale reads are not linearizable")
    history = _open_history(params["history"], app_cli)
    show_progress = sys.stderr.isatty() if params["progress"] is None else params["progress"]

    async def run(reactor: Any) -> int:
        address_orders = await resolve_addresses(reactor)
        pools = [
            make_pool(reactor, order)
            for _ in range(1 if params["shared_connection"] else plan.clients)
            for order in address_orders
        ]
        bench = Bench(reactor, pools, plan, app_cli=app_cli, history=history, triggers=triggers)
        exporter = _start_exporter(
            reactor, bench, params["metrics_port"], target.bench_metrics_port, params["metrics_file"]
        )
        interrupted = _stop_on_signal(reactor, bench)
        if exporter is not None:
            await exporter.wait_for_scrape()
        # Connect first, so that no round-trip time includes a dial. If the cluster is down, the requests fail.
        connected = DeferredList([connect_pool(pool) for pool in pools], consumeErrors=True)
        await connected.addTimeout(BENCH_CONNECT_TIMEOUT_S, reactor)
        if not interrupted:
            tune_garbage_collection()  # Default collection settings would dominate the cost of a request.
            bench.start()
        await _wait_with_progress(reactor, bench, Console(stderr=True, markup=False), show_progress)
        for pool in pools:
            await close_pool(pool)
        if history is not None:
            history.close()
            if history.failure:
                bench.write_errors.append(f"--history {params['history']}: {history.failure}")
        if exporter is not None:
            if not interrupted:
                await exporter.wait_for_scrape()
            try:
                await exporter.close()
            except OSError as error:
                bench.write_errors.append(f"--metrics-file {params['metrics_file']}: {error.strerror}")
        for text in bench.write_errors:
            click.echo(text, err=True)
        await _wait_for_triggers(reactor, bench)
        (print_json if is_json else print_tables)(bench, Console(markup=False))
        return EXIT_INTERRUPTED if interrupted else get_bench_exit_code(bench)

    run_reactor(run)


def _make_address_resolver(
    app_cli: AppCli, settings: ClientSettings, plan: BenchPlan
) -> Callable[[Any], Coroutine[Any, Any, list[tuple[Address, ...]]]]:
    """Return a coroutine function that computes the address order for each of a client's pools."""
    target, identity = settings.resolve_target(app_cli.application), settings.identity
    timeouts = settings.get_timeouts()

    async def resolve(reactor: Any) -> list[tuple[Address, ...]]:
        addresses = target.addresses
        if plan.target == NEAREST:
            addresses = await sort_by_latency(
                reactor,
                addresses,
                cluster=target.cluster,
                application=target.application,
                timeouts=timeouts,
                now_ns=monotonic_ns,
                identity=identity,
            )
        return make_address_orders(plan.target, addresses)

    return resolve


def _start_exporter(
    reactor: Any, bench: Bench, port: int | None, default_port: int | None, file: Path | None
) -> "MetricsExporter | None":
    """Export the benchmark's metrics. A port in use is an error only if it was requested on the command line."""
    if not (port or default_port or file):
        return None
    from twisted.internet.error import CannotListenError  # noqa: PLC0415 - keeps startup fast

    from paxos_twisted_client.cli.metrics import BenchMetrics  # noqa: PLC0415 - keeps startup fast
    from paxos_twisted_client.cli.metrics_exporter import MetricsExporter  # noqa: PLC0415 - needs a reactor

    metrics = BenchMetrics(bench.app_cli.application, bench.clients, bench.count_rejections)
    try:
        exporter = MetricsExporter(reactor, metrics.registry, port or default_port, file)
        bench.observers.append(metrics.on_done)
        return exporter
    except CannotListenError as error:
        if port is None:
            click.echo(f"warning: not exporting metrics on port {default_port}: {error.socketError}", err=True)
            return _start_exporter(reactor, bench, None, None, file)
        text = f"--metrics-port {port}: {error.socketError}"
    except OSError as error:
        text = f"--metrics-file {file}: {error.strerror}"
    click.echo(text, err=True)
    raise SystemExit(2)


def _open_history(path: Path | None, app_cli: AppCli) -> HistoryWriter | None:
    if path is None:
        return None
    try:
        file: IO[bytes] = path.open("wb")
    except OSError as error:
        raise click.UsageError(f"--history {path}: {error.strerror}") from error
    return HistoryWriter(file, app_cli)


def _stop_on_signal(reactor: Any, bench: Bench) -> list[int]:
    """Make SIGINT and SIGTERM stop the benchmark gracefully, and return a list that collects the signal received."""
    signals: list[int] = []

    def stop(signum: int, _frame: object) -> None:
        if signals:  # A second signal exits immediately.
            os._exit(EXIT_INTERRUPTED)
        signals.append(signum)
        reactor.callFromThread(bench.stop)

    signal.signal(signal.SIGINT, stop)
    reactor.callWhenRunning(signal.signal, signal.SIGTERM, stop)  # Twisted installs its own handler at startup.
    return signals


async def _wait_with_progress(reactor: Any, bench: Bench, console: Console, show_progress: bool) -> None:
    """Wait for the benchmark to finish, optionally showing a progress bar."""
    if not show_progress:
        await bench.finished
        return
    progress = Progress(
        TextColumn("{task.description}", "bold", markup=False),
        BarColumn(bar_width=None),
        MofNCompleteColumn(),
        TextColumn("{task.fields[rate]}", markup=False),
        TimeElapsedColumn(),
        TextColumn("{task.fields[where]}", "dim", markup=False),
        console=console,
        auto_refresh=False,  # Refresh from the reactor instead of a thread.
        transient=console.is_terminal,
    )
    bar = progress.add_task(
        f"{bench.app_cli.unit}s", total=None if bench.plan.duration_s else bench.total, rate="", where=""
    )

    def show() -> None:
        rate = f"{bench.completed / bench.seconds:,.0f}/s" if bench.seconds else ""
        pool = bench.pools[0]
        progress.update(bar, completed=bench.completed, rate=rate, where=pool.leader or "looking for the leader")
        progress.refresh()

    loop = task.LoopingCall(show)
    loop.clock = reactor
    with progress:
        running = loop.start(PROGRESS_PERIOD_S)
        await bench.finished
        loop.stop()
        await running
        show()


async def _wait_for_triggers(reactor: Any, bench: Bench) -> None:
    """Wait briefly for the `--run` commands to exit, so that the report includes their exit codes."""
    for _ in range(10):
        if all(trigger.process is None or trigger.process.poll() is not None for trigger in bench.triggers):
            return
        await task.deferLater(reactor, 0.05)


# Pools and reactor


def make_pool_factory(app_cli: AppCli, settings: ClientSettings, *, report_outages: bool = True) -> Callable[..., Pool]:
    """Return a function that creates a `Pool` for a command, from a reactor and an optional address order.

    The settings are validated immediately, so that usage errors are reported before the reactor starts. The first pool
    prints its connection notices to stderr, if `report_outages` or `--verbose` is set.
    """
    if settings.is_manual:
        raise click.UsageError(f"manual mode takes neither a command nor --bench; run: {app_cli.program} --manual")
    make_silent_pool = _make_silent_pool_factory(app_cli, settings)
    needs_notices = report_outages or settings.is_verbose

    def make_pool(reactor: Any, addresses: Sequence[Address] | None = None) -> Pool:
        nonlocal needs_notices
        pool = make_silent_pool(reactor, addresses)
        if needs_notices:
            needs_notices = False
            ConnectionNotices(pool, lambda text: click.echo(f"({text})", err=True), verbose=settings.is_verbose)
        return pool

    return make_pool


def _make_silent_pool_factory(app_cli: AppCli, settings: ClientSettings) -> Callable[..., Pool]:
    target, identity = settings.resolve_target(app_cli.application), settings.identity
    timeouts, loss, max_staleness_ms = settings.get_timeouts(), settings.loss, settings.max_staleness_ms
    forward = settings.forward
    if identity is not None and identity.user not in ("", OPERATOR):
        app_cli.set_default_user(identity.user)

    def make_pool(reactor: Any, addresses: Sequence[Address] | None = None) -> Pool:
        return Pool(
            target.addresses if addresses is None else addresses,
            cluster=target.cluster,
            application=target.application,
            timeouts=timeouts,
            identity=identity,
            max_staleness_ms=max_staleness_ms,
            view=ClusterView(forwarding=ForwardingState(is_forced=forward)),
            io=make_reactor_io(reactor, rng=Random(secrets.randbits(128)), loss=loss),
        )

    return make_pool


def _supports_color(stream: IO[str]) -> bool:
    return stream.isatty() and not os.environ.get("NO_COLOR")
