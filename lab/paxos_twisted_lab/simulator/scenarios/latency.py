"""Measurements of how an EPaxos replica's crash affects the other replicas' clients (scenario 59).

Message latency is constant and timeouts have their production values. Request latency therefore varies only by a few
milliseconds of disk and client link delay, and bounds can be stated in round trips.
"""

from typing import NamedTuple

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted_lab.simulator.adapters.epaxos import evidence
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.scenario import Stage, scenario

TRIP_MS = 80
SLACK_MS = 25
"""Allowance for three fsyncs, the client round trip and tick granularity."""

WARM_UP_MS = 1000
AFTERMATH_MS = 2000

OWN_KEYS = Habits(requests=10**6, think_ms=10, own_share=1.0, timeout_ms=3000)
ONE_KEY = Habits(requests=10**6, think_ms=10, accounts=1, transfer_share=0.0, timeout_ms=3000)
"""A contended workload whose long timeout keeps each client on its replica."""


class Request(NamedTuple):
    """The timing of a request to a surviving replica, in milliseconds."""

    client: int
    call: int
    end: int

    @property
    def latency(self) -> int:
        """The time from the first attempt to the reply."""
        return self.end - self.call


class Crash(NamedTuple):
    """Latency measurements around one crash."""

    at: int
    recovered: int
    """The time at which the failed replica's last instance was decided."""
    usual: int
    """The maximum latency before the crash."""
    after: list[Request]
    """The requests that completed after the crash."""


def _crash(stage: Stage, habits: Habits, *, is_noticed: bool) -> Crash:
    """Fail one replica under load, by killing its process if `resets_connections` or else by cutting its power."""
    settings = msgspec.structs.asdict(Settings(thrifty=stage.rng.random() < 0.7))
    cluster = stage.make(stage.rng.choice((3, 5, 7)), changes=settings, latency_ms=(TRIP_MS // 2, TRIP_MS // 2))
    cluster.run_until(lambda: all(not cluster.engine(node).lack for node in cluster.ids), 2000, "all replicas serve")
    clients = cluster.add_clients(len(cluster.ids), habits)
    for client, node in zip(clients, cluster.ids, strict=True):
        client.aim(node)
    cluster.run(WARM_UP_MS + stage.rng.randrange(TRIP_MS))
    crash = cluster.scheduler.now_ms
    lost = cluster.ids[stage.rng.randrange(len(cluster.ids))]
    # Disconnect the replica's own client, whose retries elsewhere would depend on its pending command.
    left = clients[cluster.ids.index(lost)]
    cluster.unreachable.update((left.number, node) for node in cluster.ids)
    if is_noticed:
        cluster.kill(lost)
    else:
        cluster.cut_power(lost)
    recovered = _watch_recovery(cluster, lost)
    requests = [
        Request(client.number, operation.call // 10**6, operation.end // 10**6)
        for client, node in zip(clients, cluster.ids, strict=True)
        if node != lost
        for operation in cluster.history.operations
        if operation.client == client.client and operation.end is not None
    ]
    after = [request for request in requests if request.end > crash]
    before = [request for request in requests if request.end <= crash]
    stage.check(len(after) > len(before) > 0, "the others go on as fast as before")
    cluster.finish()
    return Crash(crash, recovered, max(request.latency for request in before), after)


def _watch_recovery(cluster: Cluster, lost: NodeId) -> int:
    """Run for `OBSERVATION_MS`, and return the time at which the failed replica's last instance was decided."""
    replica, decided = cluster.ids.index(lost), evidence(cluster).decided
    known, last = 0, cluster.scheduler.now_ms
    for _ in range(AFTERMATH_MS):
        cluster.run(1)
        count = sum(where[0] == replica for where in decided)
        if count > known:
            known, last = count, cluster.scheduler.now_ms
    return last


@scenario(59, "crash-elsewhere", "a round trip at most", engine="epaxos")
def crash_elsewhere(stage: Stage) -> None:
    """Kill a replica under a conflict-free load. Only requests in flight to it take an extra round trip."""
    crash = _crash(stage, OWN_KEYS, is_noticed=True)
    longest = max(request.latency for request in crash.after)
    later = max(request.latency for request in crash.after if request.call > crash.at + TRIP_MS // 2 + SLACK_MS)
    stage.tell(f"round trip {TRIP_MS} ms; latency before {crash.usual}, across the crash {longest}, later {later}")
    stage.check(longest <= crash.usual + TRIP_MS + SLACK_MS, f"one round trip more: {longest} ms")
    stage.check(later <= crash.usual + SLACK_MS, f"later requests are as fast as before: {later} ms")


@scenario(59, "crash-elsewhere-hot", "a round trip after the recovery", engine="epaxos")
def crash_elsewhere_hot(stage: Stage) -> None:
    """Kill a replica under a contended load. Requests wait for its recovery plus at most one round trip."""
    crash = _crash(stage, ONE_KEY, is_noticed=True)
    took = crash.recovered - crash.at
    longest = max(request.latency for request in crash.after)
    beyond = max(request.end - max(request.call + crash.usual, crash.recovered) for request in crash.after)
    stage.tell(
        f"round trip {TRIP_MS} ms; latency before {crash.usual}, recovery {took}, across the crash {longest}, "
        f"at most {max(beyond, 0)} beyond the recovery"
    )
    stage.check(took <= 5 * TRIP_MS + SLACK_MS, f"recovery takes five round trips at most: {took} ms")
    stage.check(beyond <= TRIP_MS + SLACK_MS, f"a round trip beyond the recovery: {beyond} ms")


@scenario(59, "power-cut-elsewhere", "one time-out, once", engine="epaxos")
def power_cut_elsewhere(stage: Stage) -> None:
    """Power off a replica without closing its connections. Only the first requests wait for a timeout."""
    crash = _crash(stage, OWN_KEYS, is_noticed=False)
    time_out = Settings().answer_ms
    longest = max(request.latency for request in crash.after)
    later = max(request.latency for request in crash.after if request.call > crash.at + time_out + TRIP_MS + SLACK_MS)
    stage.tell(f"time-out {time_out} ms; latency before {crash.usual}, across the power cut {longest}, later {later}")
    stage.check(longest <= crash.usual + time_out + SLACK_MS, f"one time-out more: {longest} ms")
    stage.check(later <= crash.usual + SLACK_MS, f"later requests are as fast as before: {later} ms")
