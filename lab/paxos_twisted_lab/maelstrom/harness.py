"""A cluster of programs for one trial: processes, their network, the services, and clients that keep asking."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from paxos_twisted.common.sanitize import shown
from paxos_twisted_lab.maelstrom.history import Call, Json, Wrong
from paxos_twisted_lab.maelstrom.network import Message, Misbehaved, Network, quoted
from paxos_twisted_lab.maelstrom.node_process import Program
from paxos_twisted_lab.maelstrom.services import DIFFERENT, MISSING, services
from paxos_twisted_lab.maelstrom.workloads import Workload

CLIENTS_PER_NODE: Final = 2

NEAR_MS: Final = (0.0, 5.0)
"""How long messages between nodes take when nothing is wrong."""

START_S: Final = 10.0
"""A program has so long to answer `init`: some languages start slowly."""

ANSWER_S: Final = 1.0
"""Then a client gives up, and nobody knows what came of its request."""

SERVED_S: Final = 10.0
"""A cluster that is whole again answers somebody by then."""

THINK_S: Final = (0.0, 0.04)
"""Between an answer and the next request of the client."""

AFTER_ERROR_S: Final = 0.1

SETTLE_S: Final = 10.0
"""By then all nodes know everything, when the network is whole."""

ANSWERS_BYTES_MAX: Final = 32 * 1024 * 1024
"""Between two looks at all answers. Then they need several times as much memory."""

LOOK_S: Final = 0.3

ASKED_ENOUGH: Final = 10
"""Requests of a kind, of which one at least must be carried out."""

ANSWERED_WELL: Final = frozenset({MISSING, DIFFERENT})
"""Errors that say what a key holds."""


class Client:
    """Asks one node, one thing at a time.

    Args:
        fields: each kind of request, and the field that its answer must have.
    """

    def __init__(self, number: int, node: str, network: Network, fields: Mapping[str, str]) -> None:
        self.number = number
        self.name = f"c{number}"
        self.node = node
        self._fields = fields
        self._network = network
        self.heard_bytes = 0
        """Of answers since somebody has set this to 0."""
        self._asked = 0
        self._waiting: tuple[Call, asyncio.Future[Json]] | None = None
        network.receivers[self.name] = self._hear

    async def ask(self, body: Json, timeout_s: float = ANSWER_S) -> Call:
        """Ask, and wait for the answer; but not for ever."""
        self._asked += 1
        call = Call(self.number, self._asked, self.node, body, time.monotonic_ns())
        answer: asyncio.Future[Json] = asyncio.get_running_loop().create_future()
        self._waiting = call, answer
        self._network.send(self.name, self.node, {**body, "msg_id": call.number})
        try:
            call.reply = await asyncio.wait_for(answer, timeout_s)
            call.ended_ns = time.monotonic_ns()
        except TimeoutError:
            pass
        finally:
            self._waiting = None
        return call

    def _hear(self, message: Message, line: bytes) -> None:
        if wrong := self._wrong(message.body, len(line)):
            raise Misbehaved(f"{message.src} answers {self.name} with {quoted(line)}{wrong}")
        if self._waiting is not None and self._waiting[0].number == message.body["in_reply_to"]:
            call, answer = self._waiting
            if not answer.done():
                call.answered_by = message.src
                answer.set_result(message.body)

    def _wrong(self, body: Json, size: int) -> str:
        """What is wrong with an answer, as the end of a sentence. Nothing if it comes too late, or once more."""
        number, kind = body.get("in_reply_to"), body.get("type")
        if number is None:
            return ", without in_reply_to: the msg_id of the request"
        if not 0 < number <= self._asked:
            return f", but {self.name} has made no request {number}"
        if self._waiting is None or self._waiting[0].number != number:
            return ""
        self.heard_bytes += size
        if self.heard_bytes > ANSWERS_BYTES_MAX // CLIENTS_PER_NODE:
            return f", and with more than {self.heard_bytes >> 20} MB in a few seconds"
        asked = self._waiting[0].kind
        if kind == "error":
            return "" if type(body.get("code")) is int else ", an error without a code"
        if kind != f"{asked}_ok":
            return f"; {asked}_ok was expected"
        field = self._fields.get(asked, "")
        return f", without the field {field}" if field and field not in body else ""


class Strike(NamedTuple):
    """What was done to a node."""

    time_ns: int
    node: str
    what: str
    """As the end of a sentence."""

    @property
    def is_return(self) -> bool:
        """It is well again."""
        return self.what.endswith("again")


class Stage:
    """What a trial is played on.

    Args:
        command: starts a node.
        count: number of nodes.
        folder: for what they write.
    """

    def __init__(self, command: Sequence[str], workload: Workload, count: int, rng: Random, folder: Path) -> None:
        self.workload = workload
        self.rng = rng
        self.calls: list[Call] = []
        self.nodes = tuple(f"n{number}" for number in range(1, count + 1))
        self.trouble: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        """What is wrong with a program, as soon as it is known."""
        self.strikes: list[Strike] = []
        self.network = Network(rng, time.monotonic_ns, self._on_trouble)
        self.network.nodes = frozenset(self.nodes)
        self.network.delay_ms = NEAR_MS
        self._command = command
        self._folder = folder
        self._programs: dict[str, Program] = {}
        for name, answer in services(rng).items():
            self.network.receivers[name] = partial(self._serve, name, answer)
        self._clients = [
            Client(number, self.nodes[number % count], self.network, workload.answers)
            for number in range(CLIENTS_PER_NODE * count)
        ]

    # What trials do

    async def start(self, *nodes: str) -> None:
        """Start programs, and tell them who they are.

        Raises:
            Misbehaved: one does not answer.
        """
        for node in nodes:
            program = self._programs[node] = Program(node, self.network.take, self._on_trouble)
            self.network.receivers[node] = partial(_say, program)
            await program.start(self._command, self._folder / node, self._folder / f"{node}.log")
        greeting = {"type": "init", "node_ids": list(self.nodes)}
        await self._tell({node: {**greeting, "node_id": node} for node in nodes})
        self._note("is started again", *self.network.dead.intersection(nodes))
        self.network.dead.difference_update(nodes)
        if self.workload.has_topology:
            neighbours = {node: [other for other in self.nodes if other != node] for node in self.nodes}
            await self._tell({node: {"type": "topology", "topology": neighbours} for node in nodes})

    async def load(self, seconds: float, strike: Callable[[], Awaitable[None]] | None = None) -> None:
        """Let the clients of all nodes that live ask for a while, and judge what they were told.

        Args:
            strike: is called in the middle.

        Raises:
            Wrong: that cannot be right.
            Undecided: it may be or not.
        """
        until = time.monotonic() + seconds
        alive = [client for client in self._clients if client.node not in self.network.dead]
        async with asyncio.TaskGroup() as group:
            for client in alive:
                group.create_task(self._keep_asking(client, until))
            if strike is not None:
                await asyncio.sleep(seconds / 2)
                await strike()
        self.workload.judge(self.calls)
        for client in alive:
            client.heard_bytes = 0

    def cut_off(self, count: int) -> None:
        """Cut the connections between some nodes and the others. One of them is the leader, if there is one."""
        first = self.network.busiest()
        others = self.rng.sample([node for node in self.nodes if node != first], count - 1)
        self.network.cut_off = frozenset([first, *others])
        self._note("is cut off", first, *others)

    async def kill(self, *nodes: str) -> None:
        """Kill programs, like a crash."""
        self.network.dead.update(nodes)
        self._note("is killed", *nodes)
        for node in nodes:
            await self._programs[node].kill()

    async def heal(self, after: str) -> None:
        """Let all messages come again, and wait until somebody is served.

        Args:
            after: what was wrong, for people.

        Raises:
            Wrong: nobody is.
        """
        network = self.network
        self._note("is connected again", *network.cut_off)
        network.cut_off, network.loss, network.delay_ms = frozenset(), 0.0, NEAR_MS
        until, before = time.monotonic() + SERVED_S, len(self.calls)
        while not any(call.is_done or call.code in ANSWERED_WELL for call in self.calls[before:]):
            if time.monotonic() > until:
                last = next((call.reply for call in reversed(self.calls) if call.reply is not None), None)
                said = f"; the last answer was {shown(last)}" if last is not None and last["type"] == "error" else ""
                raise Wrong(f"{after}, no request is answered for {SERVED_S:g} s{said}")
            await self.load(LOOK_S)
        self.workload.look_back()
        while self.workload.is_looking_back:
            await self.load(LOOK_S)

    async def settle(self) -> None:
        """Wait until each node is as it should be, where there is such a thing.

        Raises:
            Wrong: one is not, after a long time.
        """
        if not self.workload.is_read_last:
            return
        readers = {client.node: client for client in self._clients if client.node not in self.network.dead}
        until, is_well = time.monotonic() + SETTLE_S, False
        while True:
            last = await asyncio.gather(*(client.ask({"type": "read"}) for client in readers.values()))
            try:
                if silent := [call for call in last if not call.is_done]:
                    raise Wrong(f"{silent[0].node} does not answer the last read", silent[:1])
                self.workload.judge_last(self.calls, last)
                if is_well:
                    return  # and it stays so
                is_well = True
            except Wrong:
                is_well = False
                if time.monotonic() > until:
                    raise
            for client in readers.values():
                client.heard_bytes = 0
            await asyncio.sleep(LOOK_S)

    def check_kinds(self) -> None:
        """Whether each kind of request is carried out at all.

        Raises:
            Wrong: one never was.
        """
        for kind in self.workload.answers:
            asked = [call for call in self.calls if call.kind == kind]
            if len(asked) >= ASKED_ENOUGH and not any(call.is_done for call in asked):
                replies = [call.reply for call in asked if call.reply is not None]
                said = f"the last answer was {shown(replies[-1])}" if replies else "there was no answer"
                raise Wrong(f"no {kind} was ever carried out; {said}")

    async def close(self) -> None:
        """Kill everything."""
        self.network.dead.update(self.nodes)
        await asyncio.gather(*(program.kill() for program in self._programs.values()))

    # Inside

    def _note(self, what: str, *nodes: str) -> None:
        self.strikes += [Strike(time.monotonic_ns(), node, what) for node in nodes]

    def _on_trouble(self, text: str) -> None:
        if not self.trouble.done():
            self.trouble.set_result(text)

    def _serve(self, name: str, answer: Callable[[str, Json], Json], message: Message, _line: bytes) -> None:
        reply: dict[str, Any] = {**answer(message.src, message.body), "in_reply_to": message.body.get("msg_id")}
        self.network.send(name, message.src, reply)

    async def _tell(self, bodies: dict[str, Json]) -> None:
        """Ask each node one thing that it must answer."""
        by_node = {client.node: client for client in self._clients}
        calls = await asyncio.gather(*(by_node[node].ask(body, START_S) for node, body in bodies.items()))
        for call in calls:
            if not call.is_done:
                said = f" but with {shown(call.reply)}" if call.reply is not None else f" within {START_S:g} s"
                raise Misbehaved(f"{call.node} does not answer {call.kind}{said}")

    async def _keep_asking(self, client: Client, until: float) -> None:
        while time.monotonic() < until and client.node not in self.network.dead:
            call = await client.ask(self.workload.draw())
            self.calls.append(call)
            self.workload.on_answer(call)
            pause_s = AFTER_ERROR_S if call.code is not None and call.code not in ANSWERED_WELL else 0
            await asyncio.sleep(pause_s + self.rng.uniform(*THINK_S))


def _say(program: Program, _message: Message, line: bytes) -> None:
    program.say(line)
