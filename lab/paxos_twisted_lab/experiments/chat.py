"""Chat experiments: normal operation, leader crashes, skipped slots and message loss.

Each node writes the commands that it applies to a log file. At the end, the logs are compared slot by slot.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.apps.chat.generator import ChatOpGenerator
from paxos_twisted.apps.chat.operations import Post
from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.common.types import Slot
from paxos_twisted.observability.applied_log import read_applied
from paxos_twisted_lab.experiments.scripting import STATUS_POLL_INTERVAL_S, Experiment
from paxos_twisted_lab.harness.load import ClientLink
from paxos_twisted_lab.local.cluster import LocalCluster

STALL_TIME_S: Final = 1.0
"""Time without replies after which all clients are assumed to be blocked, with their commands accepted."""

EXPERIMENTS: Final[dict[str, dict[str, Any]]] = {
    **{f"1 normal operation, f = {f}": {"f": f} for f in (1, 2, 3)},
    "2 the primary crashes": {"kills": 1},
    "3 the primary crashes f times, f = 2": {"f": 2, "kills": 2},
    "4 skipped slots become no-ops": {"kills": 1, "skip_slots": (4, 7, 8)},
    **{
        f"5 {percent} % of all messages are lost": {"loss": percent / 100, "read_timeout_s": 0.4}
        for percent in (1, 5, 10, 20)
    },
}
"""The assignment's experiments, as a mapping from title to non-default options."""


class PostGenerator(ChatOpGenerator):
    """A generator of posts only, since the assignment's clients neither query nor remove rooms."""

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> Post:
        while True:
            if isinstance(op := super().generate(rand, profile, client), Post):
                return op


def prepare(cluster: LocalCluster, loss: float = 0.0, skip_slots: Sequence[int] = ()) -> None:
    """Configure the nodes to log applied commands and drop messages, and the first leader to skip slots."""
    for node in cluster.members:
        cluster.options[node] = ["--applied-log", str(cluster.directory / "logs" / f"applied-{node}.jsonl")]
        cluster.options[node] += ["--loss", f"{loss:g}"] if loss else []
    if skip_slots:
        cluster.options[max(cluster.members)] += ["--skip-slots", ",".join(map(str, skip_slots))]


async def chat(
    experiment: Experiment,
    clients: int = 3,
    messages: int = 20,
    kills: int = 0,
    skip_slots: Sequence[int] = (),
    loss: float = 0.0,
    read_timeout_s: float | None = None,
) -> None:
    """Run sequential chat clients, kill the leader `kills` times during the run, and compare the logs."""
    initial_leader = max(experiment.backend.config.members)  # `prepare` configures this node to skip slots.
    load = await experiment.start(
        clients,
        keys=1,
        initial_leader=initial_leader,
        requests=messages,
        link=ClientLink(loss, read_timeout_s),
        generator=PostGenerator(),
    )

    def pause_if_kill_is_due(*_: object) -> None:
        """Hold the clients, because a short load would finish while the kill is being prepared."""
        number = len(experiment.scenario.faults) + 1
        if number <= kills and load.completed >= number / (kills + 1) * clients * messages:
            load.pause()

    if not skip_slots:
        load.observers.append(pause_if_kill_is_due)
    for _ in range(kills):
        if skip_slots:
            await _wait_until_stalled(experiment, min(skip_slots))
        else:
            await experiment.wait_until(lambda: load.is_paused or load.is_done)
        await experiment.inject("kill-leader", resume=True)
    await experiment.wait_until(lambda: load.is_done)
    await experiment.verify()
    checks = await _compare_logs(experiment, skip_slots)
    experiment.add_checks(checks)
    for check in checks:
        experiment.reporter.on_step(check.name, check.text)


def count_required_clients(skip_slots: Sequence[int]) -> int:
    """Return the number of clients needed to get a command accepted after the last skipped slot.

    Each client has one request in flight, and no request after the first gap receives a reply.
    """
    return max(skip_slots) - min(skip_slots) + 2 - len(set(skip_slots))


async def _wait_until_stalled(experiment: Experiment, first_gap: int) -> None:
    """Wait until all slots before `first_gap` are applied and the clients have stalled."""
    completed = -1
    applied = -1
    while completed != experiment.load.completed or applied != first_gap - 1:
        completed = experiment.load.completed
        await experiment.sleep(STALL_TIME_S)
        statuses = (await experiment.backend.fetch_statuses()).values()
        applied = max(status.applied for status in statuses if isinstance(status, NodeStatus))


async def _compare_logs(experiment: Experiment, skip_slots: Sequence[int]) -> list[CheckResult]:
    """Check that the logs are identical and have no gaps. A crashed node's log must be a prefix of the others."""
    statuses = await experiment.backend.fetch_statuses()
    alive = [node for node, status in statuses.items() if isinstance(status, NodeStatus)]
    log_dir = experiment.backend.directory / "logs"
    while True:  # A log file can lag slightly behind its node.
        logs = {node: read_applied(log_dir / f"applied-{node}.jsonl") for node in statuses}
        longest = max(logs.values(), key=len)
        if all(len(logs[node]) == len(longest) for node in alive) or experiment.elapsed_s > 600:
            break
        await experiment.sleep(STATUS_POLL_INTERVAL_S)
    mismatches = [
        f"node {node} differs at slot {slot}"
        for node, log in logs.items()
        for slot in range(len(log))
        if log.get(Slot(slot)) != longest.get(Slot(slot))
    ]
    mismatches += [f"node {node} has only {len(logs[node])} lines" for node in alive if len(logs[node]) < len(longest)]
    mismatches += [f"slot {slot} is missing" for slot in range(max(len(longest), 1)) if slot not in longest]
    summary = f"{len(longest)} lines on nodes {', '.join(map(str, alive))}"
    checks = [
        CheckResult(
            "the logs of all replicas agree",
            Verdict.VIOLATION if mismatches else Verdict.OK,
            "; ".join(mismatches) or summary,
        )
    ]
    if skip_slots:
        occupied = [slot for slot in skip_slots if longest.get(Slot(slot), {}).get("op", "") is not None]
        text = ", ".join(map(str, occupied or skip_slots))
        checks.append(
            CheckResult("skipped slots contain no-ops", Verdict.VIOLATION if occupied else Verdict.OK, f"slots {text}")
        )
    return checks
