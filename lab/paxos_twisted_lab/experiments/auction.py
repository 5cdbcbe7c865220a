"""Auction experiments: the twelve steps of the leader queue assignment, and the standby assignment's crashes."""

import re
from typing import Any, Final

import msgspec
from twisted.internet.threads import deferToThread

from paxos_twisted.admin.admin_client import find_leader
from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.experiments.scripting import STATUS_POLL_INTERVAL_S, CheckFailedError, Experiment
from paxos_twisted_lab.local.client_runs import ClientProcess

CLIENT_TIMEOUT_S: Final = 60.0

LEADER: Final = NodeId(1)
"""The first primary of a new cluster, which is the member with the lowest ID."""

REPLICA: Final = NodeId(2)


class Walkthrough:
    """The script of the leader queue assignment, for a lab auction with two servers.

    One `auctionclient` process runs throughout. It is given only the client port, and reads its bids from standard
    input. What the servers do on their own is read from their metrics, because a client's request for the result would
    itself close an auction whose deadline has passed.
    """

    def __init__(self, experiment: Experiment) -> None:
        self._experiment = experiment
        self._step = 0

    async def run(self) -> None:
        """Run the twelve steps, and stop at the first one that fails."""
        experiment = self._experiment
        auction = experiment.backend.config.auction
        assert auction.duration is not None
        await experiment.start(clients=0)
        with _start_client(experiment, "--id", "ann", "--endpoints", str(auction.service_address)) as client:
            self._report("both servers and a client start", await self._describe_leader(), f"node {LEADER} leads")
            await self._expect_metric("the leader opens the auction", LEADER, "auction_open_auctions", 1)

            reply = await self._type("the client sends a bid", client, "100")
            replica_state = await self._wait_for_metric(REPLICA, "auction_highest_bid", 100)
            self._report(
                "the bid is replicated and acknowledged",
                f"{replica_state}; {reply}",
                "auction_highest_bid 100; success",
            )
            reply = await self._type("the client requests the result", client, "result")
            self._report("the leader returns it", reply, "highest bid 100 by ann - you lead")

            await experiment.inject("kill-leader")
            statuses = await experiment.backend.fetch_statuses()
            state = "running" if isinstance(statuses[LEADER], NodeStatus) else "down"
            self._report("the leader crashes", f"node {LEADER} is {state}", "down")
            self._report("the replica takes over", await self._describe_leader(), f"node {REPLICA} leads")

            reply = await self._type("the client sends a lower bid", client, "50")
            self._report("the bid fails", reply, "50 is not above the highest bid, 100")

            with experiment.reporter.track_step("Waiting for the deadline ..."):
                await self._expect_metric(
                    "the new leader closes the auction", REPLICA, "auction_open_auctions", 0, auction.duration / 1000
                )
            reply = await _ask(client, "result")
            self._report("the client requests the result, which names the winner", reply, "won by ann with 100")

    def _report(self, description: str, observed: str, expected: str) -> None:
        """Report the next step, which has passed if `observed` contains `expected`."""
        self._step += 1
        name = f"{self._step:>2} {description}"
        if expected not in observed:
            self._experiment.add_checks([CheckResult(name, Verdict.VIOLATION, f'expected "{expected}": {observed}')])
            raise CheckFailedError
        self._experiment.add_checks([CheckResult(name, Verdict.OK, observed)])
        self._experiment.reporter.on_step(name, observed)

    async def _type(self, description: str, client: ClientProcess, line: str) -> str:
        """Report the step of typing a line, and return the client's answer."""
        self._report(description, f"> {line}" if client.is_running else "the client has exited", line)
        return await _ask(client, line)

    async def _describe_leader(self) -> str:
        backend = self._experiment.backend
        leader = find_leader((await backend.fetch_statuses()).values())
        return f"node {leader} leads, and serves clients at {backend.config.auction.service_address}"

    async def _expect_metric(self, description: str, node: NodeId, name: str, value: int, delay_s: float = 0) -> None:
        self._report(description, await self._wait_for_metric(node, name, value, delay_s), f"{name} {value}")

    async def _wait_for_metric(self, node: NodeId, name: str, value: int, delay_s: float = 0) -> str:
        """Wait until a gauge has a value, which may take `delay_s`, and describe the last one that was seen."""
        experiment = self._experiment
        deadline_s = experiment.elapsed_s + delay_s + CLIENT_TIMEOUT_S
        while True:
            metrics = (await experiment.backend.fetch_metrics([node])).get(node, "")
            match = re.search(rf"^{name}(?:{{.*}})? (\d+)", metrics, re.MULTILINE)
            if (match and int(match[1]) == value) or experiment.elapsed_s > deadline_s:
                return f"node {node} has {name} {match[1]}" if match else f"node {node} does not report {name}"
            await experiment.sleep(10 * STATUS_POLL_INTERVAL_S)


async def _ask(client: ClientProcess, line: str) -> str:
    """Type a line, and return the next line that the client prints."""
    count = len(client.text_lines()) + 1
    client.send_line(line)
    if await deferToThread(client.wait_lines, count, CLIENT_TIMEOUT_S):
        return client.text_lines()[-1]
    return f"no answer: {client.errors.read_text()[-500:]}"


async def auction(
    experiment: Experiment, bidders: int = 50, seconds: float = 45.0, kills: int = 2, interval_ms: int = 500
) -> None:
    """Run an auction with many bidders while repeatedly killing the leader.

    The killed servers stay down, unless there are more kills than the cluster tolerates.
    """
    await experiment.start(clients=0)
    if experiment.backend.config.auction.duration is None:
        with _start_client(experiment, "start", "auction", f"{seconds:g}s") as auctioneer:
            await deferToThread(auctioneer.wait, CLIENT_TIMEOUT_S)
    args = f"bidders --output json --count {bidders} --interval {interval_ms}ms --id bidder --auction auction".split()
    with _start_client(experiment, *args) as client:
        for _ in range(kills):
            await experiment.sleep(seconds / (kills + 1))
            fault = await experiment.inject("kill-leader")
            if kills > experiment.tolerated_failures:
                await experiment.heal(fault)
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
