"""How long does a client wait when the members change, and how long at a planned hand-over?

    python -m benchmarks.members [--engine multipaxos] [--accounts 0] [--turns 10] [--slow-disk] [--load]

One client deposits without a pause, over encrypted connections. First paxosctl upgrades the format. Then, in each turn,
it lets five members become three, one, three and five again, and moves the leader in between. The table shows the
longest time between two answers: in the step itself, and while the whole command ran. The latter includes snapshots.
With `status`, which changes nothing, it is the noise of the machine. With --slow-disk the writes that lie one behind
the other count most, and the noise least.
"""

import shutil
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from math import inf
from statistics import quantiles

import click
from paxos_twisted_client.library.connect import connect
from rich.console import Console
from rich.table import Table

from benchmarks.options import COUNT
from benchmarks.running import scratch
from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.clock import date_ns
from paxos_twisted.core.registry import ENGINES
from paxos_twisted.core.replicated import ReplicatedState
from paxos_twisted.formats import OLDEST
from paxos_twisted.lab.local import upkeep
from paxos_twisted.lab.local.client_runs import ClientRun
from paxos_twisted.lab.local.cluster import READY_S, LocalCluster
from paxos_twisted.lab.local.harmed import SLOW, SLOW_MS
from paxos_twisted.observe.cluster_events import collect
from paxos_twisted.observe.node_api import NodeStatus
from paxos_twisted.storage.directory import begin, create, first_state
from paxos_twisted.types import NodeId, Slot

FIRST, SECOND = (NodeId(1), NodeId(2)), (NodeId(3), NodeId(4))
"""These go and come."""

SETTLE_S = 1.5
"""Before each command the client has so long to make its spare connections."""

STEP_EVENTS = "sealed", "leader", "view"
STEP_S = 0.25
"""A wait belongs to the step if it lasts into this time after the first of these events, at any node."""

LOAD = "--bench", "--requests=100000000", "--clients=8", "--outstanding=32", "--no-progress"


def fill(cluster: LocalCluster, accounts: int) -> None:
    """Let a cluster that has not run begin with so many accounts, in the oldest format."""
    bank, shared = Bank(), cluster.config.shared
    for account in range(1, accounts + 1):
        bank.apply(BankOp(DEPOSIT, account, 100), 0)
    state = ReplicatedState(bank, shared.session_expiry, is_ordered=ENGINES[shared.engine].is_ordered)
    state.applied, bank.format = Slot(0), OLDEST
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


def measure(cluster: LocalCluster, turns: int) -> dict[str, list[tuple[float, float]]]:
    """The `longest` waits, by what was done."""
    waits: dict[str, list[tuple[float, float]]] = defaultdict(list)

    def renew(nodes: tuple[NodeId, ...]) -> None:
        def have_learned() -> bool:
            seen = [status for node, status in cluster.statuses().items() if node in nodes]
            return all(isinstance(one, NodeStatus) and one.learner and one.learner.is_caught_up for one in seen)

        cluster.stop(*nodes)
        for node in nodes:
            upkeep.empty(cluster, node)
        cluster.start(*nodes)
        cluster.until(have_learned, READY_S, "the new nodes do not catch up")

    with connect(cluster.config_path, "bank") as bank, ThreadPoolExecutor(1) as operator:

        def step(name: str, *words: object) -> None:
            settled = time.monotonic() + SETTLE_S
            while time.monotonic() < settled:
                bank.deposit(1, 1)
            answers, command = [time.monotonic()], operator.submit(upkeep.paxosctl, cluster.config_path, *words)
            while not command.done():
                bank.deposit(1, 1)
                answers.append(time.monotonic())
            command.result()
            waits[name].append(longest(cluster, answers))

        def hand_over(size: int) -> None:
            if cluster.config.shared.engine != "epaxos":
                step(f"hand-over among {size}", "leader", "--move")

        step("upgrade", "members", "upgrade")
        for _ in range(turns):
            step("status", "status")
            hand_over(5)
            step("from 5 members to 3", "members", "remove", *FIRST)
            hand_over(3)
            step("from 3 members to 1", "members", "remove", *SECOND)
            renew(SECOND)
            step("from 1 member to 3", "members", "add", *SECOND)
            renew(FIRST)
            step("from 3 members to 5", "members", "add", *FIRST)
    return waits


def spread(waits: tuple[float, ...]) -> str:
    """A cell of the table."""
    low, middle, high = quantiles(waits, method="inclusive") if len(waits) > 1 else waits * 3
    return f"{middle:.0f} ({low:.0f}–{high:.0f}), {max(waits):.0f}" if high else "–"


@click.command()
@click.option("--engine", type=click.Choice(sorted(ENGINES)), default="multipaxos", show_default=True)
@click.option("--accounts", default=0, show_default=True, type=click.IntRange(0), help="The size of the state.")
@click.option("--turns", default=10, show_default=True, type=COUNT, help="Measurements of each kind.")
@click.option("--slow-disk", is_flag=True, help=f"Each write takes {SLOW_MS} ms longer.")
@click.option("--load", is_flag=True, help="Other clients write as fast as they can.")
def main(engine: str, accounts: int, turns: int, slow_disk: bool, load: bool) -> None:
    """Measure how long a client waits for a change of members, and for a hand-over."""
    table = Table(
        "during",
        "the step itself",
        "the whole command",
        title=f"The longest wait, {engine}, {accounts:,} accounts",
        caption="ms: median (middle half), most",
    )
    with (
        scratch() as place,
        LocalCluster.create(place / "cluster", f=2, engine=engine) as cluster,
        ExitStack() as others,
    ):
        fill(cluster, accounts)
        if slow_disk:
            cluster.harms.update(dict.fromkeys(cluster.config.members, SLOW))
        cluster.start()
        cluster.wait_ready()
        if load:
            others.enter_context(ClientRun("bankclient", LOAD, cluster.config_path, place / "load"))
        for name, waits in measure(cluster, turns).items():
            table.add_row(name, *map(spread, zip(*waits, strict=True)))
    Console().print(table)


if __name__ == "__main__":
    main()
