"""EPaxos: what a crash costs the clients of the other replicas. Scenario 59, measured.

Messages take a fixed time here, and the time-outs are the shipped ones. So latencies are exact but for a few
milliseconds of disks and client links, and bounds can be given in round trips.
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
"""Three syncs, the way from the client and back, and the end of a tick."""

WARM_UP_MS = 1000
AFTERMATH_MS = 2000

OWN_KEYS = Habits(requests=10**6, think_ms=10, own_share=1.0, timeout_ms=3000)
ONE_KEY = Habits(requests=10**6, think_ms=10, accounts=1, transfer_share=0.0, timeout_ms=3000)
"""Clients that stay with their replica, whatever happens."""


class Request(NamedTuple):
    """A request to a replica that went on. Milliseconds."""

    client: int
    call: int
    end: int

    @property
    def latency(self) -> int:
        """From the client's first sending to the answer."""
        return self.end - self.call


class Crash(NamedTuple):
    """What was measured."""

    at: int
    recovered: int
    """When the last instance of the lost replica was decided."""
    usual: int
    """The longest latency before."""
    after: list[Request]
    """What was answered after the crash."""


def _crash(stage: Stage, habits: Habits, *, is_noticed: bool) -> Crash:
    """Lose one replica in the middle of the load: its process is killed, and its machine says so; or the machine
    loses power, and says nothing."""
    settings = msgspec.structs.asdict(Settings(thrifty=stage.rng.random() < 0.7))
    cluster = stage.make(stage.rng.choice((3, 5, 7)), changes=settings, latency_ms=(TRIP_MS // 2, TRIP_MS // 2))
    cluster.run_until(lambda: all(not cluster.engine(node).lack for node in cluster.ids), 2000, "all replicas serve")
    clients = cluster.add_clients(len(cluster.ids), habits)
    for client, node in zip(clients, cluster.ids, strict=True):
        client.aim(node)
    cluster.run(WARM_UP_MS + stage.rng.randrange(TRIP_MS))
    crash = cluster.scheduler.now_ms
    lost = cluster.ids[stage.rng.randrange(len(cluster.ids))]
    # Its own client would go on elsewhere, with commands that depend on its open one.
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
    """Let time pass. Returns when the last instance of `lost` was decided."""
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
    """A replica is killed. The clients of the others use keys of their own: requests that had asked the dead one take
    one round trip more, and all later ones none."""
    crash = _crash(stage, OWN_KEYS, is_noticed=True)
    longest = max(request.latency for request in crash.after)
    later = max(request.latency for request in crash.after if request.call > crash.at + TRIP_MS // 2 + SLACK_MS)
    stage.tell(f"round trip {TRIP_MS} ms; latency before {crash.usual}, across the crash {longest}, later {later}")
    stage.check(longest <= crash.usual + TRIP_MS + SLACK_MS, f"one round trip more: {longest} ms")
    stage.check(later <= crash.usual + SLACK_MS, f"later requests are as fast as before: {later} ms")


@scenario(59, "crash-elsewhere-hot", "a round trip after the recovery", engine="epaxos")
def crash_elsewhere_hot(stage: Stage) -> None:
    """The same with clients that all write one key: they wait until what the dead replica had begun is recovered, and a
    round trip at most beyond that."""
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
    """A machine loses power: no connection is closed. What had asked it waits for one time-out; nothing later does."""
    crash = _crash(stage, OWN_KEYS, is_noticed=False)
    time_out = Settings().answer_ms
    longest = max(request.latency for request in crash.after)
    later = max(request.latency for request in crash.after if request.call > crash.at + time_out + TRIP_MS + SLACK_MS)
    stage.tell(f"time-out {time_out} ms; latency before {crash.usual}, across the power cut {longest}, later {later}")
    stage.check(longest <= crash.usual + time_out + SLACK_MS, f"one time-out more: {longest} ms")
    stage.check(later <= crash.usual + SLACK_MS, f"later requests are as fast as before: {later} ms")
