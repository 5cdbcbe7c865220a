"""The rows of the table, and their measurement."""

import json
import re
from collections.abc import Iterator
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple

from benchmarks.features import worker
from benchmarks.features.programs import (
    CUSTOM,
    CUSTOM_CLIENT,
    Program,
    Shell,
    make_checker,
    make_fixed,
    make_piped,
    make_stateful,
)
from benchmarks.features.worker import Cost, Job
from benchmarks.results import Metrics, Record
from benchmarks.runner import Runner
from benchmarks.systems.daemons import run_program
from benchmarks.systems.paxos_cluster import PaxosTwisted

GROWTH: Final = 10
"""The size of the large input, relative to the small one."""

METRICS: Final = ("small_ms", "nodes_us", "caller_us", "large_ms", "large_nodes_us", "large_caller_us", "growth")

LIBRARIES: Final = ("blocking", "asyncio", "Twisted")
PROGRAMS: Final = (
    "bankclient", "kvclient", "chatclient", "auctionclient", "paxosclient", "paxosctl", "paxosnode", "paxoscluster",
    "paxossim",
)  # fmt: skip


class Feature(NamedTuple):
    """A row of the table."""

    application: str
    name: str
    interface: str
    """The name of one of `worker.INTERFACES`, in which case `name` is that of a workload, or a program's name."""
    size: int = 0
    """The size of the small input, or 0 if the feature has no input."""
    unit: str = ""
    program: Program | None = None
    engine: str = "multipaxos"

    @property
    def title(self) -> str:
        """The row's label."""
        application = "custom" if self.application == CUSTOM else self.application
        engine = "" if self.engine == "multipaxos" else f", {self.engine}"
        size = f": {self.size:,} {self.unit}" if self.size else ""
        return f"{application} {self.name}, {self.interface}{engine}{size}"


def _list_library_features() -> Iterator[Feature]:
    for application, name, size, unit, other_interfaces in (
        ("bank", "deposit", 1, "caller", ()),
        ("bank", "balance", 1, "caller", ()),
        ("kv", "put", 5000, "bytes", ()),
        ("kv", "get", 5000, "bytes", ()),
        ("kv", "list", 50, "keys", ()),
        ("chat", "delivery", 10, "subscribers", ()),
        ("chat", "history", 10, "messages", ()),
        ("auction", "bid", 1, "bidder", ()),
        ("etcd", "put", 5000, "bytes", ("gRPC", "JSON")),
        ("etcd", "get", 5000, "bytes", ("gRPC", "JSON")),
        ("etcd", "list", 50, "keys", ("gRPC", "JSON")),
        ("etcd", "transaction", 10, "puts", ("gRPC", "JSON")),
        ("etcd", "watch", 10, "watchers", ("gRPC",)),
        ("etcd", "lock", 1, "contender", ("gRPC",)),
        ("etcd", "lease", 1, "holder", ()),
        (CUSTOM, "command", 6, "callers", ()),
        (CUSTOM, "query", 100, "rows", ()),
        (CUSTOM, "timers", 500, "timers", ()),
    ):
        for interface in *LIBRARIES, *other_interfaces:
            yield Feature(application, name, interface, size, unit)
    for engine in "epaxos", "primary-backup":
        for name in "deposit", "balance":
            yield Feature("bank", name, "asyncio", 1, "caller", engine=engine)


def _list_program_features() -> Iterator[Feature]:
    for program in PROGRAMS:
        yield Feature("bank", "--help", program, program=make_fixed(f"{program} --help"))
    for application, program, line in (
        ("bank", "bankclient", "deposit 1 1"),
        ("kv", "kvclient", "put key value"),
        ("chat", "chatclient", "post room hello"),
        ("auction", "auctionclient", "auctions"),
    ):
        yield Feature(application, line.split()[0], program, program=make_fixed(f"{program} {line}"))
    yield Feature(CUSTOM, "store", "paxosclient", program=make_fixed(f"{CUSTOM_CLIENT} store 1 1"))
    for application, program, line in ("bank", "bankclient", "deposit 1 1"), ("kv", "kvclient", "put key value"):
        yield Feature(application, "piped input", program, 200, "lines", make_piped(program, line))
    yield Feature("bank", "--bench", "bankclient", 200, "requests", make_fixed("bankclient --bench -n {size}"))
    yield Feature("bank", "status", "paxosctl", program=make_fixed("paxosctl status"))
    yield Feature("bank", "log", "paxosctl", 100, "slots", make_fixed("paxosctl log -n {size}"))
    for keys in 1, 1000:
        yield Feature("kv", f"check-history of {keys} keys", "paxosctl", 2000, "operations", make_checker(keys))
    for name, run in (
        ("verify", partial(Shell.time, command="paxosctl verify")),
        ("backup", Shell.back_up),
        ("export", partial(Shell.time, command="paxosctl export backup > /dev/null")),
        ("restore", partial(Shell.restore, file="backup")),
        ("import", partial(Shell.restore, file="export")),
    ):
        yield Feature(CUSTOM, name, "paxosctl", 20_000, "rows", make_stateful(run))


FEATURES: Final = (*_list_library_features(), *_list_program_features())


def run_features(runner: Runner) -> None:
    """Measure the selected features, on one cluster for each application and engine."""
    selected = [feature for feature in FEATURES if re.search(runner.plan.pattern, feature.title)]
    for (application, engine), features in groupby(sorted(selected, key=_get_cluster), _get_cluster):
        with runner.start(runner.create_ours(application=application, engine=engine), warm_up=False) as systems:
            _measure_on(runner, systems, list(features))


def _get_cluster(feature: Feature) -> tuple[str, str]:
    return feature.application, feature.engine


def _measure_on(runner: Runner, systems: list[PaxosTwisted], features: list[Feature]) -> None:
    """Measure all small inputs and then all large ones, because the rows in a cluster can only grow."""
    plan = runner.plan
    shells = {system: Shell(system) for system in systems}
    small: dict[tuple[Feature, PaxosTwisted, int], Cost] = {}
    for factor in 1, GROWTH:
        for feature in features:
            size = max(round(feature.size * plan.request_fraction), 1) * factor
            for turn, system in enumerate(systems * plan.rounds):
                key = feature, system, turn
                if factor == GROWTH and not (feature.size and key in small):
                    continue
                with runner.step(f"{system.title}: {feature.title} × {factor}"):
                    if feature.program is None:
                        cost = _run_worker(system, feature, size, plan.seconds)
                    else:
                        cost = feature.program(shells[system], size)
                    metrics = _summarize(small.setdefault(key, cost), cost if factor == GROWTH else None)
                    runner.results.records.append(Record(system.title, feature.title, metrics))


def _summarize(small: Cost, large: Cost | None) -> Metrics:
    if large is None:
        return {"small_ms": small.elapsed_s * 1e3, "nodes_us": small.nodes_s * 1e6, "caller_us": small.client_s * 1e6}
    return {
        "large_ms": large.elapsed_s * 1e3,
        "large_nodes_us": large.nodes_s * 1e6,
        "large_caller_us": large.client_s * 1e6,
        "growth": (large.nodes_s + large.client_s) / (small.nodes_s + small.client_s),
    }


def _run_worker(system: PaxosTwisted, feature: Feature, size: int, seconds: float) -> Cost:
    job = Job(
        feature.name,
        feature.interface,
        size,
        seconds,
        config=str(system.cluster.config_path),
        application=feature.application,
        node_pids=system.pids(),
        etcd_address="{}:{}".format(*system.addresses()[system.leader()]) if feature.application == "etcd" else "",
        tls_files=[str(system.cert_dir / name) for name in ("ca.crt", "operator.key", "operator.crt")],
    )
    return Cost(*json.loads(run_program([*system.python, worker.__file__, json.dumps(job)], seconds)))
