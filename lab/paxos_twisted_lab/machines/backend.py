"""A world of machines: the nodes of an inventory, and an agent on each machine that breaks it."""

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
"""A machine has booted by then, and its node is ready."""

NODE_S: Final = 20.0
"""Those that cannot answer are not asked, and a busy machine takes its time."""

AGENT_S: Final = 60.0
"""An agent has done what it was told by then."""

POLL_S: Final = 0.05

STILL: Final = (KILL, STOP, FREEZE, POWER)
"""Who was hit by these does not answer."""


class Plan(msgspec.Struct, forbid_unknown_fields=True):
    """machines.json beside cluster.yml: what the role crash_test has prepared."""

    token: str
    agents: dict[NodeId, str]
    """Where they listen."""
    hosts: dict[NodeId, str]
    """Names in the inventory."""
    power_cut: list[str] = []
    """A command of this machine that cuts the power of `{}`; empty: nothing can."""
    power_on: list[str] = []
    relay: str = ""
    """The host:port of the metrics relay, or "" if there is none."""
    relay_token: str = ""


class Machines(Live):
    """See `paxos_twisted_lab.backend.World`. As a context manager it leaves nothing broken."""

    def __init__(self, work_dir: Path, folder: Path) -> None:
        """Connect to the agents.

        Args:
            work_dir: The private directory with `cluster.yml`, `machines.json` and the credentials.
            folder: The directory for results. Users share it, so it must not contain or link to credentials.

        Raises:
            ClusterError: one does not answer.
        """
        super().__init__(load(work_dir / "cluster.yml"), folder, NODE_S)
        self.plan = msgspec.json.decode((work_dir / "machines.json").read_bytes(), type=Plan)
        self._agents = {node: _Agent(place, self.plan) for node, place in self.plan.agents.items()}
        self._still: dict[NodeId, str] = {}
        """Nodes that cannot answer, and why."""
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
        """See `World`."""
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
        """See `World`."""
        silent = {node: NodeUnreachable(f"its fault: {why}") for node, why in self._still.items()}
        return {**await deferToThread(ask_all, self.running(), NodeApi.status), **silent}

    def running(self) -> Sequence[NodeApi]:
        """Those that no fault keeps from answering."""
        return [api for node, api in self.apis.items() if node not in self._still]

    def cannot(self, fault: Fault) -> str:
        """See `World`."""
        if fault.kind == POWER and not self.plan.power_cut:
            return "crash_test_power_cut is not set (in the virtual lab, it requires root or passwordless sudo)"
        if fault.kind == FULL and not all(agent.about["has_small_disk"] for agent in self._agents.values()):
            return "not every node has a small disk of its own for its data, and no other is filled"
        known = (*STILL, CUT, PACKETS, FULL, MESSAGES, HANDOVER)
        return "" if fault.kind in known else f"machines know no fault {fault.kind!r}"

    async def strike(self, fault: Fault) -> Blow:
        """See `World`."""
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
        """See `World`."""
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
        """Let a client on each machine make so many requests, all at once. Returns a file with what they saw, by our
        clock, and how many of the requests took no slot."""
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
        """See `World`."""
        shared = self.config.shared
        return {
            "paxos-twisted": paxos_twisted.__version__,
            "engine": shared.engine,
            "application": shared.application,
            **{self.plan.hosts[node]: agent.about["text"] for node, agent in self._agents.items()},
            "nodes": f"{len(self.config.members)}, each on a machine of its own",
        }

    async def _agents_do(self, orders: Mapping[NodeId, Mapping[str, Any]]) -> dict[NodeId, dict[str, Any]]:
        """Give an order to several agents at the same time."""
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
        ClusterError: it cannot. Ansible has said why.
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
    """One connection to the agent of a machine, see `paxos_twisted_lab.machines.agent`."""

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
        """Give an order, and wait until it is done.

        Raises:
            ClusterError: it cannot be done, or the agent is gone.
        """
        self._lines.write(json.dumps(order).encode() + b"\n")
        return self._answer()

    def close(self) -> None:
        """The agent mends its machine, and ends."""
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
