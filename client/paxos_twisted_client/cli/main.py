"""A client program, made from the client side of its application: prompt, single commands, bench, completion.

`client_program(side)` returns the click group; `bankclient.py` shows the few lines that a program consists of. A
program may add commands of its own to the group, and a manual mode of its own; `pool_maker` and `react` are for those.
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
from twisted.internet.defer import Deferred, DeferredList

from paxos_twisted import __version__
from paxos_twisted.apps.cli import ClientSide, Field, FormError, Verb
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.limits import COMMAND_BYTES_MAX, SERIES_MAX
from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.common.process import GC_THRESHOLD, tune_garbage_collection
from paxos_twisted.common.stdio import EXIT_INTERRUPTED, OutputError, tell_unwritten
from paxos_twisted_client.cli.arguments import DataCommand
from paxos_twisted_client.cli.bench import Bench, BenchPlan, Mark
from paxos_twisted_client.cli.cli_options import Settings, shared_options
from paxos_twisted_client.cli.command_parser import Form
from paxos_twisted_client.history import HistoryWriter
from paxos_twisted_client.limits import BENCH_CLIENTS_MAX, BENCH_REQUESTS_MAX, OUTSTANDING_MAX
from paxos_twisted_client.node_selection import FIRST, NEAREST, TARGETS, by_distance, starts
from paxos_twisted_client.pool import Move, Pool
from paxos_twisted_client.session import Request

if TYPE_CHECKING:
    from paxos_twisted_client.cli.metrics import Exposition

PROGRESS_PERIOD_S: Final = 0.1
OPENING_S: Final = 2.0
"""How long the bench waits for connections before it begins without them."""

EXIT_CODES: Final = """\b
Exit codes:
  0    done
  1    refused: by {server}, or by the cluster
  2    wrong arguments
  4    no answer in time, or the outcome is unknown
  5    the output cannot be written; a single command is done by then
  130  interrupted
"""

BENCH: Final = "Bench: "
"""What the help of an option begins with that only the bench heeds."""

SHARED: Final = (
    "nodes", "config", "cluster", "identity", "user", "output", "timeout", "dial_timeout", "read_timeout",
    "write_timeout", "stale", "loss",
)  # fmt: skip
"""The names of `shared_options`."""


class Conversation(Protocol):
    """A manual mode that is under way."""

    async def run(self) -> int:
        """Talk until the end. Returns the exit code."""
        ...

    def on_move(self, move: Move) -> None:
        """The pool changes nodes."""
        ...


class ManualMode(Protocol):
    """Makes a conversation; `paxos_twisted_client.cli.repl.Manual` does."""

    def __call__(
        self, side: Any, pool: Pool, terminal: Any, out: Console, err: Console, *, is_json: bool
    ) -> Conversation:
        """`terminal` is a `paxos_twisted_client.cli.terminal.Terminal`."""
        ...


class Program(click.Group):
    """Its help shows the commands first, and the options of the bench last."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Commands, options, options of the bench."""
        self.format_commands(ctx, formatter)
        told = [record for option in self.get_params(ctx) if (record := option.get_help_record(ctx))]
        measured = [(name, text.removeprefix(BENCH)) for name, text in told if text.startswith(BENCH)]
        for heading, rows in (
            ("Options", [record for record in told if not record[1].startswith(BENCH)]),
            ("Options of --bench", [(name, text[0].upper() + text[1:]) for name, text in measured]),
        ):
            with formatter.section(heading):
                formatter.write_dl(rows)


def client_program(side: ClientSide, manual: ManualMode | None = None) -> click.Group:
    """The whole command line of a client program."""

    def program(ctx: click.Context, /, **given: Any) -> None:
        settings = Settings()
        settings.take({name: given.pop(name) for name in SHARED})
        ctx.obj = settings
        if not given["bench"]:
            _refuse_without_bench(ctx)
        if ctx.invoked_subcommand is not None:
            if given["bench"]:
                raise click.UsageError(f"--bench and {ctx.invoked_subcommand} are mutually exclusive")
            return
        if given["bench"]:
            _run_bench(side, settings, **given)
        else:
            _run_manual(side, settings, manual)

    program.__doc__ = _help(side)
    version = click.version_option(__version__, "-V", "--version", prog_name=side.program)
    for add in (version, side.bench_options, _bench_options(side), shared_options):  # the help lists the last one first
        program = add(program)
    group = click.group(
        cls=Program,
        invoke_without_command=True,
        context_settings={"help_option_names": ["-h", "--help"]},
        epilog=EXIT_CODES.format(server=side.server),
    )(click.pass_context(program))
    for verb in side.verbs:
        _add_verb(group, side, verb)
    if " " not in side.program:  # shells complete programs, not their arguments
        _add_completion(group, side)
    return group


def _refuse_without_bench(ctx: click.Context) -> None:
    """What only the bench heeds (its help says so) must not be ignored silently."""
    for option in ctx.command.params:
        is_for_bench = isinstance(option, click.Option) and (option.help or "").startswith(BENCH)
        if is_for_bench and ctx.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{option.opts[0]} requires --bench")


def _help(side: ClientSide) -> str:
    examples = "".join(f"  {f'{side.program} {what}':<35} {meaning}\n" for what, meaning in side.examples)
    return (
        f"{side.intro}\n\n\b\n{examples}\n"
        "Without --nodes and --config, it finds the cluster that `paxoscluster up` started in this folder.\n"
    )


def _bench_options(side: ClientSide) -> Callable[[Any], Any]:
    """The options that every bench has. A further one goes here, into `BenchPlan`, and into the plan of the report."""
    units = f"{side.unit}s"
    options = [
        click.option("--bench", is_flag=True, help=f"Measure latency and throughput with random {units}."),
        click.option(
            "-n",
            "--requests",
            type=click.IntRange(1, BENCH_REQUESTS_MAX),
            default=500,
            show_default=True,
            help=f"Bench: {units} per client.",
        ),
        click.option(
            "--clients",
            type=click.IntRange(1, BENCH_CLIENTS_MAX),
            default=1,
            show_default=True,
            help="Bench: number of concurrent clients.",
        ),
        click.option(
            "--outstanding",
            type=click.IntRange(1, OUTSTANDING_MAX),
            default=1,
            show_default=True,
            help=f"Bench: {units} in flight per client.",
        ),
        *(
            [
                click.option(
                    "--batch",
                    type=click.IntRange(1, SERIES_MAX),
                    default=1,
                    show_default=True,
                    help=f"Bench: {units} in each request; -n, --outstanding and --rate then count requests.",
                )
            ]
            if APPLICATIONS[side.application].state_machine().series_type is not None
            else []
        ),
        click.option(
            "--rate",
            type=click.FloatRange(0, min_open=True),
            help=f"Bench: {units} per second across all clients, sent without waiting for replies (open loop).",
        ),
        click.option("--share", is_flag=True, help="Bench: all clients share one connection."),
        click.option(
            "--target",
            type=click.Choice(TARGETS),
            default=FIRST,
            show_default=True,
            help="Bench: the node to contact: the first listed, each in turn, or the nearest. Followers "
            "redirect clients to the leader.",
        ),
        click.option("--seed", type=int, envvar="PAXOS_SEED", help=f"Bench: seed of the random {units}."),
        click.option(
            "--history",
            type=click.Path(dir_okay=False, path_type=Path),
            help="Bench: record all requests and replies in this file.",
        ),
        click.option(
            "--progress/--no-progress",
            default=None,
            help="Bench: show a progress bar. Default: on a terminal.",
        ),
        click.option(
            "--at",
            "ats",
            type=click.IntRange(0),
            multiple=True,
            metavar="K",
            help=f"Bench: after K {units}, start the command of --run. Both may be repeated.",
        ),
        click.option(
            "--run",
            "runs",
            multiple=True,
            metavar="COMMAND",
            help="Bench: the shell command for --at.",
        ),
        click.option(
            "--metrics-port", type=click.IntRange(1, 65535), help="Bench: serve metrics for Prometheus on this port."
        ),
        click.option(
            "--metrics-file",
            type=click.Path(dir_okay=False, path_type=Path),
            help="Bench: write the metrics to this file, for node-exporter.",
        ),
    ]

    def add(function: Any) -> Any:
        for option in reversed(options):
            function = option(function)
        return function

    return add


# Single commands.


def _add_verb(group: click.Group, side: ClientSide, verb: Verb) -> None:
    fields: tuple[Field, ...] = (*verb.fields, *verb.optional)

    def command(settings: Settings, /, **given: Any) -> None:
        words = [word for field in fields if (word := given.pop(field.name)) is not None]
        settings.take(given)
        if len(words) == len(verb.fields) - 1 and verb.fields[-1].is_piped:
            words.append(_piped(verb.fields[-1]))
        try:
            form = Form.from_words(side, [verb.name, *words])
            pool_of = pool_maker(side, settings)
            op = form.op()
        except FormError as error:
            raise click.UsageError(str(error)) from error
        _run_one(side, settings, pool_of, op)

    command.__doc__ = verb.summary
    function = click.pass_obj(shared_options(side.verb_options(command)))
    for field in reversed(fields):
        function = click.argument(field.name, required=field in verb.fields and not field.is_piped)(function)
    group.command(verb.name, cls=DataCommand)(function)


def _piped(field: Field) -> str:
    """All that comes through the pipe, as a word of the command line has it: bytes that are not UTF-8 are escaped."""
    try:
        given = None if sys.stdin.isatty() else sys.stdin.buffer.read(COMMAND_BYTES_MAX + 1)
    except OSError:  # a closed one is no pipe
        given = None
    if given is None:
        raise click.UsageError(f"Missing argument '{field.name.upper()}'; it may also come through a pipe.")
    if not given:  # as in a script whose variable is unset: put KEY $VALUE
        raise click.UsageError(
            f"Missing argument '{field.name.upper()}', and the pipe is empty; write '' if it is to be."
        )
    text = given.decode("utf-8", "surrogateescape")
    return text.removesuffix("\n") if field.is_line else text


def _add_completion(group: click.Group, side: ClientSide) -> None:
    def completion(shell: str) -> None:
        from click.shell_completion import get_completion_class  # noqa: PLC0415 - only here

        found = get_completion_class(shell)
        assert found is not None
        click.echo(found(group, {}, side.program, f"_{side.program.upper()}_COMPLETE").source())

    completion.__doc__ = (
        f"Print the completion script of a shell.\n\nFor ~/.bashrc: source <({side.program} completion bash)"
    )
    group.command()(click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))(completion))


def _run_one(side: ClientSide, settings: Settings, pool_of: Callable[..., Pool], op: Any) -> None:
    import json  # noqa: PLC0415 - only here

    from paxos_twisted_client.renewing_session import EXIT_OK, Teller, as_json, exit_code, sentence  # noqa: PLC0415

    is_json = settings.is_json

    async def run(reactor: Any) -> int:
        pool = pool_of(reactor)
        request = await Teller(pool).execute(op)
        leader = pool.leader
        await pool.close()
        code = exit_code(side, request)
        try:
            if is_json:
                click.echo(json.dumps(as_json(side, request, leader)))
            elif code == EXIT_OK:
                _print_answer(side, request)
            else:
                click.echo(click.style(sentence(side, request), fg="red"), err=True, color=_color(sys.stderr))
        except OutputError as error:
            # Who pays must know that it was done: a code that says "refused" would make a script pay twice.
            unwritten = tell_unwritten(error, "done, but the answer" if code == EXIT_OK else "the answer")
            return code or unwritten
        return code

    react(run)


def _print_answer(side: ClientSide, request: Request) -> None:
    op, result = request.op, request.result
    raw = None if sys.stdout.isatty() else side.raw(op, result)
    if raw is None:
        click.echo(side.say(op, result))
    else:
        click.echo(raw, nl=False)
    if note := side.note(op, result):
        click.echo(note, err=True)


# The prompt.


def _run_manual(side: ClientSide, settings: Settings, mode: ManualMode | None) -> None:
    from paxos_twisted_client.cli.repl import Manual  # noqa: PLC0415 - the prompt is heavy
    from paxos_twisted_client.cli.terminal import PipeTerminal, PromptTerminal, Terminal  # noqa: PLC0415

    is_json = settings.is_json
    is_tty = sys.stdin.isatty() and sys.stdout.isatty()
    pool_of = pool_maker(side, settings)
    if is_tty:
        from twisted.internet import asyncioreactor  # noqa: PLC0415 - the prompt runs on asyncio

        monotonic_reactor(asyncioreactor.install)

    async def run(reactor: Any) -> int:
        pool = pool_of(reactor)

        cluster = settings.target(side.application).cluster
        terminal: Terminal = (
            PromptTerminal(side.application, side.words, lambda: bottom_line(side, pool, cluster))
            if is_tty
            else PipeTerminal(reactor, sys.stdin)
        )
        make: ManualMode = Manual if mode is None else mode
        conversation = make(
            side, pool, terminal, Console(markup=False), Console(stderr=True, markup=False), is_json=is_json
        )
        pool.on_move = conversation.on_move
        try:
            return await conversation.run()
        except OutputError as error:
            return tell_unwritten(error, "stopped: the last answer")
        finally:
            await pool.close()

    react(run)


def bottom_line(side: ClientSide, pool: Pool, cluster: str) -> str:
    """What the screen always shows. A narrow terminal cuts its end, so what people watch stands first."""
    where = pool.leader or (f"looking for the leader: {pool.trouble}" if pool.trouble else "not connected")
    return " · ".join(filter(None, (side.toolbar(), where, cluster)))


# The bench.


def _run_bench(side: ClientSide, settings: Settings, **given: Any) -> None:
    gc.freeze()  # Keep garbage collection pauses out of the measured latencies.
    gc.set_threshold(GC_THRESHOLD)
    from paxos_twisted_client.cli.report import bench_exit_code, print_json, print_tables  # noqa: PLC0415 - only here

    if len(given["ats"]) != len(given["runs"]):
        raise click.UsageError("--at and --run must be paired: one COMMAND for each K")
    seed = given["seed"] if given["seed"] is not None else secrets.randbelow(2**31)
    target = settings.target(side.application)
    spread = len(starts(given["target"], target.addresses))
    plan = BenchPlan(
        given["requests"],
        given["clients"],
        given["outstanding"],
        given["rate"],
        given.get("batch", 1),
        seed,
        target=given["target"],
        spread=spread,
        workload=side.workload_of(given),
    )
    marks = [Mark(at, command) for at, command in zip(given["ats"], given["runs"], strict=True)]
    is_json = settings.is_json
    pool_of = pool_maker(side, settings)
    addresses_of = _address_finder(side, settings, plan)
    if given["history"] and settings.age_ms:
        raise click.UsageError("--history cannot be combined with --stale: stale reads are not linearizable")
    history = _open_history(given["history"], side)
    shows_progress = sys.stderr.isatty() if given["progress"] is None else given["progress"]

    async def run(reactor: Any) -> int:
        orders = await addresses_of(reactor)
        pools = [pool_of(reactor, order) for _ in range(1 if given["share"] else plan.clients) for order in orders]
        bench = Bench(reactor, pools, plan, side=side, history=history, marks=marks)
        exposition = _expose(reactor, bench, given["metrics_port"], target.bench_metrics_port, given["metrics_file"])
        interrupted = _stop_on_signal(reactor, bench)
        if exposition is not None:
            await exposition.wait_for_scrape()
        # Connect first, so that no round-trip time includes a dial. A cluster that is not there shows in the outcomes.
        opening = DeferredList([pool.connect() for pool in pools], consumeErrors=True)
        await opening.addTimeout(OPENING_S, reactor)
        if not interrupted:
            tune_garbage_collection()  # else it costs more than a request
            bench.start()
        await _watched(reactor, bench, Console(stderr=True, markup=False), shows_progress)
        for pool in pools:
            await pool.close()
        if history is not None:
            history.close()
            if history.failure:
                bench.unwritten.append(f"--history {given['history']}: {history.failure}")
        if exposition is not None:
            if not interrupted:
                await exposition.wait_for_scrape()
            try:
                await exposition.close()
            except OSError as error:
                bench.unwritten.append(f"--metrics-file {given['metrics_file']}: {error.strerror}")
        for text in bench.unwritten:
            click.echo(text, err=True)
        await _marks_end(reactor, bench)
        (print_json if is_json else print_tables)(bench, Console(markup=False))
        return EXIT_INTERRUPTED if interrupted else bench_exit_code(bench)

    react(run)


def _address_finder(
    side: ClientSide, settings: Settings, plan: BenchPlan
) -> Callable[[Any], Coroutine[Any, Any, list[tuple[Address, ...]]]]:
    """Finds the orders in which the pools of one client try the addresses."""
    target, identity = settings.target(side.application), settings.identity
    patience = settings.patience()

    async def find(reactor: Any) -> list[tuple[Address, ...]]:
        addresses = target.addresses
        if plan.target == NEAREST:
            addresses = await by_distance(
                reactor,
                addresses,
                cluster=target.cluster,
                application=target.application,
                patience=patience,
                now_ns=monotonic_ns,
                identity=identity,
            )
        return starts(plan.target, addresses)

    return find


def _expose(
    reactor: Any, bench: Bench, port: int | None, default_port: int | None, file: Path | None
) -> "Exposition | None":
    """Export the benchmark's metrics. A port in use is an error only if it was requested on the command line."""
    if not (port or default_port or file):
        return None
    from twisted.internet.error import CannotListenError  # noqa: PLC0415 - only here

    from paxos_twisted_client.cli.metrics import BenchMetrics, Exposition  # noqa: PLC0415 - needs HTTP

    metrics = BenchMetrics(bench.side.application, bench.clients, bench.count_rejections)
    try:
        exposition = Exposition(reactor, metrics, port or default_port, file)
        bench.watchers.append(metrics.on_done)
        return exposition
    except CannotListenError as error:
        if port is None:
            click.echo(f"warning: not exporting metrics on port {default_port}: {error.socketError}", err=True)
            return _expose(reactor, bench, None, None, file)
        text = f"--metrics-port {port}: {error.socketError}"
    except OSError as error:
        text = f"--metrics-file {file}: {error.strerror}"
    click.echo(text, err=True)
    raise SystemExit(2)


def _open_history(path: Path | None, side: ClientSide) -> HistoryWriter | None:
    if path is None:
        return None
    try:
        file: IO[bytes] = path.open("wb")
    except OSError as error:
        raise click.UsageError(f"--history {path}: {error.strerror}") from error
    return HistoryWriter(file, side)


def _stop_on_signal(reactor: Any, bench: Bench) -> list[int]:
    """Ctrl-C or SIGTERM ends the bench early, with its report. Returns a list that is not empty once that has
    happened."""
    seen: list[int] = []

    def stop(number: int, _frame: object) -> None:
        if seen:  # twice: at once
            os._exit(EXIT_INTERRUPTED)
        seen.append(number)
        reactor.callFromThread(bench.stop)

    signal.signal(signal.SIGINT, stop)
    reactor.callWhenRunning(signal.signal, signal.SIGTERM, stop)  # Twisted sets this one when it starts
    return seen


async def _watched(reactor: Any, bench: Bench, console: Console, shows_progress: bool) -> None:
    """Wait for the end, and show how far it is."""
    if not shows_progress:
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
        auto_refresh=False,  # from the reactor, not from a thread
        transient=console.is_terminal,
    )
    bar = progress.add_task(f"{bench.side.unit}s", total=bench.total, rate="", where="")

    def show() -> None:
        rate = f"{bench.ended / bench.seconds:,.0f}/s" if bench.seconds else ""
        pool = bench.pools[0]
        progress.update(bar, completed=bench.ended, rate=rate, where=pool.leader or "looking for the leader")
        progress.refresh()

    loop = task.LoopingCall(show)
    loop.clock = reactor
    with progress:
        running = loop.start(PROGRESS_PERIOD_S)
        await bench.finished
        loop.stop()
        await running
        show()


async def _marks_end(reactor: Any, bench: Bench) -> None:
    """Give the commands of --at a moment to end, so that their exit codes are in the report."""
    for _ in range(10):
        if all(mark.process is None or mark.process.poll() is not None for mark in bench.marks):
            return
        await task.deferLater(reactor, 0.05)


# The reactor.


def pool_maker(side: ClientSide, settings: Settings) -> Callable[..., Pool]:
    """Makes a function (reactor, addresses in the order to try, by default as named) -> Pool.

    Checks the settings now, so that mistakes are told before a reactor runs.
    """
    target, identity = settings.target(side.application), settings.identity
    patience, loss, age_ms = settings.patience(), settings.loss, settings.age_ms
    if identity is not None and identity.user not in ("", OPERATOR):
        side.sign_in(identity.user)

    def make(reactor: Any, addresses: Sequence[Address] | None = None) -> Pool:
        return Pool(
            reactor,
            target.addresses if addresses is None else addresses,
            cluster=target.cluster,
            application=target.application,
            patience=patience,
            rng=Random(secrets.randbits(128)),
            identity=identity,
            loss=loss,
            age_ms=age_ms,
        )

    return make


def react(run: Callable[[Any], Coroutine[Any, Any, int]]) -> None:
    """Run the global reactor until `run` is done, and exit with its result."""
    monotonic_reactor()
    codes: list[int] = []

    async def main_task(reactor: Any) -> None:
        try:
            codes.append(await run(reactor))
        except OutputError as error:
            codes.append(tell_unwritten(error))
        raise SystemExit(codes[0])

    def start(reactor: Any) -> "Deferred[None]":
        return Deferred.fromCoroutine(main_task(reactor))

    try:
        task.react(start)
    except SystemExit as end:
        if codes or end.code:
            raise
        # A signal stopped the reactor before we were done. Exit code 0 would claim success.
        click.echo("interrupted: requests in flight may or may not have been executed", err=True)
        raise SystemExit(EXIT_INTERRUPTED) from None


def _color(stream: IO[str]) -> bool:
    return stream.isatty() and not os.environ.get("NO_COLOR")
