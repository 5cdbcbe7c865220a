"""The chat's experiments: all is well, primaries die, slots are skipped, messages are lost.

Every node writes what it applies into a log of its own; in the end these logs are compared, slot by slot.
"""

from collections.abc import Sequence
from typing import Any, Final

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.admin.consistency_check import Check, Verdict
from paxos_twisted.common.types import Slot
from paxos_twisted.observability.applied_log import read_applied
from paxos_twisted_lab.experiment import ASK_S, Play
from paxos_twisted_lab.local.cluster import LocalCluster

VOTES_S: Final = 1.0
"""When nobody was answered for so long, all clients wait, and what they have asked for was voted on."""

EXPERIMENTS: Final[dict[str, dict[str, Any]]] = {
    **{f"1 normal operation, f = {f}": {"f": f} for f in (1, 2, 3)},
    "2 the primary dies": {"kills": 1},
    "3 the primary dies f times, f = 2": {"f": 2, "kills": 2},
    "4 skipped slots become no-ops": {"kills": 1, "skip_slots": (4, 7, 8)},
    **{f"5 {percent} % of all messages are lost": {"loss": percent / 100, "read_s": 0.4} for percent in (1, 5, 10, 20)},
}
"""Those of the text: what is other than usual."""


def prepare(cluster: LocalCluster, loss: float = 0.0, skip_slots: Sequence[int] = ()) -> None:
    """Let nodes write their logs, lose a share of all messages, and the first leader leave slots out."""
    for node in cluster.members:
        cluster.options[node] = ["--applied-log", str(cluster.directory / "logs" / f"applied-{node}.jsonl")]
        cluster.options[node] += ["--loss", f"{loss:g}"] if loss else []
    if skip_slots:
        cluster.options[max(cluster.members)] += ["--skip-slots", ",".join(map(str, skip_slots))]


async def chat(
    play: Play,
    clients: int = 3,
    messages: int = 20,
    kills: int = 0,
    skip_slots: Sequence[int] = (),
    loss: float = 0.0,
    read_s: float | None = None,
) -> None:
    """Clients talk, one message behind the other, while the primary dies `kills` times, spread over the run. `read_s`:
    their patience with one node."""
    first = max(play.world.config.members)  # the first server becomes master by itself
    load = await play.begin(clients, keys=1, first=first, requests=messages, loss=loss, read_s=read_s)
    for number in range(1, kills + 1):
        if skip_slots:
            await _until_stuck(play, min(skip_slots))
        else:  # by what was said, not by the clock: the run is not over before the last one dies
            await play.until(lambda share=number / (kills + 1): load.answered >= share * clients * messages)  # type: ignore[misc]
        await play.strike("kill leader")
    await play.until(lambda: load.is_done)
    await play.prove()
    found = await _same_logs(play, skip_slots)
    play.note(found)
    for check in found:
        play.show.done(check.name, check.text)


def clients_needed(skip_slots: Sequence[int]) -> int:
    """Clients that must wait for an answer at the same time so that something is voted for above all skipped slots:
    each has one message under way, and nothing behind the first hole is answered."""
    return max(skip_slots) - min(skip_slots) + 2 - len(set(skip_slots))


async def _until_stuck(play: Play, hole: int) -> None:
    """Until nothing behind the first hole is answered, and every client waits."""
    answered, applied = -1, -1
    while answered != play.load.answered or applied != hole - 1:
        answered = play.load.answered
        await play.pause(VOTES_S)
        statuses = (await play.world.status()).values()
        applied = max(status.applied for status in statuses if isinstance(status, NodeStatus))


async def _same_logs(play: Play, skip_slots: Sequence[int]) -> list[Check]:
    """Whether every log has no gaps and says the same, those of the dead as far as they go."""
    statuses = await play.world.status()
    alive = [node for node, status in statuses.items() if isinstance(status, NodeStatus)]
    folder = play.world.folder / "logs"
    while True:  # a log may lag a little behind its node
        logs = {node: read_applied(folder / f"applied-{node}.jsonl") for node in statuses}
        longest = max(logs.values(), key=len)
        if all(len(logs[node]) == len(longest) for node in alive) or play.seconds > 600:
            break
        await play.pause(ASK_S)
    wrong = [
        f"node {node} says something else about slot {slot}"
        for node, log in logs.items()
        for slot in range(len(log))
        if log.get(Slot(slot)) != longest.get(Slot(slot))
    ]
    lines = f"{len(longest)} lines on nodes {', '.join(map(str, alive))}; see {folder}"
    checks = [
        Check("the logs of all replicas agree", Verdict.VIOLATION if wrong else Verdict.OK, "; ".join(wrong) or lines)
    ]
    if skip_slots:
        full = [slot for slot in skip_slots if longest.get(Slot(slot), {}).get("op", "") is not None]
        text = ", ".join(map(str, full or skip_slots))
        checks.append(Check("skipped slots hold no-ops", Verdict.VIOLATION if full else Verdict.OK, f"slots {text}"))
    return checks
