"""The `paxoscluster` commands that run the chat and auction experiments."""

import re
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

import click

from paxos_twisted.cli.command_line import DurationType
from paxos_twisted.common.click_support import FractionRange
from paxos_twisted.common.console import make_console
from paxos_twisted.common.output_file import OutputFile, OutputFileType
from paxos_twisted.config.render import convert_for_file
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.commands.runner import (
    experiment_options,
    keep_option,
    make_step_reporter,
    report_and_exit,
    report_options,
    require_processes,
    run_and_exit,
    run_experiment,
)
from paxos_twisted_lab.experiments.scripting import Experiment, Reporter
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.load_factor import load_factor
from paxos_twisted_lab.report.model import Report
lazy from paxos_twisted_lab.experiments import auction as auctions
lazy from paxos_twisted_lab.experiments import chat as chats

# These experiments kill the leader, so they exclude EPaxos. Use `paxoscluster soak` to test that engine.
_LEADER_ENGINES: Final = click.Choice([name for name in ENGINES if name != "epaxos"])

WALKTHROUGH_DURATION_S: Final = 15
"""The length of the auction in `auction-steps`. The ten steps before its end take about two seconds."""

_messages_option = click.option(
    "-n",
    "--messages",
    type=click.IntRange(1, 100_000),
    default=20,
    show_default=True,
    help="Number of messages per client.",
)
_chat_backend_option = require_processes("it compares files that the nodes write")
_auction_backend_option = require_processes("it runs auctionclient as a subprocess")


def run_chat(
    title: str, reporter: Reporter | None = None, *, directory: Path | None, f: int = 1, **options: Any
) -> Report:
    """Run one chat experiment. `options` contains the script's arguments, and optionally `engine` and `seed`."""
    cluster_options = {
        "engine": options.pop("engine", "multipaxos"),
        "seed": options.pop("seed", None),
        "application": "chat",
    }

    def prepare(cluster: LocalCluster) -> None:
        chats.prepare(cluster, options.get("loss", 0.0), options.get("skip_slots", ()))

    async def script(experiment: Experiment) -> None:
        await chats.chat(experiment, **options)

    return run_experiment(
        "chat", title, script, reporter or Reporter(), prepare=prepare, f=f, directory=directory, **cluster_options
    )


@click.command()
@click.option("--clients", type=click.IntRange(1, 64), default=3, show_default=True, help="Number of clients.")
@_messages_option
@click.option(
    "--kills", type=click.IntRange(0, 4), default=0, show_default=True, help="Number of times to kill the leader."
)
@click.option("--loss", type=FractionRange(0, 0.5), default=0.0, help="Fraction of messages to drop, such as 0.05.")
@click.option("--timeout", type=DurationType(), help="Client read timeout, such as 400ms.")
@click.option("--skip-slots", help="Slots that the first leader skips before it is killed, such as 4,7.")
@click.option("--config", "config", type=OutputFileType(), help="Write the configuration to this file.")
@click.option("--engine", type=_LEADER_ENGINES, default="multipaxos", show_default=True)
@_chat_backend_option
@experiment_options
def chat(
    timeout: float | None,
    skip_slots: str | None,
    config: OutputFile | None,
    report: Path | None,
    output: str,
    **options: Any,
) -> None:
    """Run a chat workload and compare the nodes' logs."""
    skips = _parse_slots(skip_slots)
    f = options["f"]
    if options["kills"] > f:
        raise click.UsageError(
            f"--kills: killing {options['kills']} of {2 * f + 1} replicas would leave no quorum; use -f "
            f"{options['kills']}"
        )
    if skips:
        options["kills"] = 1  # Only a new leader fills the gaps, and nothing after them is applied until then.
        if options["clients"] < chats.count_required_clients(skips):
            raise click.UsageError(
                f"--skip-slots: {options['clients']} clients are too few to propose a command after slot "
                f"{max(skips)}; use --clients {chats.count_required_clients(skips)}"
            )
    console = make_console(quiet=output == "json")
    result = run_chat("Chat", make_step_reporter(console), skip_slots=skips, read_timeout_s=timeout, **options)
    if config is not None:
        config.write(convert_for_file(result.settings, config.path))
    report_and_exit(result, console, report, output, is_brief=True)


@click.command("chat-tests")
@_messages_option
@click.option("--clients", type=click.IntRange(1, 64), default=3, show_default=True)
@click.option("--only", type=click.IntRange(1, 5), multiple=True, help="Run only this experiment. May be repeated.")
@click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
@keep_option
@_chat_backend_option
def chat_tests(messages: int, clients: int, only: tuple[int, ...], output: str, directory: Path | None) -> None:
    """Run the five experiments of the chat assignment.

    They are: (1) normal operation, (2) a leader crash, (3) f leader crashes, (4) skipped slots and (5) message loss.
    Each starts a new cluster and compares the logs of all nodes. With --dir, each has its own subdirectory.
    """
    console = make_console(quiet=output == "json")
    results = []
    # Twisted's reactor cannot be restarted, so each experiment needs its own process.
    with ProcessPoolExecutor(1, get_context("spawn"), max_tasks_per_child=1) as pool:
        for title, options in chats.EXPERIMENTS.items():
            if not only or int(title[0]) in only:
                click.echo(title, err=True)
                subdirectory = directory and directory / re.sub(r"\W+", "-", title)
                arguments = {"directory": subdirectory, "messages": messages, "clients": clients, **options}
                results.append(pool.submit(partial(run_chat, title, **arguments)).result())
    scenarios = [scenario for result in results for scenario in result.scenarios]
    report_and_exit(
        Report("chat-tests", "Chat assignment experiments", scenarios, results[0].environment), console, None, output
    )


def _parse_slots(text: str | None) -> tuple[int, ...]:
    if not text:
        return ()
    if not re.fullmatch(r"\d{1,9}(,\d{1,9})*", text):
        raise click.UsageError(f"--skip-slots: expected comma-separated slot numbers such as 4,7,8, got {text!r}")
    return tuple(sorted({int(slot) for slot in text.split(",")}))


@click.command()
@click.option("--bidders", type=click.IntRange(1, 1000), default=50, show_default=True)
@click.option(
    "--seconds", type=click.FloatRange(1, 3600), default=45.0, show_default=True, help="Duration of the auction."
)
@click.option(
    "--kills", type=click.IntRange(0, 20), default=2, show_default=True, help="Number of times to kill the leader."
)
@click.option(
    "--interval",
    type=click.IntRange(1),
    default=500,
    show_default=True,
    help="Milliseconds between each bidder's bids.",
)
@click.option(
    "--reply-delay",
    type=click.IntRange(0, 10_000),
    default=100,
    show_default=True,
    help="Delay before replying to each bid, in milliseconds.",
)
@click.option(
    "--engine",
    type=_LEADER_ENGINES,
    help="Use this engine with a quorum. Default: primary-backup without one, as in the assignment.",
)
@_auction_backend_option
@experiment_options
def auction(
    bidders: int, seconds: float, kills: int, interval: int, reply_delay: int, engine: str | None, **options: Any
) -> None:
    """Run the auction with standby servers while killing the leader.

    By default, two of three servers crash, and the survivor finishes the auction. If there are more kills than the
    cluster tolerates, each server is restarted. Checks that no acknowledged bid is lost and that there is one winner.
    """

    def prepare(cluster: LocalCluster) -> None:
        cluster.options = {node: ["--reply-delay", f"{reply_delay}ms"] for node in cluster.members}

    async def script(experiment: Experiment) -> None:
        await auctions.auction(experiment, bidders, seconds, kills, interval)

    options |= {"engine": engine} if engine else {"profile": "lab", "auction_duration_ms": round(seconds * 1000)}
    run_and_exit("auction", "Auction with leader crashes", script, prepare=prepare, application="auction", **options)


@click.command("auction-steps")
@click.option(
    "--seconds",
    type=click.FloatRange(1, 3600),
    help=f"Duration of the auction. Default: {WALKTHROUGH_DURATION_S}, or more on a busy host.",
)
@_auction_backend_option
@report_options
def auction_steps(seconds: float | None, **options: Any) -> None:
    """Run the twelve steps of the auction with a leader queue, on two servers."""
    run_and_exit(
        "auction-steps",
        "Auction assignment walkthrough",
        lambda experiment: auctions.Walkthrough(experiment).run(),
        application="auction",
        profile="lab",
        nodes=2,
        auction_duration_ms=round(1000 * (seconds or WALKTHROUGH_DURATION_S * load_factor())),
        **options,
    )
