"""The failover scenarios that `ansible/failover_test.yml` runs against deployed hosts."""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from paxos_twisted.consensus.settings import Settings
from paxos_twisted_lab.experiments.checkers import check_all_completed, check_chosen_once, check_one_slot_each
from paxos_twisted_lab.experiments.scripting import Experiment
from paxos_twisted_lab.harness.backend import RemoteClientRunner, UnsupportedFaultError
from paxos_twisted_lab.harness.load import RELIABLE_LINK, ClientLink
from paxos_twisted_lab.harness.outage_limits import (
    OutageLimit,
    crash_limit,
    full_disk_limit,
    silence_limit,
    silent_follower_limit,
)

FAULT_AFTER_REPLIES: Final = 400
"""Number of replies after which a fault is injected. Using a count makes this independent of host speed."""

REQUESTS_PER_CLIENT: Final = 500
"""Number of requests per client in the bank assignment's benchmarks."""

HOLD_S: Final = 2.0
"""Time for which a fault stays active after the clients have recovered.

It spans two failure detector timeouts, so that a node that is cut off campaigns, and two scrapes by Prometheus.
"""

ROLE_NAMES: Final = {
    "epaxos": {"leader": "serving replica", "follower": "replica"},
    "primary-backup": {"leader": "primary", "follower": "backup"},
}
"""Engine-specific terms for leaders and followers."""


class ScenarioSpec(NamedTuple):
    """A failover scenario and its expected outcome."""

    title: str
    fault: str = ""
    """Name of the fault in the catalog, or "" for a run without faults."""
    leader_changes: tuple[int, int] | None = (0, 0)
    """Minimum and maximum number of leader changes, or None if no node survives to count them."""
    outage_limit: Callable[[Settings, int], OutageLimit] | None = None
    """A function of the settings and the cluster size that returns the outage limit, or None for no limit.

    No limit follows from the settings if the outage depends on TCP's retransmissions, the links or the time that a
    process takes to start. The report then says that the outage was not checked.
    """
    hold_s: float = HOLD_S
    """Time for which the fault stays active after the clients have recovered."""
    fault_count: int = 1
    after_replies: int = FAULT_AFTER_REPLIES
    load: Mapping[str, Any] = {"clients": 4, "think_s": 0.013}
    remote_clients: int = 0
    """Number of nodes' hosts that run one client each."""
    engine_limits: Mapping[str, Callable[[Settings, int], OutageLimit]] = {}
    """Replacements for `outage_limit`, by engine."""


SINGLE_CLIENT_LOAD: Final = {"clients": 1, "requests": REQUESTS_PER_CLIENT}
FINAL_READS_ONLY: Final = {"clients": 1, "requests": 0}

SCENARIOS: Final[Mapping[str, ScenarioSpec]] = {
    "one-client": ScenarioSpec("One client, 500 commands, no faults", load=FINAL_READS_ONLY, remote_clients=1),
    "three-clients": ScenarioSpec("Clients on three hosts, 500 commands each", load=FINAL_READS_ONLY, remote_clients=3),
    "lossy-clients": ScenarioSpec(
        "Clients lose 2% of messages and retry",
        load={"clients": 16, "requests": 60, "link": ClientLink(loss=0.02, read_timeout_s=0.25)},
    ),
    "leader-killed": ScenarioSpec("The leader's process is killed", "kill-leader", (1, 1), crash_limit),
    "leader-killed-lab": ScenarioSpec(
        "One client, 500 sequential commands; the leader's process is killed after 250",
        *("kill-leader", (1, 1), crash_limit),
        after_replies=250,
        load=SINGLE_CLIENT_LOAD,
    ),
    "follower-killed": ScenarioSpec("A follower's process is killed", "kill-follower", outage_limit=crash_limit),
    "leader-paused": ScenarioSpec(
        "The leader's process is paused, then resumed", "pause-leader", (1, 1), silence_limit
    ),
    "leader-partitioned": ScenarioSpec(
        "The leader is partitioned in both directions", "partition-leader", (1, 1), silence_limit
    ),
    "leader-partitioned-inbound": ScenarioSpec(
        "The leader's inbound traffic is dropped", "partition-leader-inbound", (1, 1), silence_limit
    ),
    "leader-partitioned-outbound": ScenarioSpec(
        "The leader's outbound traffic is dropped", "partition-leader-outbound", (1, 1), silence_limit
    ),
    "follower-partitioned": ScenarioSpec(
        "A follower is partitioned in both directions",
        "partition-follower",
        outage_limit=silent_follower_limit,
        engine_limits={"primary-backup": silence_limit},  # A primary waits for its backups until it suspects them.
    ),
    "packet-loss": ScenarioSpec("All nodes lose 5% of packets", "packet-loss", (0, 1), hold_s=3.0),
    "slow-links": ScenarioSpec("Every message between nodes takes 20 to 30 ms", "slow-links", hold_s=3.0),
    "limited-bandwidth": ScenarioSpec(
        "A follower's link is limited to 1 Mbit/s",
        "limited-bandwidth",
        hold_s=5.0,
        load={"clients": 16, "think_s": 0.005},
    ),
    "disk-full": ScenarioSpec("The leader's disk is full", "disk-full-leader", (1, 1), full_disk_limit),
    "all-killed": ScenarioSpec("All processes are killed at the same time", "kill-all", None),
    "leaders-killed-in-a-row": ScenarioSpec(
        "The leader is killed, and then its successor", "kill-leader", (2, 2), crash_limit, fault_count=2
    ),
    "power-loss": ScenarioSpec("The leader's host loses power", "power-loss", (1, 1), silence_limit),
}
"""The scenarios by name, in execution order. Power loss comes last because it breaks Ansible's SSH connections."""


def format_title(spec: ScenarioSpec, engine: str) -> str:
    """Return the scenario's title in the engine's terminology."""
    title = spec.title
    for role, replacement in ROLE_NAMES.get(engine, {}).items():
        title = title.replace(role, replacement)
    return title


async def run_crash_test(experiment: Experiment, spec: ScenarioSpec) -> None:
    """Run a scenario: apply load, inject and heal its faults, and check the results."""
    config = experiment.backend.config
    load = await experiment.start(**spec.load)
    # Without a failover, the outage is the longest wait while the fault is active.
    expects_failover = spec.leader_changes is None or spec.leader_changes[0] > 0
    observe_s = 0.0 if expects_failover else spec.hold_s
    impacts = []
    for index in range(spec.fault_count if spec.fault else 0):
        threshold = spec.after_replies * (index + 1)
        await experiment.wait_until(lambda threshold=threshold: load.completed >= threshold)  # type: ignore[misc]
        impacts.append(await experiment.inject(spec.fault, until_served=True, observe_s=observe_s))
    has_recovered = any(impact.is_served for impact in impacts)
    if has_recovered:
        await experiment.record_load()  # Measure the failover, rather than the restarts that follow.
    if impacts:
        # Saving the recording and measuring the load have already taken some of the time.
        served_ns = impacts[-1].served_ns
        held_s = 0.0 if served_ns is None else (experiment.backend.now_ns() - served_ns) / 1e9
        await experiment.sleep(max(spec.hold_s - observe_s - held_s, 0.0))
    for impact in impacts:
        await experiment.heal(impact)
    if spec.remote_clients:
        await _run_remote_load(experiment, spec.remote_clients)
    if load.requests is not None:
        await experiment.wait_until(lambda: load.is_done)
    if not has_recovered:
        await experiment.record_load()
    if not spec.fault and not spec.load.get("link", RELIABLE_LINK).loss:
        statuses = await experiment.wait_quiescent()
        experiment.add_checks([check_one_slot_each(experiment.initial_statuses, statuses, load.completed - load.reads)])
    statuses = await experiment.verify(resume=False)
    if spec.fault == "kill-leader" and config.shared.engine == "multipaxos":
        logged = load.completed - load.reads
        experiment.add_checks([check_chosen_once(experiment.initial_statuses, statuses, logged, load.read_retries)])
    _expect_outages(experiment, spec)
    if spec.leader_changes is not None:
        min_changes, max_changes = spec.leader_changes
        # With monarchical election, the node with the highest ID reclaims leadership when it returns.
        experiment.expect_leader_changes(statuses, min_changes, max_changes + (config.profile == "lab"))


def _expect_outages(experiment: Experiment, spec: ScenarioSpec) -> None:
    """Check the outages at the fault and at healing."""
    config = experiment.backend.config
    # A returning node may take over, as with monarchical election, even if its loss caused no election.
    healing_ms = silence_limit(config.settings, len(config.members)).total_ms
    make_limit = spec.engine_limits.get(config.shared.engine, spec.outage_limit)
    if make_limit is None:
        experiment.expect(healing_ms=healing_ms)
        return
    limit = make_limit(config.settings, len(config.members))
    has_failover = spec.leader_changes is not None and spec.leader_changes[0] > 0
    experiment.expect(
        worst_ms=limit.total_ms, derivation=limit.derivation, healing_ms=None if has_failover else healing_ms
    )


async def _run_remote_load(experiment: Experiment, count: int) -> None:
    """Run a client on `count` hosts and merge the histories. The local client performs only the final reads."""
    if not isinstance(experiment.backend, RemoteClientRunner):
        raise UnsupportedFaultError("this backend cannot run clients on separate hosts")
    load = experiment.load
    histories = await experiment.backend.run_remote_clients(count, REQUESTS_PER_CLIENT, experiment.rng.getrandbits(16))
    for history in histories:
        load.merge_remote_history(history)
    expected = len(histories) * REQUESTS_PER_CLIENT
    experiment.add_checks([check_all_completed(load.completed, expected, load.rejected, load.unknown)])
