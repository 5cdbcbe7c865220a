"""What programs have to stand: each trial is a story of a few lines, on a cluster of its own. A point for each."""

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
"""So long something stays wrong: most programs look for another leader by then."""

LATE_MS: Final = (0.0, 100.0)
LOSS: Final = 0.1


async def calm(stage: Stage) -> None:
    """No faults at all."""
    await stage.load(3)
    stage.check_kinds()


async def late(stage: Stage) -> None:
    """Messages between nodes take up to 100 ms, and overtake each other."""
    stage.network.delay_ms = LATE_MS
    await stage.load(HOLD_S)
    await stage.heal("When messages come in time again")


async def lossy(stage: Stage) -> None:
    """Every tenth message between nodes is lost."""
    stage.network.loss = LOSS
    await stage.load(HOLD_S)
    await stage.heal("When messages are no longer lost")


async def cut(stage: Stage) -> None:
    """A minority is cut off, twice."""
    await stage.load(1)
    for _ in range(2):
        stage.cut_off(max(minority(stage), 1))
        await stage.load(HOLD_S)
        await stage.heal("When the network is whole again")
        await stage.load(1)


async def crash(stage: Stage) -> None:
    """A minority is killed, one after the other."""
    for _ in range(minority(stage)):
        victim = stage.network.busiest()
        await stage.load(2, partial(stage.kill, victim))
        await stage.heal(f"When {victim} is dead")


async def restart(stage: Stage) -> None:
    """All nodes are killed and started again: first one by one, then all at once. Their files stay."""
    for nodes in [*((node,) for node in stage.nodes), stage.nodes]:
        await stage.load(2, partial(stage.kill, *nodes))
        await stage.start(*nodes)
        await stage.heal(f"When {' and '.join(nodes)} {'has' if len(nodes) == 1 else 'have'} been started again")


TRIALS: Final[dict[str, Callable[[Stage], Awaitable[None]]]] = {
    story.__name__: story for story in (calm, late, lossy, cut, crash, restart)
}


def minority(stage: Stage) -> int:
    """How many nodes may fail."""
    return (len(stage.nodes) - 1) // 2


def about(trial: str) -> str:
    """What happens in a trial, as a sentence."""
    return (TRIALS[trial].__doc__ or "").strip()


class Outcome(NamedTuple):
    """What a trial has shown."""

    trial: str
    verdict: Verdict
    text: str
    """A sentence: what is wrong; or how much was asked."""
    seconds: float = 0.0
    calls: Sequence[Call] = ()
    """All that was asked."""
    proof: Wrong | None = None
    story: Sequence[Line] = ()
    """The messages that led to it."""
    film: Path | None = None
    """The same as a page."""


class Task(NamedTuple):
    """What programs are asked to do."""

    workload: type[Workload]
    trials: Sequence[str]
    nodes: int
    seed: int


async def attempts(program: str, task: Task, folder: Path) -> AsyncIterator[Outcome]:
    """Let a program go through all trials, one after the other. If it does not even start, this is said of all.

    Args:
        program: a file, or a command with arguments.
        folder: for what the nodes write.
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
    """Play a trial."""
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
