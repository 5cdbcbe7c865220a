"""The failover scenarios that `ansible/failover_test.yml` runs against deployed hosts."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from paxos_twisted_lab.backend import RemoteClientRunner, UnsupportedFaultError
from paxos_twisted_lab.checkers import check_all_completed, check_breakdowns, check_leader_changes, check_one_slot_each
from paxos_twisted_lab.experiment import Experiment
from paxos_twisted_lab.load import RELIABLE_LINK, ClientLink

FAULT_AFTER_REPLIES: Final = 400
"""Number of replies after which a fault is injected. Using a count makes this independent of host speed."""

REQUESTS_PER_CLIENT: Final = 500
"""Number of requests per client in the bank assignment's benchmarks."""

DETECTOR_BOUND: Final = -1
"""Sentinel outage limit that stands for the failure detector timeout plus `FAILOVER_MARGIN_MS`."""

FAILOVER_MARGIN_MS: Final = 300
"""Time allowed for the election and client reconnection after a failure is detected."""

UNLIMITED_CHANGES: Final = 99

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
    leader_changes: tuple[int, int] = (0, 0)
    """Minimum and maximum number of leader changes."""
    outage_limit_ms: int | None = None
    """Maximum client outage, `DETECTOR_BOUND`, or None for no limit.

    An inbound partition has no limit: the leader keeps sending heartbeats, so clients depend on their own timeouts.
    """
    hold_s: float = 3.0
    """Time for which the fault stays active after the clients have recovered."""
    fault_count: int = 1
    after_replies: int = FAULT_AFTER_REPLIES
    load: Mapping[str, Any] = {"clients": 4, "think_s": 0.013}


SINGLE_CLIENT_LOAD: Final = {"clients": 1, "requests": REQUESTS_PER_CLIENT}

SCENARIOS: Final[Mapping[str, ScenarioSpec]] = {
    "one-client": ScenarioSpec("One client, 500 commands, no faults", load=SINGLE_CLIENT_LOAD),
    "three-clients": ScenarioSpec("Clients on three hosts, 500 commands each", load={"clients": 1, "requests": 0}),
    "lossy-clients": ScenarioSpec(
        "Clients lose 2% of messages and retry",
        load={"clients": 16, "requests": 60, "link": ClientLink(loss=0.02)},
    ),
    "leader-killed": ScenarioSpec("The leader's process is killed", "kill-leader", (1, 1), 150),
    "leader-killed-lab": ScenarioSpec(
        "One client, 500 sequential commands; the leader's process is killed after 250",
        *("kill-leader", (1, 1), 150),
        after_replies=250,
        load=SINGLE_CLIENT_LOAD,
    ),
    "follower-killed": ScenarioSpec("A follower's process is killed", "kill-follower"),
    "leader-paused": ScenarioSpec(
        "The leader's process is paused, then resumed", "pause-leader", (1, 1), DETECTOR_BOUND
    ),
    "leader-partitioned": ScenarioSpec(
        "The leader is partitioned in both directions", "partition-leader", (1, 1), DETECTOR_BOUND
    ),
    "leader-partitioned-inbound": ScenarioSpec(
        "The leader's inbound traffic is dropped", "partition-leader-inbound", (1, 1)
    ),
    "leader-partitioned-outbound": ScenarioSpec(
        "The leader's outbound traffic is dropped", "partition-leader-outbound", (1, 1), DETECTOR_BOUND
    ),
    "follower-partitioned": ScenarioSpec("A follower is partitioned in both directions", "partition-follower"),
    "packet-loss": ScenarioSpec("All nodes lose 5% of packets", "packet-loss", (0, 1)),
    "slow-links": ScenarioSpec("Every message between nodes takes 20 to 30 ms", "slow-links"),
    "disk-full": ScenarioSpec("The leader's disk is full", "disk-full-leader", (1, 1)),
    "all-killed": ScenarioSpec("All processes are killed at the same time", "kill-all", (0, UNLIMITED_CHANGES)),
    "leaders-killed-in-a-row": ScenarioSpec(
        "The leader is killed, and then its successor", "kill-leader", (2, 2), fault_count=2
    ),
    "power-loss": ScenarioSpec("The leader's host loses power", "power-loss", (1, 1), DETECTOR_BOUND),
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
    impacts = []
    for index in range(spec.fault_count if spec.fault else 0):
        threshold = spec.after_replies * (index + 1)
        await experiment.wait_until(lambda threshold=threshold: load.completed >= threshold)  # type: ignore[misc]
        impacts.append(await experiment.inject(spec.fault, until_served=True))
    if impacts:
        await experiment.sleep(spec.hold_s)
    for impact in impacts:
        await experiment.heal(impact)
    if load.requests == 0:
        await _run_remote_load(experiment)
    if load.requests is not None:
        await experiment.wait_until(lambda: load.is_done)
    if not spec.fault and not spec.load.get("link", RELIABLE_LINK).loss:
        experiment.add_checks(
            [
                check_one_slot_each(
                    experiment.initial_statuses, await experiment.wait_quiescent(), load.completed - load.reads
                )
            ]
        )
    await experiment.verify()
    await load.pause()
    if not experiment.is_leaderless:
        min_changes, max_changes = spec.leader_changes
        faulted = {node for impact in impacts for node in impact.injected.fault.nodes}
        # With monarchical election, the node with the highest ID reclaims leadership when it returns.
        max_changes += config.profile == "lab"
        experiment.add_checks(
            [
                check_leader_changes(
                    experiment.initial_statuses, await experiment.wait_quiescent(), faulted, min_changes, max_changes
                )
            ]
        )
    if spec.outage_limit_ms is not None:
        detector_bound_ms = config.settings.delay_ms + FAILOVER_MARGIN_MS
        experiment.expect(
            worst_ms=detector_bound_ms if spec.outage_limit_ms == DETECTOR_BOUND else spec.outage_limit_ms
        )
    experiment.add_checks(check_breakdowns(experiment.finish().scenarios[0]))


async def _run_remote_load(experiment: Experiment) -> None:
    """Run a client on each host and merge the histories. The local client performs only the final reads."""
    if not isinstance(experiment.backend, RemoteClientRunner):
        raise UnsupportedFaultError("this backend cannot run clients on separate hosts")
    load = experiment.load
    load.merge_remote_history(
        *await experiment.backend.run_remote_clients(REQUESTS_PER_CLIENT, experiment.rng.getrandbits(16))
    )
    experiment.add_checks(
        [
            check_all_completed(
                load.completed, len(load.remote_timelines) * REQUESTS_PER_CLIENT, load.rejected, load.unknown
            )
        ]
    )
