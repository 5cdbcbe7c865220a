"""Auctions: the twelve steps of the text, and one whose primary is killed."""

from typing import Any, Final

import msgspec
from twisted.internet.threads import deferToThread

from paxos_twisted.admin.consistency_check import Check, Verdict
from paxos_twisted_lab.experiment import Play
from paxos_twisted_lab.local.client_runs import ClientRun

ANSWER_S: Final = 60.0

STEPS: Final = (
    ("the replicas start, and one leads", "", ""),
    ("the operator opens an auction", "start auction open", "live"),
    ("ann bids 100", "--id ann bid 100", "success"),
    ("bob bids 150", "--id bob bid 150", "success"),
    ("ann asks for the result", "--id ann status", "highest bid 150 by bob"),
    ("the leader crashes, and another one takes over", "kill leader", ""),
    ("ann bids 120, which is less than the old leader acknowledged", "--id ann bid 120", "fail"),
    ("ann bids 200", "--id ann bid 200", "success"),
    ("bob asks for the result", "--id bob status", "highest bid 200 by ann"),
    ("the operator closes the auction", "close", "finished"),
    ("bob bids 300, too late", "--id bob bid 300", "over"),
    ("ann asks for the result", "--id ann status", "won by ann with 200 - you have won"),
)
"""What happens, what is typed, and part of what auctionclient must say."""


async def steps(play: Play) -> None:
    """A crash of the leader in the middle of an auction, with the program that people type."""
    await play.begin(clients=0)
    for number, (what, typed, expected) in enumerate(STEPS, 1):
        said = ""
        if typed == "kill leader":
            await play.strike(typed)
        elif typed:
            said = (await _told(play, *typed.split())).strip()
        play.note([Check(f"{number:>2} {what}", Verdict.OK if expected in said else Verdict.VIOLATION, said)])
        play.show.done(f"{number} {what}", said)


async def auction(play: Play, bidders: int = 50, seconds: float = 45.0, kills: int = 2, every_ms: int = 500) -> None:
    """An auction with many bidders, during which the primary is killed several times, and comes back each time."""
    await play.begin(clients=0)
    await _told(play, "start", "auction", f"{seconds:g}s")
    words = f"bidders --output json --count {bidders} --every {every_ms}ms --id bidder".split()
    with _client(play, *words) as run:
        for _ in range(kills):
            await play.pause(seconds / (kills + 1))
            await play.mend(await play.strike("kill leader"))
        code = await deferToThread(run.wait, seconds + ANSWER_S)
        told: dict[str, Any] = msgspec.json.decode(run.output.read_bytes()) if code == 0 else {}
        findings = told.get("findings", [f"the bidders ended with {code}: {run.errors.read_text()[-500:]}"])
    if told and told["ended"] - told["started"] != round(seconds * 1000):
        findings.append(f"the auction was open for {told['ended'] - told['started']} ms")
    text = (
        "; ".join(findings)
        or f"won by {told['winner']} with {told['highest']}; {told['success']} of {told['bids']} succeeded"
    )
    name = "no acknowledged bid is lost, and there is one winner"
    play.note([Check(name, Verdict.VIOLATION if findings else Verdict.OK, text)])
    await play.prove("Every replica knows the same winner")


def _client(play: Play, *words: str) -> ClientRun:
    return ClientRun("auctionclient", words, play.world.config.path, play.world.folder / "auctionclient.txt")


async def _told(play: Play, *words: str) -> str:
    """What auctionclient prints, on stdout or stderr."""
    with _client(play, *words) as run:
        await deferToThread(run.wait, ANSWER_S)
        text = run.output.read_text() + run.errors.read_text()
    return " ".join(line for line in text.splitlines() if not line.startswith("("))
