"""The stories of paxoscluster about chats and auctions: all-in-one runs, and the experiments of our sources."""

import re
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from paxos_twisted.cli.command_line import DurationType
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.commands.runner import end, needs_processes, screen, story_options, tell, told
from paxos_twisted_lab.experiment import Play, Show
from paxos_twisted_lab.experiments import auction as auctions
from paxos_twisted_lab.experiments import chat as chats
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.report.model import Run

# These runs are about primaries that die: a leaderless engine has none. (paxoscluster soak breaks that one.)
_engine = click.option(
    "--engine",
    type=click.Choice([name for name in ENGINES if name != "epaxos"]),
    default="multipaxos",
    show_default=True,
)
_messages = click.option(
    "-n", "--messages", type=click.IntRange(1, 100_000), default=20, show_default=True, help="Messages of each client."
)
_chat_world = needs_processes("it compares files that the nodes write")
_auction_world = needs_processes("it runs the program auctionclient")


def play_chat(title: str, show: Show | None = None, *, directory: Path | None, f: int = 1, **about: Any) -> Run:
    """One experiment of the chat. `about`: arguments of the story, `engine` and `seed`."""
    cluster = {"engine": about.pop("engine", "multipaxos"), "seed": about.pop("seed", None), "application": "chat"}

    def prepare(cluster: LocalCluster) -> None:
        chats.prepare(cluster, about.get("loss", 0.0), about.get("skip_slots", ()))

    async def story(play: Play) -> None:
        await chats.chat(play, **about)

    return told("chat", title, story, show or Show(), prepare=prepare, f=f, directory=directory, **cluster)


@click.command()
@click.option("--clients", type=click.IntRange(1, 64), default=3, show_default=True, help="Number of clients.")
@_messages
@click.option(
    "--kills", type=click.IntRange(0, 4), default=0, show_default=True, help="How often the leader is killed."
)
@click.option(
    "--loss", type=click.FloatRange(0, 0.5), default=0.0, help="Lose this share of all messages, 0.05 for 5 %."
)
@click.option("--timeout", type=DurationType(), help="Time limit for a silent node, such as 400ms.")
@click.option("--skip-slots", help="Slots that the first leader leaves out, such as 4,7. It is killed afterwards.")
@click.option(
    "--config", "config", type=click.Path(dir_okay=False, path_type=Path), help="Write the configuration to this file."
)
@_engine
@_chat_world
@story_options
def chat(
    timeout: float | None, skip_slots: str | None, config: Path | None, report: Path | None, output: str, **about: Any
) -> None:
    """Run a chat, and compare the logs of all nodes."""
    skips, f = _slots(skip_slots), about["f"]
    if about["kills"] > f:
        raise click.UsageError(
            f"--kills: {about['kills']} dead replicas of {2 * f + 1} leave no majority; -f {about['kills']} would do"
        )
    if skips:
        about["kills"] = 1  # whoever skipped them must go, or nothing behind them is ever applied
        if about["clients"] < chats.clients_needed(skips):
            raise click.UsageError(
                f"--skip-slots: with {about['clients']} clients, each of which waits for its answer, nothing would "
                f"come behind slot {max(skips)}; say --clients {chats.clients_needed(skips)}"
            )
    out = Console(markup=False, highlight=False, quiet=output == "json")
    run = play_chat("A chat", screen(out), skip_slots=skips, read_s=timeout, **about)
    if config is not None:
        config.write_text(run.settings, encoding="utf-8")
    end(run, out, report, output, is_brief=True)


@click.command("chat-tests")
@_messages
@click.option("--clients", type=click.IntRange(1, 64), default=3, show_default=True)
@click.option("--only", type=click.IntRange(1, 5), multiple=True, help="Only this experiment. May be repeated.")
@click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
@_chat_world
def chat_tests(messages: int, clients: int, only: tuple[int, ...], output: str) -> None:
    """Play the five experiments of the chat text.

    1 normal operation; 2 the leader dies; 3 it dies f times; 4 skipped slots become no-ops; 5 messages are lost. Each
    uses a cluster of its own, and compares the logs of all nodes.
    """
    out = Console(markup=False, highlight=False, quiet=output == "json")
    runs = []
    # A process for each, as Twisted's reactor runs only once in one.
    with ProcessPoolExecutor(1, get_context("spawn"), max_tasks_per_child=1) as pool:
        for title, about in chats.EXPERIMENTS.items():
            if not only or int(title[0]) in only:
                click.echo(title, err=True)
                arguments = {"directory": None, "messages": messages, "clients": clients, **about}
                runs.append(pool.submit(partial(play_chat, title, **arguments)).result())
    scenes = [scene for run in runs for scene in run.scenarios]
    end(Run("chat-tests", "The experiments of the chat's text", scenes, runs[0].facts), out, None, output)


def _slots(text: str | None) -> tuple[int, ...]:
    if not text:
        return ()
    if not re.fullmatch(r"\d{1,9}(,\d{1,9})*", text):
        raise click.UsageError(f"--skip-slots: {text!r} are no slots; write 4,7,8")
    return tuple(sorted({int(word) for word in text.split(",")}))


@click.command()
@click.option("--bidders", type=click.IntRange(1, 1000), default=50, show_default=True)
@click.option("--seconds", type=click.FloatRange(1, 3600), default=45.0, show_default=True, help="Its duration.")
@click.option(
    "--kills", type=click.IntRange(0, 20), default=2, show_default=True, help="How often the leader is killed."
)
@click.option(
    "--every", type=click.IntRange(1), default=500, show_default=True, help="Milliseconds between two bids of a bidder."
)
@click.option(
    "--answer-delay",
    type=click.IntRange(0, 10_000),
    default=100,
    show_default=True,
    help="Delay of the answer to each bid, in milliseconds.",
)
@_engine
@_auction_world
@story_options
def auction(bidders: int, seconds: float, kills: int, every: int, answer_delay: int, **options: Any) -> None:
    """Run an auction while the leader is killed.

    No confirmed bid may be lost, and there must be one winner.
    """

    def prepare(cluster: LocalCluster) -> None:
        cluster.options = {node: ["--answer-delay", f"{answer_delay}ms"] for node in cluster.members}

    async def story(play: Play) -> None:
        await auctions.auction(play, bidders, seconds, kills, every)

    tell("auction", "An auction whose primary is killed", story, prepare=prepare, application="auction", **options)


@click.command("auction-steps")
@_engine
@_auction_world
@story_options
def auction_steps(**options: Any) -> None:
    """Play the twelve steps of the auction text."""
    title = "The twelve steps of the auction's text"
    tell("auction-steps", title, auctions.steps, application="auction", **options)
