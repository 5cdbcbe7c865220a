"""Sections in which the network or the disk dominates: distant sites, a slow link and a slow disk.

Both systems serve the etcd API, so that a follower accepts writes.
"""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from random import randbytes
from signal import SIGKILL
from typing import Final

from benchmarks.compiled import pack_ragged
from benchmarks.hosts import Hosts, SlowDisks, VirtualHosts
from benchmarks.load import REQUEST_TIMEOUT_S, VALUE_BYTES, Session, run_load
from benchmarks.results import Metrics
from benchmarks.runner import Runner
from benchmarks.sample import Sample
from benchmarks.systems.grpc import GET_HEADERS, PUT_HEADERS, encode_put, encode_range, pack_call
from benchmarks.systems.system import WireSystem

ROUND_TRIP_MS: Final = 80
LINK_MBIT_PER_S: Final = 10
MISSED_BYTES: Final = 10_000_000
MISSED_VALUE_BYTES: Final = 10_000
FSYNC_DELAY_MS: Final = 8
REQUESTS_PER_S: Final = 67
"""The rate of the open loops across sites, at which about five requests overlap."""

CONNECTIONS: Final = 40
"""Enough for requests of seven round trips. With fewer, a slower system would queue in the load generator."""

READ: Final = pack_call(GET_HEADERS, encode_range(b"key"))


def run_sites(runner: Runner) -> None:
    """Measure the latency of reads and writes at the leader and at a follower, with a client beside each."""
    if reason := VirtualHosts.unavailable_reason():
        runner.skip(reason)
        return
    seconds = 2 * runner.plan.seconds
    with VirtualHosts(ROUND_TRIP_MS) as hosts, _start(runner, hosts) as systems:
        for kind in ("write", "read", "read during writes"):
            for role in ("leader", "follower"):
                for system in systems * runner.plan.rounds:
                    measure = partial(_measure_latency, system, kind, role, seconds)
                    runner.record(system.title, f"{kind}, at the {role}", measure)


def _measure_latency(system: WireSystem, kind: str, role: str, seconds: float) -> Metrics:
    leader = system.leader()
    follower, writer = (node for node in system.addresses() if node != leader)
    send = partial(_send, system, connections=CONNECTIONS, seconds=seconds, rate=REQUESTS_PER_S)
    with ThreadPoolExecutor() as threads:
        writes = threads.submit(send, writer, _make_write()) if kind == "read during writes" else None
        sample = send(leader if role == "leader" else follower, _make_write() if kind == "write" else READ)
        if writes is not None:
            writes.result()
    metrics = _summarize(sample)
    return {"round_trips": metrics["p50_ms"] / ROUND_TRIP_MS} | metrics


def run_slow_link(runner: Runner) -> None:
    """Measure the catch-up of a restarted follower over a slow link."""
    if reason := VirtualHosts.unavailable_reason():
        runner.skip(reason)
        return
    count = max(int(MISSED_BYTES * runner.plan.request_fraction) // MISSED_VALUE_BYTES, 1)
    case = f"{count * MISSED_VALUE_BYTES / 1e6:g} MB at {LINK_MBIT_PER_S} Mbit/s"
    with VirtualHosts(1) as hosts, _start(runner, hosts) as systems:
        for system in systems * runner.plan.rounds:
            runner.record(system.title, case, partial(_measure_catch_up, system, hosts, count))


def _measure_catch_up(system: WireSystem, hosts: VirtualHosts, count: int) -> Metrics:
    hosts.limit(10_000)
    leader = system.leader()
    follower = next(node for node in system.addresses() if node != leader)
    system.send_signal(follower, SIGKILL)
    with closing(_dial(system, leader, _make_write(MISSED_VALUE_BYTES))) as session:
        session.finish_handshake()
        for _ in range(count):
            session.round_trip(REQUEST_TIMEOUT_S)
    hosts.limit(LINK_MBIT_PER_S, follower)
    received_bytes, started_s = hosts.count_received_bytes(follower), time.monotonic()
    system.restart(follower)
    _send(system, follower, READ, connections=1, seconds=0)  # A linearizable read waits for the catch-up.
    return {
        "restart_s": time.monotonic() - started_s,
        "bytes_per_byte": (hosts.count_received_bytes(follower) - received_bytes) / (count * MISSED_VALUE_BYTES),
    }


def run_slow_disk(runner: Runner) -> None:
    """Measure writes at the leader when every `fsync` is slow."""
    if reason := SlowDisks.unavailable_reason():
        runner.skip(reason)
        return
    with _start(runner, SlowDisks(FSYNC_DELAY_MS)) as systems:
        for writers in (1, 8, 64):
            for system in systems * runner.plan.rounds:
                runner.record(system.title, writers, partial(_measure_writes, system, writers, runner.plan.seconds))


def _measure_writes(system: WireSystem, writers: int, seconds: float) -> Metrics:
    return _summarize(_send(system, system.leader(), _make_write(), writers, seconds))


@contextmanager
def _start(runner: Runner, hosts: Hosts) -> Iterator[list[WireSystem]]:
    systems = runner.create_etcd_servers()
    for system in systems:
        system.hosts = hosts
    with runner.start(systems, warm_up=False) as running:
        yield running


def _make_write(value_bytes: int = VALUE_BYTES) -> bytes:
    return pack_call(PUT_HEADERS, encode_put(b"key", randbytes(value_bytes)))


def _dial(system: WireSystem, node: int, request: bytes) -> Session:
    return system.dial(system.addresses()[node], REQUEST_TIMEOUT_S, pack_ragged([request]), 0)


def _send(system: WireSystem, node: int, request: bytes, connections: int, seconds: float, rate: int = 0) -> Sample:
    return run_load(partial(_dial, system, node, request), connections, 1, seconds, rate=rate)


def _summarize(sample: Sample) -> Metrics:
    return {"rate": sample.throughput, "p50_ms": sample.percentile_ms(50), "p99_ms": sample.percentile_ms(99)}
