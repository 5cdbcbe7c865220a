"""Measurements of how an EPaxos replica's crash affects the other replicas' clients.

Message latency is constant and timeouts have their production values. Request latency therefore varies only by a few
milliseconds of disk and client link delay, and bounds can be stated in round trips.
"""

from typing import NamedTuple

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted_lab.simulator.scenario import Harness, scenario
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import get_epaxos_invariants

ROUND_TRIP_MS = 80
SLACK_MS = 25
"""Allowance for three fsyncs, the client round trip and tick granularity."""

WARM_UP_MS = 1000
OBSERVATION_MS = 2000

DISJOINT_KEYS = WorkloadProfile(requests=10**6, think_ms=10, private_key_share=1.0, timeout_ms=3000)
ONE_KEY = WorkloadProfile(requests=10**6, think_ms=10, accounts=1, transfer_share=0.0, timeout_ms=3000)
"""A contended workload whose long timeout keeps each client on its replica."""


class RequestTiming(NamedTuple):
    """The timing of a request to a surviving replica, in milliseconds."""

    client: int
    call: int
    end: int

    @property
    def latency(self) -> int:
        """The time from the first attempt to the reply."""
        return self.end - self.call


class CrashMeasurement(NamedTuple):
    """Latency measurements around one crash."""

    crashed_ms: int
    recovered_ms: int
    """The time at which the failed replica's last instance was decided."""
    baseline_ms: int
    """The maximum latency before the crash."""
    requests_after: list[RequestTiming]
    """The requests that completed after the crash."""


def _measure_crash(harness: Harness, profile: WorkloadProfile, *, resets_connections: bool) -> CrashMeasurement:
    """Fail one replica under load, by killing its process if `resets_connections` or else by cutting its power."""
    settings = msgspec.structs.asdict(Settings(thrifty=harness.rng.random() < 0.7))
    cluster = harness.start_cluster(
        harness.rng.choice((3, 5, 7)), overrides=settings, latency_ms=(ROUND_TRIP_MS // 2, ROUND_TRIP_MS // 2)
    )
    cluster.run_until(
        lambda: all(not cluster.engine(node).not_ready_reason for node in cluster.ids), 2000, "all replicas serve"
    )
    clients = cluster.add_clients(len(cluster.ids), profile)
    for client, node in zip(clients, cluster.ids, strict=True):
        client.prefer_node(node)
    cluster.run(WARM_UP_MS + harness.rng.randrange(ROUND_TRIP_MS))
    crashed_ms = cluster.scheduler.now_ms
    failed_node = cluster.ids[harness.rng.randrange(len(cluster.ids))]
    # Disconnect the replica's own client, whose retries elsewhere would depend on its pending command.
    stranded_client = clients[cluster.ids.index(failed_node)]
    cluster.unreachable.update((stranded_client.index, node) for node in cluster.ids)
    if resets_connections:
        cluster.kill(failed_node)
    else:
        cluster.cut_power(failed_node)
    recovered_ms = _watch_recovery(cluster, failed_node)
    requests = [
        RequestTiming(client.index, operation.call // 10**6, operation.end // 10**6)
        for client, node in zip(clients, cluster.ids, strict=True)
        if node != failed_node
        for operation in cluster.history.operations
        if operation.client == client.client and operation.end is not None
    ]
    requests_after = [request for request in requests if request.end > crashed_ms]
    requests_before = [request for request in requests if request.end <= crashed_ms]
    harness.check(len(requests_after) > len(requests_before) > 0, "the other replicas keep serving")
    cluster.finish()
    return CrashMeasurement(
        crashed_ms, recovered_ms, max(request.latency for request in requests_before), requests_after
    )


def _watch_recovery(cluster: SimCluster, failed_node: NodeId) -> int:
    """Run for `OBSERVATION_MS`, and return the time at which the failed replica's last instance was decided."""
    replica = cluster.ids.index(failed_node)
    decided = get_epaxos_invariants(cluster).decided
    decided_count = 0
    last_decision_ms = cluster.scheduler.now_ms
    for _ in range(OBSERVATION_MS):
        cluster.run(1)
        count = sum(instance[0] == replica for instance in decided)
        if count > decided_count:
            decided_count = count
            last_decision_ms = cluster.scheduler.now_ms
    return last_decision_ms


@scenario("crash-elsewhere", "at most one extra round trip", engine="epaxos")
def crash_elsewhere(harness: Harness) -> None:
    """Kill a replica under a conflict-free load. Only requests in flight to it take an extra round trip."""
    crash = _measure_crash(harness, DISJOINT_KEYS, resets_connections=True)
    peak_ms = max(request.latency for request in crash.requests_after)
    steady_ms = max(
        request.latency
        for request in crash.requests_after
        if request.call > crash.crashed_ms + ROUND_TRIP_MS // 2 + SLACK_MS
    )
    harness.add_note(
        f"round trip {ROUND_TRIP_MS} ms; latency before {crash.baseline_ms}, across the crash {peak_ms}, "
        f"later {steady_ms}"
    )
    harness.check(
        peak_ms <= crash.baseline_ms + ROUND_TRIP_MS + SLACK_MS,
        f"the crash costs at most one round trip (measured {peak_ms} ms)",
    )
    harness.check(steady_ms <= crash.baseline_ms + SLACK_MS, f"later requests are as fast as before: {steady_ms} ms")


@scenario("crash-elsewhere-hot", "at most one round trip after recovery", engine="epaxos")
def crash_elsewhere_hot(harness: Harness) -> None:
    """Kill a replica under a contended load. Requests wait for its recovery plus at most one round trip."""
    crash = _measure_crash(harness, ONE_KEY, resets_connections=True)
    recovery_ms = crash.recovered_ms - crash.crashed_ms
    peak_ms = max(request.latency for request in crash.requests_after)
    excess_ms = max(
        request.end - max(request.call + crash.baseline_ms, crash.recovered_ms) for request in crash.requests_after
    )
    harness.add_note(
        f"round trip {ROUND_TRIP_MS} ms; latency before {crash.baseline_ms}, recovery {recovery_ms}, "
        f"across the crash {peak_ms}, "
        f"at most {max(excess_ms, 0)} beyond the recovery"
    )
    harness.check(
        recovery_ms <= 5 * ROUND_TRIP_MS + SLACK_MS,
        f"recovery takes at most five round trips (measured {recovery_ms} ms)",
    )
    harness.check(
        excess_ms <= ROUND_TRIP_MS + SLACK_MS,
        f"requests complete within one round trip of recovery (measured {excess_ms} ms)",
    )


@scenario("power-cut-elsewhere", "at most one timeout", engine="epaxos")
def power_cut_elsewhere(harness: Harness) -> None:
    """Power off a replica without closing its connections. Only the first requests wait for a timeout."""
    crash = _measure_crash(harness, DISJOINT_KEYS, resets_connections=False)
    timeout_ms = Settings().retransmit_timeout_ms
    peak_ms = max(request.latency for request in crash.requests_after)
    steady_ms = max(
        request.latency
        for request in crash.requests_after
        if request.call > crash.crashed_ms + timeout_ms + ROUND_TRIP_MS + SLACK_MS
    )
    harness.add_note(
        f"timeout {timeout_ms} ms; latency before {crash.baseline_ms}, across the power cut {peak_ms}, "
        f"later {steady_ms}"
    )
    harness.check(
        peak_ms <= crash.baseline_ms + timeout_ms + SLACK_MS,
        f"the power loss costs at most one timeout (measured {peak_ms} ms)",
    )
    harness.check(steady_ms <= crash.baseline_ms + SLACK_MS, f"later requests are as fast as before: {steady_ms} ms")
