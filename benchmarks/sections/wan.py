"""The section that measures EPaxos at five emulated sites."""

from typing import Final

from benchmarks.engines import SITES, Variant, measure_sites
from benchmarks.results import Record
from benchmarks.runner import Runner

VARIANTS: Final = {"thrifty": Variant("epaxos"), "all replicas": Variant("epaxos", thrifty=False)}


def run_wan(runner: Runner) -> None:
    """Measure the commit latency at each site, with and without thrifty mode."""
    for name, variant in VARIANTS.items():
        for server in runner.create_ours(nodes=len(SITES), engine=variant.engine, config=variant.config):
            with runner.start([server], warm_up=False) as systems:
                for system in systems:
                    title = f"{system.title}, {name}"
                    with runner.step(title):
                        _, latencies = measure_sites(system.cluster, variant, 1, runner.plan.wan_requests)
                        for site, latency in zip(SITES, latencies, strict=True):
                            runner.results.records.append(Record(title, site, {"p50_ms": latency.median}))
