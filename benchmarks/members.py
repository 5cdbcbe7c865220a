"""How long does a client wait when the members change, and how long at a planned hand-over?

    python -m benchmarks.members [--engine multipaxos] [--sizes 3,5,7,3] [--accounts 0] [--turns 10] [--slow-disk] …

One client writes without a pause, over encrypted connections. In each turn, each engine gets a new cluster. paxosctl
upgrades its format, gives it one number of members after the other, and moves the leader in between. The tables show
the longest time between two answers: in the step itself, and from the start of the command until half a second after
its end. The latter includes snapshots, and the handshakes of new members. A command that changes nothing shows
the noise of the machine. With --slow-disk the writes that lie one behind the other count most, and the noise least.
"""

import shutil
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from math import inf
from statistics import quantiles
from typing import Any

import click
from paxos_twisted_client.library.connect import connect
from rich.console import Console
from rich.table import Table

from benchmarks.options import COUNT
from benchmarks.running import scratch
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.apps.kv.state_machine import Put
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.clock import date_ns
from paxos_twisted.core.registry import ENGINES
from paxos_twisted.core.replicated import ReplicatedState
from paxos_twisted.formats import OLDEST
from paxos_twisted.lab.local import upkeep
from paxos_twisted.lab.local.client_runs import ClientRun
from paxos_twisted.lab.local.cluster import READY_S, LocalCluster
from paxos_twisted.lab.local.harmed import SLOW, SLOW_MS
from paxos_twisted.limits import NODES_MAX
from paxos_twisted.observe.cluster_events import collect
from paxos_twisted.observe.node_api import NodeStatus
from paxos_twisted.storage.directory import begin, create, first_state
from paxos_twisted.types import NodeId, Slot

SETTLE_S = 1.5
"""Before each command the client has so long to make its spare connections."""

AFTER_S = 0.5

STEP_EVENTS = "sealed", "leader", "view"
STEP_S = 0.25
"""A wait belongs to the step if it lasts into this time after the first of these events, at any node."""

LOAD = "--bench", "--requests=100000000", "--clients=8", "--outstanding=32", "--no-progress"


def fill(cluster: LocalCluster, accounts: int, value_bytes: int) -> None:
    """Let a cluster that has not run begin with so many accounts or values, in the oldest format."""
    shared = cluster.config.shared
    application = APPLICATIONS[shared.application].state_machine()
    for number in range(1, accounts + 1):
        application.apply(Put(str(number), bytes(value_bytes)) if value_bytes else BankOp(DEPOSIT, number, 100), 0)
    state = ReplicatedState(application, shared.session_expiry, is_ordered=ENGINES[shared.engine].is_ordered)
    state.applied, application.format = Slot(0), OLDEST
    first, made = first_state(state), {}
    for node in cluster.config.nodes:
        shutil.rmtree(node.data_dir)
        made[node.id] = node.data_dir, create(node.data_dir, shared.cluster, node.id, first)
    begin(made, shared.cluster)


def longest(cluster: LocalCluster, answers: list[float]) -> tuple[float, float]:
    """The longest time between two of these moments, in milliseconds: in the step itself (0 if there was none), and of
    all."""
    events = [event for node in collect(cluster.apis).nodes.values() for event in node.events]
    moments = [(event.time_ns - date_ns(0)) / 1e9 for event in events if event.event in STEP_EVENTS]
    begun = min((moment for moment in moments if moment > answers[0]), default=inf)
    waits = [(begun < end and start < begun + STEP_S, (end - start) * 1e3) for start, end in pairwise(answers)]
    return max((wait for is_in_step, wait in waits if is_in_step), default=0), max(wait for _, wait in waits)


def measure(cluster: LocalCluster, sizes: list[int]) -> Iterator[tuple[str, tuple[float, float]]]:
    """What was done, and its `longest` waits. The nodes with the lowest ids go and come."""
    nodes, has_leader = cluster.config.members, ENGINES[cluster.config.shared.engine].is_ordered

    def renew(new: Sequence[NodeId]) -> None:
        def have_learned() -> bool:
            seen = [status for node, status in cluster.statuses().items() if node in new]
            return all(isinstance(one, NodeStatus) and one.learner and one.learner.is_caught_up for one in seen)

        for node in new:
            upkeep.empty(cluster, node)
        cluster.start(*new)
        cluster.until(have_learned, READY_S, "the new nodes do not catch up")

    application: Any = cluster.config.shared.application
    with connect(cluster.config_path, application) as client, ThreadPoolExecutor(1) as operator:
        write = partial(client.deposit, 1, 1) if application == "bank" else partial(client.put, "key", "value")

        def write_for(seconds: float) -> Iterator[float]:
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                write()
                yield time.monotonic()

        def step(*words: object) -> tuple[float, float]:
            answers = list(write_for(SETTLE_S))[-1:]
            command = operator.submit(upkeep.paxosctl, cluster.config_path, *words)
            while not command.done():
                answers += write_for(0.01)
            command.result()
            return longest(cluster, [*answers, *write_for(AFTER_S)])

        def shrink(old: int, new: int) -> tuple[float, float]:
            wait = step("members", "remove", *nodes[-old:-new])
            cluster.stop(*nodes[-old:-new])
            return wait

        if sizes[0] < len(nodes):
            shrink(len(nodes), sizes[0])
        yield "nothing", step("members", "show")
        yield "upgrade", step("members", "upgrade")
        for old, new in pairwise(sizes):
            if has_leader and old > 1:
                yield f"hand-over among {old}", step("leader", "--move")
            if new < old:
                yield f"from {old} to {new}", shrink(old, new)
                continue
            renew(nodes[-new:-old])
            if has_leader and old > 1:  # the same processes share the machine as in the change
                yield f"hand-over among {old}, beside learners", step("leader", "--move")
            yield f"from {old} to {new}", step("members", "add", *nodes[-new:-old])


def spread(waits: list[float]) -> str:
    """A cell of the table."""
    if not any(waits):
        return "–"
    low, middle, high = quantiles(waits, method="inclusive") if len(waits) > 1 else waits * 3
    return f"{middle:.0f} ({low:.0f}–{high:.0f}), {max(waits):.0f}"


def odd_numbers(text: str) -> list[int]:
    """The value of --sizes."""
    sizes = [int(word) if word.strip().isdecimal() else 0 for word in text.split(",")]
    if any(size not in range(1, NODES_MAX + 1, 2) for size in sizes) or any(a == b for a, b in pairwise(sizes)):
        raise ValueError(f"write odd numbers up to {NODES_MAX}, each different from the one before")
    return sizes


@click.command()
@click.option("--engine", "engines", type=click.Choice(list(ENGINES)), multiple=True, help="Default: all of them.")
@click.option("--sizes", default="3,5,7,3", show_default=True, type=odd_numbers, metavar="N,N…", help="Of the cluster.")
@click.option("--accounts", default=0, show_default=True, type=click.IntRange(0), help="The size of the state.")
@click.option("--value-bytes", default=0, type=click.IntRange(0, 65536), help="Accounts are such values of the store.")
@click.option("--turns", default=10, show_default=True, type=COUNT, help="Measurements of each kind.")
@click.option("--slow-disk", is_flag=True, help=f"Each write takes {SLOW_MS} ms longer.")
@click.option("--load", is_flag=True, help="Other clients write as fast as they can.")
def main(
    engines: Sequence[str], sizes: list[int], accounts: int, value_bytes: int, turns: int, slow_disk: bool, load: bool
) -> None:
    """Measure how long a client waits for a change of members, and for a hand-over."""
    engines = engines or list(ENGINES)
    application, words = ("kv", (*LOAD, "--reads=0", f"--value-size={value_bytes}")) if value_bytes else ("bank", LOAD)
    waits: dict[str, dict[str, list[tuple[float, float]]]] = defaultdict(lambda: defaultdict(list))
    for engine in [*engines] * turns:
        with (
            scratch() as place,
            LocalCluster.create(
                place / "cluster", f=max(sizes) // 2, engine=engine, application=application
            ) as cluster,
            ExitStack() as others,
        ):
            fill(cluster, accounts, value_bytes)
            if slow_disk:
                cluster.harms.update(dict.fromkeys(cluster.config.members, SLOW))
            cluster.start()
            cluster.wait_ready()
            if load:
                others.enter_context(ClientRun(f"{application}client", words, cluster.config_path, place / "load"))
            for name, wait in measure(cluster, sizes):
                waits[name][engine].append(wait)
    for part, title in enumerate(("in the step itself", "in the whole command")):
        caption = f"ms: median (middle half), most; {accounts:,} accounts"
        table = Table("during", *engines, title=f"The longest wait {title}", caption=caption)
        for name, of in waits.items():
            table.add_row(name, *(spread([wait[part] for wait in of[engine]]) for engine in engines))
        Console().print(table)


if __name__ == "__main__":
    main()
