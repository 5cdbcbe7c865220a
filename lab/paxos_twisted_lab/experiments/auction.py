"""Auction experiments: the assignment's twelve-step walkthrough, and an auction with leader crashes."""

from typing import Any, Final

import msgspec
from twisted.internet.threads import deferToThread

from paxos_twisted.admin.consistency_check import CheckResult, Verdict, is_available
from paxos_twisted_lab.experiment import Experiment
from paxos_twisted_lab.local.client_runs import ClientProcess

CLIENT_TIMEOUT_S: Final = 60.0

STEPS: Final = (
    ("the replicas start and elect a leader", "", "is available"),
    ("the operator opens an auction", "start auction open", "live"),
    ("ann bids 100", "--id ann bid 100", "success"),
    ("bob bids 150", "--id bob bid 150", "success"),
    ("ann queries the result", "--id ann status", "highest bid 150 by bob"),
    ("the leader crashes, and another node takes over", "kill-leader", "is available"),
    ("ann bids 120, which is less than the old leader acknowledged", "--id ann bid 120", "fail:"),
    ("ann bids 200", "--id ann bid 200", "success"),
    ("bob queries the result", "--id bob status", "highest bid 200 by ann"),
    ("the operator closes the auction", "close", "finished"),
    ("bob bids 300, too late", "--id bob bid 300", "is closed"),
    ("ann queries the result", "--id ann status", "won by ann with 200 - you have won"),
)
"""`(description, auctionclient arguments or fault name, expected output substring)` for each step."""


async def run_walkthrough(experiment: Experiment) -> None:
    """Run `STEPS` with the real `auctionclient` program, crashing the leader midway."""
    await experiment.start(clients=0)
    for number, (description, command, expected) in enumerate(STEPS, 1):
        if command == "kill-leader":
            await experiment.inject(command)
        if command in ("", "kill-leader"):
            statuses = await experiment.backend.fetch_statuses()
            output = "the cluster is available" if is_available(statuses.values()) else "the cluster has no leader"
        else:
            output = (await _run_client(experiment, *command.split())).strip()
        experiment.add_checks(
            [CheckResult(f"{number:>2} {description}", Verdict.OK if expected in output else Verdict.VIOLATION, output)]
        )
        experiment.reporter.on_step(f"{number} {description}", output)


async def auction(
    experiment: Experiment, bidders: int = 50, seconds: float = 45.0, kills: int = 2, interval_ms: int = 500
) -> None:
    """Run an auction with many bidders while repeatedly killing and restarting the leader."""
    await experiment.start(clients=0)
    await _run_client(experiment, "start", "auction", f"{seconds:g}s")
    args = f"bidders --output json --count {bidders} --interval {interval_ms}ms --id bidder".split()
    with _start_client(experiment, *args) as client:
        for _ in range(kills):
            await experiment.sleep(seconds / (kills + 1))
            await experiment.heal(await experiment.inject("kill-leader"))
        code = await deferToThread(client.wait, seconds + CLIENT_TIMEOUT_S)
        summary: dict[str, Any] = msgspec.json.decode(client.output.read_bytes()) if code == 0 else {}
        findings = summary.get(
            "findings", [f"auctionclient exited with code {code}: {client.errors.read_text()[-500:]}"]
        )
    if summary and summary["ended"] - summary["started"] != round(seconds * 1000):
        findings.append(f"the auction was open for {summary['ended'] - summary['started']} ms")
    text = (
        "; ".join(findings)
        or f"won by {summary['winner']} with {summary['highest']}; {summary['success']} of {summary['bids']} succeeded"
    )
    name = "no acknowledged bid is lost, and there is one winner"
    experiment.add_checks([CheckResult(name, Verdict.VIOLATION if findings else Verdict.OK, text)])
    experiment.reporter.on_step("Auction", text)
    await experiment.verify("Replica consistency")


def _start_client(experiment: Experiment, *args: str) -> ClientProcess:
    return ClientProcess(
        "auctionclient", args, experiment.backend.config.path, experiment.backend.directory / "auctionclient.txt"
    )


async def _run_client(experiment: Experiment, *args: str) -> str:
    """Run `auctionclient` and return its stdout and stderr on one line, without parenthesized notices."""
    with _start_client(experiment, *args) as client:
        await deferToThread(client.wait, CLIENT_TIMEOUT_S)
        text = client.output.read_text() + client.errors.read_text()
    return " ".join(line for line in text.splitlines() if not line.startswith("("))
