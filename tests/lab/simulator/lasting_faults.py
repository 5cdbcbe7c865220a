"""An enumeration of faults that never heal, under which a healthy and fully connected majority must keep serving.

The swarm checks liveness only after it has healed each node or taken it down. It therefore never requires progress
beside an impaired node, which still sends heartbeats but cannot vote, or reaches only some of its peers. Each case
here combines a topology, at most one faulty disk, at most one slow link and at most one restart, with the production
timeouts. The cases are exhaustive for three nodes, and a fixed sample for five.

Nodes are not interchangeable, because their IDs decide who leads first and who succeeds. The cases therefore name nodes
by ID, and try every fault on every node. That covers every role too, including the leader of primary-backup's view log.

The command also runs the cases of `stalls`, in which several disks hang and only some of them recover.

To debug, select cases by any parts of their names, which may contain wildcards::

    python -m tests.lab.simulator.lasting_faults multipaxos 3-nodes 'hung-*' no-cuts
    python -m tests.lab.simulator.lasting_faults --trace epaxos/3-nodes/full-1/no-cuts/no-slow-link/restart-2/idle
    python -m tests.lab.simulator.lasting_faults stall primary-backup 'handover-*'
"""

import argparse
import gc
import random
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from itertools import combinations, permutations, product
from typing import Final

from paxos_twisted.cli.watch import TracePrinter
from paxos_twisted.common.process import GC_THRESHOLD
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import ENGINE_SETTINGS
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.checks.linearizability import check_order
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.cluster import SimCluster, describe
from paxos_twisted_lab.simulator.world.inspection import get_view_log
from paxos_twisted_lab.simulator.world.network import CONNECTION_TIMEOUT_MS
from tests.lab.simulator.fault_cases import NamedCase, add_client, wait_for_replies
from tests.lab.simulator.stalls import list_stalls

Link = tuple[NodeId, NodeId]

REPLIES: Final = 5
"""The number of requests of each client that must succeed."""

DEADLINE_MS: Final = 60_000
"""The time from the start of the faults within which those requests must succeed."""

SETTLE_MS: Final = CONNECTION_TIMEOUT_MS + 100
"""The time from the start of the faults until replies count.

A cluster could otherwise pass before it has noticed the faults, although its reaction to them stops it for good.
"""

SLOW_ROUND_TRIP_MS: Final = 2200
SLOW_ROUND_TRIP_WITH_RESTART_MS: Final = 600
"""The round trip of the slow link if a node restarts, which then has to connect and join across that link."""

DELAY_STEP_MS: Final = 275
"""The largest increase of a link's one-way delay that is too small to make the failure detector suspect the peer."""

DOWNTIME_MS: Final = 100
"""The time for which a restarting node is down."""

FIVE_NODE_CASES: Final = 60
"""The size of the sample of five-node cases for each engine."""


class DiskFault(StrEnum):
    """A lasting fault of a disk."""

    HUNG = "hung"
    FULL = "full"
    SLOW = "slow"


LATENCY_FACTORS: Final = {DiskFault.HUNG: 10**8, DiskFault.SLOW: 350}
"""The factors by which a commit is slower. A slow one takes 350 to 1,050 ms, so it seldom exceeds `disk_slow_ms`."""


@dataclass(frozen=True, kw_only=True)
class Case(NamedCase):
    """A cluster and its lasting faults."""

    engine: str
    nodes: int
    disk: tuple[DiskFault, NodeId] | None
    cuts: tuple[Link, ...]
    """The (source, destination) pairs between which all packets are dropped."""
    slow_link: Link | None
    """The two nodes whose link is slow in both directions. It counts as connected."""
    restarted: NodeId | None
    is_loaded: bool = True
    """Whether the faults begin under load. In an idle cluster, a disk's fault shows only at the next write."""

    @cached_property
    def name(self) -> str:
        """The unique name, such as `multipaxos/3-nodes/hung-3/cut-1to3+3to1/slow-link-1-2/no-restart/idle`."""
        parts = (
            self.engine,
            f"{self.nodes}-nodes",
            f"{self.disk[0]}-{self.disk[1]}" if self.disk else "good-disks",
            "cut-" + "+".join(f"{src}to{dst}" for src, dst in self.cuts) if self.cuts else "no-cuts",
            f"slow-link-{self.slow_link[0]}-{self.slow_link[1]}" if self.slow_link else "no-slow-link",
            f"restart-{self.restarted}" if self.restarted else "no-restart",
            "loaded" if self.is_loaded else "idle",
        )
        return "/".join(parts)

    def run(self, seed: int = 1, trace: Trace | None = None) -> int:
        return run_case(self, seed, trace)

    @property
    def has_healthy_majority(self) -> bool:
        """Whether a majority of the nodes have good disks, and reach each other in both directions."""
        healthy = [node for node in _list_nodes(self.nodes) if self.disk is None or node != self.disk[1]]
        majorities = combinations(healthy, self.nodes // 2 + 1)
        return any(set(permutations(majority, 2)).isdisjoint(self.cuts) for majority in majorities)

    @property
    def is_redundant(self) -> bool:
        """Whether another case has the same effect.

        A link that is cut in both directions has no delay. A restarting node loses its connections when the cuts begin,
        and a handshake needs both directions, so for its links a cut in one direction is the same as a cut in both.
        """
        one_way_cuts = [(src, dst) for src, dst in self.cuts if (dst, src) not in self.cuts]
        is_slow_link_cut = self.slow_link in self.cuts and self.slow_link not in one_way_cuts
        return is_slow_link_cut or any(self.restarted in link for link in one_way_cuts)


# Enumeration


def list_cases() -> list[Case]:
    """Return the cases of all engines."""
    cases: list[Case] = []
    for engine in ENGINE_SETTINGS:
        cases += _enumerate_three_nodes(engine)
        cases += _sample_five_nodes(engine)
    return cases


def _list_nodes(count: int) -> list[NodeId]:
    return [NodeId(node) for node in range(1, count + 1)]


def _enumerate_three_nodes(engine: str) -> Iterator[Case]:
    nodes = _list_nodes(3)
    links = list(permutations(nodes, 2))
    disks = [None, *product(DiskFault, nodes)]
    topologies = [cuts for count in range(len(links) + 1) for cuts in combinations(links, count)]
    slow_links = [None, *combinations(nodes, 2)]
    for disk, cuts, slow_link, restarted in product(disks, topologies, slow_links, [None, *nodes]):
        case = Case(engine=engine, nodes=3, disk=disk, cuts=cuts, slow_link=slow_link, restarted=restarted)
        if not case.has_healthy_majority or case.is_redundant:
            continue
        idle_case = replace(case, is_loaded=False)
        if slow_link is None:
            yield case
            yield idle_case
        else:  # These cases take most of the time, so each begins either under load or idle, instead of both.
            yield case if case.is_in_sample(2, salt="load") else idle_case


def _sample_five_nodes(engine: str) -> list[Case]:
    rng = random.Random(f"lasting faults of {engine}")
    nodes = _list_nodes(5)
    cases: dict[str, Case] = {}
    while len(cases) < FIVE_NODE_CASES:
        # Independent cuts would seldom leave a majority connected, so the majority is chosen first.
        majority = rng.sample(nodes, 3)
        minority = [node for node in nodes if node not in majority]
        cut_share = rng.choice((0.0, 0.2, 0.5, 0.8))
        cuts: list[Link] = []
        for a, b in combinations(nodes, 2):
            if (a in minority or b in minority) and rng.random() < cut_share:
                cuts += rng.choice(([(a, b)], [(b, a)], [(a, b), (b, a)], [(a, b), (b, a)]))
        fault = rng.choice([None, *DiskFault])
        case = Case(
            engine=engine,
            nodes=5,
            disk=None if fault is None else (fault, rng.choice(minority)),
            cuts=tuple(sorted(cuts)),
            slow_link=rng.choice(list(combinations(nodes, 2))) if rng.random() < 0.5 else None,
            restarted=rng.choice(nodes) if rng.random() < 0.5 else None,
            is_loaded=rng.random() < 0.5,
        )
        cases[case.name] = case
    return list(cases.values())


# Running a case


def run_case(case: Case, seed: int = 1, trace: Trace | None = None) -> int:
    """Run a case, and return the virtual milliseconds from the start of its faults until all clients were served.

    All cases use the same seed, so that each node has the same role in all of them when the faults begin.

    Raises:
        InvariantError: A client was not served in time, or a safety invariant is violated.
    """
    settings = ENGINE_SETTINGS[case.engine]()
    spec = ClusterSpec(nodes=case.nodes, engine=case.engine, settings=settings, self_check_interval=64)
    cluster = SimCluster(seed, spec, trace)
    cluster.start()
    cluster.run_until(cluster.is_serving, 8000, "the cluster bootstraps")
    clients: dict[str, SimClient] = {}
    if case.is_loaded:
        clients["the earlier writer"] = add_client(cluster, cluster.ids[0], reads=False, think_ms=400)
    cluster.run(300)
    if case.slow_link is not None:
        round_trip_ms = SLOW_ROUND_TRIP_MS if case.restarted is None else SLOW_ROUND_TRIP_WITH_RESTART_MS
        slow_down_link(cluster, case.slow_link, round_trip_ms)

    start_ms = cluster.scheduler.now_ms
    roles = _describe_roles(cluster)
    _inject_faults(cluster, case)
    cluster.run(SETTLE_MS)

    # A client can start at any node, and has to find its way from an impaired one to the majority.
    for node in cluster.ids:
        clients[f"the writer from node {node}"] = add_client(cluster, node, reads=False)
        clients[f"the reader from node {node}"] = add_client(cluster, node, reads=True)
    if missing := wait_for_replies(cluster, clients, REPLIES, start_ms + DEADLINE_MS):
        counts = ", ".join(f"{name} has {REPLIES - count}" for name, count in missing.items())
        raise InvariantError(
            "liveness", f"of {REPLIES} replies, {counts}. Before the faults: {roles}. Now: {describe(cluster)}"
        )
    check_order(cluster.history, cluster.model, cluster.slowest_rate)
    return cluster.scheduler.now_ms - start_ms


def slow_down_link(cluster: SimCluster, link: Link, round_trip_ms: int) -> None:
    """Raise a link's delay in steps, as a growing queue does, and wait until both nodes have measured it.

    A sudden increase would look like an outage, and cause an election that changes the roles before the other faults.
    """
    one_way_ms = round_trip_ms // 2
    for delay_ms in (*range(DELAY_STEP_MS, one_way_ms, DELAY_STEP_MS), one_way_ms):
        for src, dst in permutations(link):
            cluster.network.set_delay(src, dst, delay_ms)
        cluster.run(DELAY_STEP_MS)
    cluster.run(round_trip_ms)


def _inject_faults(cluster: SimCluster, case: Case) -> None:
    if case.disk is not None:
        fault, node = case.disk
        cluster.tracer.on_fault(node, f"has a {fault} disk")
        if fault is DiskFault.FULL:
            cluster.disk(node).is_full = True
        else:
            cluster.disk(node).latency_factor = LATENCY_FACTORS[fault]
    for src, dst in case.cuts:
        cluster.cut(src, dst)
    if (restarted := case.restarted) is not None:
        cluster.kill(restarted)
        cluster.scheduler.after(DOWNTIME_MS, lambda: cluster.restart(restarted))


def _describe_roles(cluster: SimCluster) -> str:
    if not cluster.adapter.has_leader:
        return "no leader"
    if cluster.spec.engine == "primary-backup":
        view_log_leader = get_view_log(cluster, cluster.ids[0]).leader
        return f"node {cluster.leader()} was the primary, and node {view_log_leader} led the view log"
    return f"node {cluster.leader()} led"


def _make_trace(*, is_raw: bool) -> Trace:
    if is_raw:
        return Trace(listener=print)
    printer = TracePrinter()
    return Trace(on_line=lambda line: printer.show((line,)))


def main(arguments: Sequence[str]) -> int:
    """Run the selected cases, print a line for each failure, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("patterns", nargs="*", metavar="PATTERN", help="a name, or a part that every name must have")
    parser.add_argument("--sample", type=int, default=1, metavar="N", help="run about one in N of the selected cases")
    parser.add_argument("--seed", type=int, default=1, help="vary the timing")
    parser.add_argument("--list", action="store_true", help="print the names instead of running the cases")
    parser.add_argument("--verbose", action="store_true", help="also print the cases that pass, with their times")
    parser.add_argument("--trace", action="store_true", help="print the protocol messages and state changes")
    parser.add_argument("--raw-trace", action="store_true", help="print every event, including the clients' messages")
    options = parser.parse_args(arguments)
    cases = [case for case in (*list_cases(), *list_stalls()) if all(map(case.matches, options.patterns))]
    cases = [case for case in cases if case.is_in_sample(options.sample)]
    if not cases:
        parser.error("no case matches; --list prints all names")
    if options.list:
        print(*(case.name for case in cases), sep="\n")
        return 0
    failures = 0
    for case in cases:
        trace = _make_trace(is_raw=options.raw_trace) if options.trace or options.raw_trace else None
        start_s = time.process_time()
        try:
            served_ms = case.run(options.seed, trace)
        except InvariantError as error:
            failures += 1
            print(f"FAILED {case.name}: {error}", flush=True)
        else:
            if options.verbose:
                print(f"passed {case.name}: {served_ms} ms, {time.process_time() - start_s:.2f} CPU s", flush=True)
    print(f"{failures} of {len(cases)} cases failed in {time.process_time():.0f} CPU seconds.")
    return int(bool(failures))


if __name__ == "__main__":
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    sys.exit(main(sys.argv[1:]))
