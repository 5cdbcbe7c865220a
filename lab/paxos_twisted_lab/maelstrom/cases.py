"""Maelstrom test cases. Each runs one nemesis against a new cluster.

The docstring of a nemesis function is shown to users as its description.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted_lab.maelstrom.diagram import Line, story
from paxos_twisted_lab.maelstrom.harness import Stage
from paxos_twisted_lab.maelstrom.history import Call, Undecided, Wrong
from paxos_twisted_lab.maelstrom.network import Misbehaved
from paxos_twisted_lab.maelstrom.node_process import command_of
from paxos_twisted_lab.maelstrom.recording import film_of
from paxos_twisted_lab.maelstrom.workloads import Workload

HOLD_S: Final = 5.0
"""Duration of a network fault. It is long enough for most implementations to start an election."""

LATE_MS: Final = (0.0, 100.0)
LOSS: Final = 0.1


async def calm(stage: Stage) -> None:
    """Run without faults."""
    await stage.load(3)
    stage.check_kinds()


async def late(stage: Stage) -> None:
    """Delay messages between nodes by up to 100 ms, which reorders them."""
    stage.network.delay_ms = LATE_MS
    await stage.load(HOLD_S)
    await stage.heal("When messages come in time again")


async def lossy(stage: Stage) -> None:
    """Drop 10% of the messages between nodes."""
    stage.network.loss = LOSS
    await stage.load(HOLD_S)
    await stage.heal("When messages are no longer lost")


async def cut(stage: Stage) -> None:
    """Partition a minority of the nodes twice."""
    await stage.load(1)
    for _ in range(2):
        stage.cut_off(max(minority(stage), 1))
        await stage.load(HOLD_S)
        await stage.heal("When the network is whole again")
        await stage.load(1)


async def crash(stage: Stage) -> None:
    """Kill a minority of the nodes, one at a time."""
    for _ in range(minority(stage)):
        victim = stage.network.busiest()
        await stage.load(2, partial(stage.kill, victim))
        await stage.heal(f"When {victim} is dead")


async def restart(stage: Stage) -> None:
    """Kill and restart each node, then all nodes at once, keeping their files."""
    for nodes in [*((node,) for node in stage.nodes), stage.nodes]:
        await stage.load(2, partial(stage.kill, *nodes))
        await stage.start(*nodes)
        await stage.heal(f"When {' and '.join(nodes)} {'has' if len(nodes) == 1 else 'have'} been started again")


TRIALS: Final[dict[str, Callable[[Stage], Awaitable[None]]]] = {
    story.__name__: story for story in (calm, late, lossy, cut, crash, restart)
}


def minority(stage: Stage) -> int:
    """Return the number of nodes that can fail without loss of quorum."""
    return (len(stage.nodes) - 1) // 2


def about(trial: str) -> str:
    """Return the user-facing description of a nemesis."""
    return (TRIALS[trial].__doc__ or "").strip()


class Outcome(NamedTuple):
    """The result of a test case."""

    trial: str
    verdict: Verdict
    text: str
    """The failure message, or request counts if the test passed."""
    seconds: float = 0.0
    calls: Sequence[Call] = ()
    """All workload requests that the clients sent."""
    proof: Wrong | None = None
    story: Sequence[Line] = ()
    """The messages that led to the violation."""
    film: Path | None = None
    """Path of the HTML recording, or None if no requests were sent."""


class Task(NamedTuple):
    """The workload, nemeses and cluster parameters with which to test programs."""

    workload: type[Workload]
    trials: Sequence[str]
    nodes: int
    seed: int


async def attempts(program: str, task: Task, folder: Path) -> AsyncIterator[Outcome]:
    """Run the test cases in order. If the program fails to start, report that failure for all remaining cases.

    Args:
        program: A file name, or a command line.
        plan: The test cases to run.
        directory: The directory for node files, histories and recordings.
    """
    broken: Outcome | None = None
    try:
        command = command_of(program)
    except (Misbehaved, ValueError) as error:
        broken = Outcome("", Verdict.VIOLATION, str(error))
    for trial in task.trials:
        if broken is not None:
            yield broken._replace(trial=trial)
            continue
        outcome = await attempt(trial, command, task, folder / trial)
        (folder / trial / "history.jsonl").write_bytes(task.workload.as_history(outcome.calls))
        if outcome.verdict is Verdict.VIOLATION and not outcome.calls:
            broken = outcome
        yield outcome


async def attempt(trial: str, command: Sequence[str], task: Task, folder: Path) -> Outcome:
    """Run one test case on a new cluster."""
    rng = Random(f"{task.seed} {trial}")
    begun_s = time.monotonic()
    stage = Stage(command, task.workload(rng), task.nodes, rng, folder)

    async def play() -> None:
        await stage.start(*stage.nodes)
        await stage.heal("After the start")
        await TRIALS[trial](stage)
        await stage.settle()

    def outcome(verdict: Verdict, text: str, proof: Wrong | None = None) -> Outcome:
        seconds = time.monotonic() - begun_s
        told = () if proof is None else story(proof, stage.network.sent)
        film = None
        if stage.calls:
            film = folder / "film.html"
            name = " ".join(Path(word).name for word in command)
            title = f"{name} · {task.workload.name} · {about(trial)}"
            film.write_text(film_of(stage, title, text, proof).page(), encoding="utf-8")
        return Outcome(trial, verdict, text, seconds, stage.calls, proof, told, film)

    playing: asyncio.Future[Any] = asyncio.ensure_future(play())
    try:
        await asyncio.wait([playing, stage.trouble], return_when=asyncio.FIRST_COMPLETED)
        if stage.trouble.done():
            return outcome(Verdict.VIOLATION, stage.trouble.result())
        await playing
        answered = sum(call.reply is not None for call in stage.calls)
        return outcome(Verdict.OK, f"{answered:,} of {len(stage.calls):,} requests answered")
    except Misbehaved as error:
        return outcome(Verdict.VIOLATION, str(error))
    except Wrong as error:
        return outcome(Verdict.VIOLATION, str(error), error)
    except Undecided as error:
        return outcome(Verdict.UNKNOWN, str(error))
    finally:
        playing.cancel()
        with contextlib.suppress(asyncio.CancelledError, Exception):
            await playing
        await stage.close()
