"""Maelstrom test cases. Each runs one nemesis against a new cluster.

The docstring of a nemesis function is shown to users as its description.
"""

import contextlib
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted.common.lazy_module import LazyModule
from paxos_twisted_lab.maelstrom.diagram import TraceEntry, build_trace
from paxos_twisted_lab.maelstrom.harness import Harness
from paxos_twisted_lab.maelstrom.history import Call, InconclusiveError, InvalidHistoryError
from paxos_twisted_lab.maelstrom.network import NodeProtocolError
from paxos_twisted_lab.maelstrom.node_process import parse_command
from paxos_twisted_lab.maelstrom.plan import RunPlan
from paxos_twisted_lab.maelstrom.recording import build_recording
from paxos_twisted_lab.maelstrom.statistics import Statistics, collect_statistics

if TYPE_CHECKING:
    import asyncio
else:
    asyncio = LazyModule("asyncio")

JITTER_MS: Final = 100.0
LOSS_RATE: Final = 0.1


async def run_without_faults(harness: Harness, seconds: float) -> None:
    """Run without faults."""
    await harness.run_load(seconds)


async def delay_messages(harness: Harness, seconds: float) -> None:
    """Delay messages between nodes by up to 100 ms, which reorders them."""
    harness.network.jitter_ms = JITTER_MS
    await harness.run_load(seconds)
    await harness.heal("After the delays ended")


async def drop_messages(harness: Harness, seconds: float) -> None:
    """Drop 10% of the messages between nodes."""
    harness.network.loss = LOSS_RATE
    await harness.run_load(seconds)
    await harness.heal("After the message loss ended")


async def partition_minority(harness: Harness, seconds: float) -> None:
    """Partition a minority of the nodes for half of the time."""
    rounds = max(round(seconds / (2 * harness.plan.nemesis_interval_s)), 1)
    round_s = seconds / rounds

    async def partition() -> None:
        await asyncio.sleep(round_s / 4)
        harness.partition(max(max_failures(harness), 1))
        await asyncio.sleep(round_s / 2)
        harness.reconnect()

    for _ in range(rounds):
        await harness.run_load(round_s, partition)
        await harness.heal("After the partition healed")


async def crash_minority(harness: Harness, seconds: float) -> None:
    """Kill a minority of the nodes, one at a time."""
    round_s = seconds / (max_failures(harness) + 1)
    await harness.run_load(round_s)
    for _ in range(max_failures(harness)):
        target = harness.network.find_busiest_node()
        await _kill_under_load(harness, round_s, target)
        await harness.heal(f"After {target} was killed")


async def restart_nodes(harness: Harness, seconds: float) -> None:
    """Kill and restart each node, then all nodes at once, keeping their files."""
    for nodes in [*((node,) for node in harness.nodes), harness.nodes]:
        await _kill_under_load(harness, seconds / (len(harness.nodes) + 1), *nodes)
        await harness.start(*nodes)
        await harness.heal(f"After {' and '.join(nodes)} restarted")


async def _kill_under_load(harness: Harness, seconds: float, *nodes: str) -> None:
    async def kill() -> None:
        await asyncio.sleep(seconds / 2)
        await harness.kill(*nodes)

    await harness.run_load(seconds, kill)


async def _check_exercise(harness: Harness, nemesis: str) -> None:
    """Reject programs whose history is valid only because they refuse work or avoid the network."""
    harness.check_communication()
    await harness.wait_serving("On a healthy network")
    available = harness.workload.available_nodes
    if nemesis == "partition" and (available == "all" or (available == "leader" and max_failures(harness))):
        harness.partition(max(max_failures(harness), 1))
        await harness.wait_serving(f"With {' and '.join(sorted(harness.network.partitioned))} partitioned")


class Nemesis(NamedTuple):
    """A fault schedule, and its duration if the plan has no time limit."""

    run: Callable[[Harness, float], Awaitable[None]]
    default_s: float


NEMESES: Final = {
    "none": Nemesis(run_without_faults, 3),
    "delay": Nemesis(delay_messages, 5),
    "loss": Nemesis(drop_messages, 5),
    "partition": Nemesis(partition_minority, 20),
    "crash": Nemesis(crash_minority, 4),
    "restart": Nemesis(restart_nodes, 8),
}


def max_failures(harness: Harness) -> int:
    """Return the number of nodes that can fail without loss of quorum."""
    return (len(harness.nodes) - 1) // 2


def describe_nemesis(nemesis: str) -> str:
    """Return the user-facing description of a nemesis."""
    return (NEMESES[nemesis].run.__doc__ or "").strip()


class CaseResult(NamedTuple):
    """The result of a test case."""

    nemesis: str
    verdict: Verdict
    text: str
    """The failure message, or request counts if the test passed."""
    seconds: float = 0.0
    calls: Sequence[Call] = ()
    """All workload requests that the clients sent."""
    counterexample: InvalidHistoryError | None = None
    trace: Sequence[TraceEntry] = ()
    """The messages that led to the violation."""
    recording: Path | None = None
    """Path of the HTML recording, or None if no requests were sent."""
    statistics: Statistics | None = None


def run_program(nemesis: str, program: str, plan: RunPlan, directory: Path) -> CaseResult:
    """Run one test case in a new event loop, and save its history.

    Args:
        nemesis: The name of the test case.
        program: A file name, or a command line.
        plan: The workload and cluster parameters.
        directory: The directory for node files, the history and the recording.
    """
    try:
        command = parse_command(program)
    except (NodeProtocolError, OSError, ValueError) as error:
        return CaseResult(nemesis, Verdict.VIOLATION, str(error))
    outcome = asyncio.run(run_case(nemesis, command, plan, directory))
    (directory / "history.jsonl").write_bytes(plan.workload.encode_history(outcome.calls))
    return outcome


def compute_timeout_s(nemesis: str, plan: RunPlan) -> float:
    """Return a time after which a test case must be stuck. It leaves ample room for recovery, audits and checkers."""
    load_s = plan.time_limit_s or NEMESES[nemesis].default_s
    return 600 + 10 * (load_s + plan.nodes) + 1000 * (plan.latency_ms / 1000 + 1 / plan.rate)


async def run_case(nemesis: str, command: Sequence[str], plan: RunPlan, directory: Path) -> CaseResult:
    """Run one test case on a new cluster."""
    rng = Random(f"{plan.seed} {nemesis}")
    start_s = time.monotonic()
    harness = Harness(command, plan, rng, directory)

    async def run() -> None:
        await harness.start(*harness.nodes)
        await harness.heal("After startup")
        await NEMESES[nemesis].run(harness, plan.time_limit_s or NEMESES[nemesis].default_s)
        await harness.wait_converged()
        harness.check_availability()
        if plan.options.is_grading:
            await _check_exercise(harness, nemesis)

    def build_result(verdict: Verdict, text: str, counterexample: InvalidHistoryError | None = None) -> CaseResult:
        seconds = time.monotonic() - start_s
        if verdict is not Verdict.OK and not harness.failure.done():
            text += harness.describe_exception()
        trace = () if counterexample is None else build_trace(counterexample, harness.network.sent)
        statistics = None if harness.failure.done() else collect_statistics(harness)
        recording = None
        if harness.calls:
            recording = directory / "recording.html"
            name = " ".join(Path(arg).name for arg in command)
            title = f"{name} · {plan.workload.name} · {describe_nemesis(nemesis)}"
            recording.write_text(build_recording(harness, title, text, counterexample).render_html(), encoding="utf-8")
        return CaseResult(nemesis, verdict, text, seconds, harness.calls, counterexample, trace, recording, statistics)

    run_task: asyncio.Future[Any] = asyncio.ensure_future(run())
    try:
        await asyncio.wait([run_task, harness.failure], return_when=asyncio.FIRST_COMPLETED)
        if harness.failure.done():
            raise harness.failure.result()
        await run_task
        return build_result(Verdict.OK, harness.describe_requests())
    except NodeProtocolError as error:
        return build_result(Verdict.VIOLATION, str(error))
    except InvalidHistoryError as error:
        return build_result(Verdict.VIOLATION, str(error), error)
    except InconclusiveError as error:
        return build_result(Verdict.UNKNOWN, f"Inconclusive: {error}")
    finally:
        run_task.cancel()
        with contextlib.suppress(asyncio.CancelledError, Exception):
            await run_task
        await harness.close()
