"""How long does a client wait when the members change, and how long at a planned hand-over?

    python -m benchmarks.members [--engine multipaxos] [--turns 10]

One client deposits without a pause, over encrypted connections. In each turn paxosctl lets five members become three,
moves the leader, lets two new nodes join, and moves the leader again. The table shows the longest time between two
answers while the command ran. With `status`, which changes nothing, that is the noise of the machine.
"""

import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import click
from paxos_twisted_client.library.connect import connect
from rich.console import Console
from rich.table import Table

from benchmarks.options import COUNT
from paxos_twisted.core.registry import ENGINES
from paxos_twisted.lab.local import upkeep
from paxos_twisted.lab.local.cluster import READY_S, LocalCluster
from paxos_twisted.observe.node_api import NodeStatus
from paxos_twisted.types import NodeId

COMING = (NodeId(1), NodeId(2))
"""These go and come."""

SETTLE_S = 1.5
"""Before each command the client has so long to make its spare connections."""


def measure(cluster: LocalCluster, turns: int) -> dict[str, list[float]]:
    """The longest waits, in milliseconds, by what was done."""
    waits: dict[str, list[float]] = defaultdict(list)

    def have_learned() -> bool:
        seen = [cluster.statuses()[node] for node in COMING]
        return all(isinstance(one, NodeStatus) and one.learner and one.learner.is_caught_up for one in seen)

    with connect(cluster.config_path, "bank") as bank, ThreadPoolExecutor(1) as operator:

        def step(name: str, *words: object) -> None:
            settled = time.monotonic() + SETTLE_S
            while (last := time.monotonic()) < settled:
                bank.deposit(1, 1)
            command, longest = operator.submit(upkeep.paxosctl, cluster.config_path, *words), 0.0
            while not command.done():
                bank.deposit(1, 1)
                before, last = last, time.monotonic()
                longest = max(longest, last - before)
            command.result()
            waits[name].append(longest * 1e3)

        def hand_over(size: int) -> None:
            if cluster.config.shared.engine != "epaxos":
                step(f"hand-over among {size}", "leader", "--move")

        for _ in range(turns):
            step("status", "status")
            hand_over(5)
            step("from 5 members to 3", "members", "remove", *COMING)
            hand_over(3)
            cluster.stop(*COMING)
            for node in COMING:
                upkeep.empty(cluster, node)
            cluster.start(*COMING)
            cluster.until(have_learned, READY_S, "the new nodes do not catch up")
            step("from 3 members to 5", "members", "add", *COMING)
    return waits


@click.command()
@click.option("--engine", type=click.Choice(sorted(ENGINES)), default="multipaxos", show_default=True)
@click.option("--turns", default=10, show_default=True, type=COUNT, help="Measurements of each kind.")
def main(engine: str, turns: int) -> None:
    """Measure how long a client waits for a change of members, and for a hand-over."""
    table = Table("during", "median ms", "least", "most", title=f"The longest wait, {engine}")
    with (
        tempfile.TemporaryDirectory(dir=Path.cwd(), prefix=".bench-") as place,
        LocalCluster.create(Path(place) / "cluster", f=2, engine=engine) as cluster,
    ):
        cluster.start()
        cluster.wait_ready()
        for name, waits in measure(cluster, turns).items():
            table.add_row(name, *(f"{of(waits):.0f}" for of in (median, min, max)))
    Console().print(table)


if __name__ == "__main__":
    main()
