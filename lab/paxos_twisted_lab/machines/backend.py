"""The experiment backend for an Ansible inventory, with a fault injection agent on each host."""

import json
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import msgspec
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

import paxos_twisted
from paxos_twisted.admin.admin_client import NodeApi, NodeUnreachable, ask_all
from paxos_twisted.admin.cluster_events import Clock, compare_clocks
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.common.address import connect, parse_address
from paxos_twisted.common.clock import date_ns
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.faults import (
    CUT,
    FREEZE,
    FULL,
    HANDOVER,
    KILL,
    MESSAGES,
    PACKETS,
    POWER,
    STOP,
    Blow,
    Fault,
)
from paxos_twisted_lab.live_backend import Live

READY_S: Final = 90.0
"""Maximum time for a host to boot and for its node to become ready."""

NODE_S: Final = 20.0
"""Timeout for admin API requests. It can be generous, because nodes that are known to be down are skipped."""

AGENT_S: Final = 60.0
"""Timeout for requests to an agent."""

POLL_S: Final = 0.05

STILL: Final = (KILL, STOP, FREEZE, POWER)
"""Fault kinds that leave a node unable to respond."""


class Plan(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of `machines.json`, which the `run_crash_test` Ansible role writes."""

    token: str
    agents: dict[NodeId, str]
    """The address of each node's agent."""
    hosts: dict[NodeId, str]
    """The inventory hostname of each node."""
    power_cut: list[str] = []
    """A local command that powers off the host substituted for `{}`, or an empty list if there is none."""
    power_on: list[str] = []
    relay: str = ""
    """The host:port of the metrics relay, or "" if there is none."""
    relay_token: str = ""


class Machines(Live):
    """A `paxos_twisted_lab.backend.Backend` for remote hosts. As a context manager, it heals the hosts on exit."""

    def __init__(self, work_dir: Path, folder: Path) -> None:
        """Connect to the agents.

        Args:
            work_dir: The private directory with `cluster.yml`, `machines.json` and the credentials.
            directory: The directory for results. Users share it, so it must not contain or link to credentials.

        Raises:
            ClusterError: An agent is unreachable.
        """
        super().__init__(load(work_dir / "cluster.yml"), folder, NODE_S)
        self.plan = msgspec.json.decode((work_dir / "machines.json").read_bytes(), type=Plan)
        self._agents = {node: _Agent(place, self.plan) for node, place in self.plan.agents.items()}
        self._still: dict[NodeId, str] = {}
        """The active fault kind of each node that cannot respond."""
        ahead_ns = date_ns(0)
        clocks = ask_all(self.apis.values(), lambda api: compare_clocks(api, ahead_ns))
        known = {node: clock for node, clock in clocks.items() if isinstance(clock, Clock)}
        self.ahead_ns = {node: clock.offset_ns for node, clock in known.items()}
        self.uncertainty_ns = max((clock.uncertainty_ns for clock in known.values()), default=0)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for node, why in self._still.items():
            if why == POWER:
                self._power(self.plan.power_on, node)
        for agent in self._agents.values():
            agent.close()

    async def up(self, *nodes: NodeId) -> None:
        waiting = set(nodes or self.config.members)
        why: dict[NodeId, str] = {}
        deadline = time.monotonic() + READY_S * self.crowd()
        while waiting:
            asked = await deferToThread(ask_all, [self.apis[node] for node in waiting], lambda api: api.not_ready())
            why = {node: str(reason) for node, reason in asked.items() if reason is not None}
            waiting &= why.keys()
            if waiting and time.monotonic() > deadline:
                raise ClusterError("; ".join(f"node {node} is not ready: {reason}" for node, reason in why.items()))
            await deferLater(self.clock, POLL_S)

    async def status(self) -> Statuses:
        silent = {node: NodeUnreachable(f"its fault: {why}") for node, why in self._still.items()}
        return {**await deferToThread(ask_all, self.running(), NodeApi.status), **silent}

    def running(self) -> Sequence[NodeApi]:
        """Return the admin clients of the nodes that no fault has made unresponsive."""
        return [api for node, api in self.apis.items() if node not in self._still]

    def cannot(self, fault: Fault) -> str:
        if fault.kind == POWER and not self.plan.power_cut:
            return "crash_test_power_cut is not set (in the virtual lab, it requires root or passwordless sudo)"
        if fault.kind == FULL and not all(agent.about["has_small_disk"] for agent in self._agents.values()):
            return "not every node has a small disk of its own for its data, and no other is filled"
        known = (*STILL, CUT, PACKETS, FULL, MESSAGES, HANDOVER)
        return "" if fault.kind in known else f"machines know no fault {fault.kind!r}"

    async def strike(self, fault: Fault) -> Blow:
        await self.remember()
        begun_ns = self.now_ns()
        if fault.kind in (MESSAGES, HANDOVER):
            await deferToThread(self.order, fault)
        elif fault.kind == POWER:
            for node in fault.nodes:
                await deferToThread(self._power, self.plan.power_cut, node)
        else:
            ports = sorted({node.address.port for node in self.config.nodes})
            order = {"do": "strike", "kind": fault.kind, "options": {**fault.options, "ports": ports}}
            first = fault.nodes[: 1 if fault.options.get("apart_s") else None]
            await self._agents_do(dict.fromkeys(first, order))
            if rest := fault.nodes[len(first) :]:
                await deferLater(self.clock, fault.options["apart_s"])
                await self._agents_do(dict.fromkeys(rest, order))
        if fault.kind in STILL:
            self._still |= dict.fromkeys(fault.nodes, fault.kind)
        return Blow(fault, begun_ns, self.now_ns())

    async def mend(self, blow: Blow) -> None:
        blow.mended_ns = self.now_ns()
        nodes, kind = blow.fault.nodes, blow.fault.kind
        if kind == MESSAGES:
            await deferToThread(partial(self.order, blow.fault, is_over=True))
        elif kind == POWER:
            for node in nodes:
                await deferToThread(self._power, self.plan.power_on, node)
        elif kind != HANDOVER:
            await self._agents_do({node: {"do": "mend"} for node in nodes})
        for node in nodes:
            self._still.pop(node, None)
        await self.up(*nodes)

    async def guests(self, requests: int, seed: int) -> tuple[Path, int]:
        """Run one client on each host concurrently, with `requests` requests each.

        Returns:
            The path of their combined history, with times on the local clock, and the number of reads that bypassed the
            log.
        """
        path, reads = self.folder / "guests.jsonl", 0
        orders = {node: {"do": "guest", "requests": requests, "seed": seed + node} for node in self._agents}
        told = await self._agents_do(orders)
        with path.open("w", encoding="utf-8") as file:
            for process, (node, one) in enumerate(told.items(), 1):
                reads += one["reads"]
                shift_ns = one["ahead_ns"] - self.ahead_ns.get(node, 0) - date_ns(0)
                for line in map(json.loads, one["history"].splitlines()):
                    line |= {"process": process, "time": line["time"] + shift_ns}
                    file.write(json.dumps(line) + "\n")
        return path, reads

    def facts(self) -> Mapping[str, str]:
        shared = self.config.shared
        return {
            "paxos-twisted": paxos_twisted.__version__,
            "engine": shared.engine,
            "application": shared.application,
            **{self.plan.hosts[node]: agent.about["text"] for node, agent in self._agents.items()},
            "nodes": f"{len(self.config.members)}, each on a machine of its own",
        }

    async def _agents_do(self, orders: Mapping[NodeId, Mapping[str, Any]]) -> dict[NodeId, dict[str, Any]]:
        """Send requests to several agents concurrently, and return their replies."""
        answers = {node: deferToThread(self._agents[node].ask, order) for node, order in orders.items()}
        return {node: await answer for node, answer in answers.items()}

    def _power(self, command: Sequence[str], node: NodeId) -> None:
        words = [word.replace("{}", self.plan.hosts[node]) for word in command]
        done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterError(f"{' '.join(words)}: {done.stderr.strip()}")


def prepare_machines(inventory: Path, work_dir: Path) -> None:
    """Start the agents with Ansible, and write their addresses and the credentials to `work_dir`.

    Raises:
        ClusterError: The playbook could not be run or failed. Its output goes to stderr.
    """
    playbooks = Path(paxos_twisted.__file__).parents[1] / "ansible"
    words = ["ansible-playbook", "--inventory", str(inventory.absolute()), "failover_test.yml"]
    variables = {"crash_test_agents_dir": str(work_dir.absolute())}
    try:
        done = subprocess.run(
            [*words, "--extra-vars", json.dumps(variables)],
            cwd=playbooks,
            stdout=sys.stderr,
            check=False,
        )
    except OSError as error:
        raise ClusterError(f"ansible-playbook cannot be run in {playbooks}: {error.strerror}") from error
    if done.returncode:
        raise ClusterError("Ansible could not prepare the machines")


class _Agent:
    """A blocking connection to a host's `paxos_twisted_lab.machines.agent`."""

    def __init__(self, place: str, plan: Plan) -> None:
        self._place = place
        try:
            self._socket = connect(parse_address(place), AGENT_S)
        except OSError as error:
            raise ClusterError(f"the agent at {place} does not answer: {error}") from error
        self._lines = self._socket.makefile("rwb")
        self._lines.write(f"{plan.token}\n".encode())
        self.about = self._answer()

    def ask(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Send a request and return the reply.

        Raises:
            ClusterError: The request failed, or the connection was lost.
        """
        self._lines.write(json.dumps(order).encode() + b"\n")
        return self._answer()

    def close(self) -> None:
        """Close the connection, which causes the agent to exit and heal its host."""
        self._lines.close()
        self._socket.close()

    def _answer(self) -> dict[str, Any]:
        try:
            self._lines.flush()
            told: dict[str, Any] = json.loads(self._lines.readline())
        except (OSError, ValueError) as error:
            raise ClusterError(f"the agent at {self._place} is gone: {error}") from error
        if "error" in told:
            raise ClusterError(f"{self._place}: {told['error']}")
        return told
