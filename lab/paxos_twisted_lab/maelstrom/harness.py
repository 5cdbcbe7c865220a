"""The environment for one Maelstrom test case: node processes, network, services and clients."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from paxos_twisted.common.sanitize import quote_value
from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError, Json
from paxos_twisted_lab.maelstrom.network import Message, Network, NodeProtocolError, format_excerpt
from paxos_twisted_lab.maelstrom.node_process import NodeProcess
from paxos_twisted_lab.maelstrom.services import KEY_DOES_NOT_EXIST, PRECONDITION_FAILED, create_services
from paxos_twisted_lab.maelstrom.workloads import Workload

CLIENTS_PER_NODE: Final = 2

BASE_DELAY_MS: Final = (0.0, 5.0)
"""Range of message delays between nodes when no fault is active."""

INIT_TIMEOUT_S: Final = 10.0
"""Timeout for `init` and `topology` requests. It allows for runtimes that start slowly."""

REQUEST_TIMEOUT_S: Final = 1.0
"""Timeout for workload requests. A request that times out has an unknown outcome."""

RECOVERY_TIMEOUT_S: Final = 10.0
"""Time within which a healed cluster must complete a request."""

THINK_TIME_S: Final = (0.0, 0.04)
"""Range of the delay between a reply and the client's next request."""

ERROR_BACKOFF_S: Final = 0.1

CONVERGENCE_TIMEOUT_S: Final = 10.0
"""Time within which eventually consistent nodes must converge on a healthy network."""

REPLY_BYTES_MAX: Final = 32 * 1024 * 1024
"""Limit on reply bytes per node between checks. Decoded replies take several times as much memory."""

POLL_INTERVAL_S: Final = 0.3

SAMPLE_SIZE_MIN: Final = 10
"""Number of requests of one type after which at least one must have succeeded."""

VALID_ERROR_CODES: Final = frozenset({KEY_DOES_NOT_EXIST, PRECONDITION_FAILED})
"""Error codes that are valid results, because they describe the state of a key."""


class Client:
    """A client that sends one request at a time to a single node.

    Args:
        number: The client's numeric ID.
        node: The node to send requests to.
        network: The network to attach to.
        fields: The field that the reply must contain, by request type.
    """

    def __init__(self, number: int, node: str, network: Network, fields: Mapping[str, str]) -> None:
        self.number = number
        self.name = f"c{number}"
        self.node = node
        self._fields = fields
        self._network = network
        self.received_bytes = 0
        """Reply bytes received since the harness last reset this counter."""
        self._last_msg_id = 0
        self._pending: tuple[Call, asyncio.Future[Json]] | None = None
        network.receivers[self.name] = self._receive

    async def request(self, body: Json, timeout_s: float = REQUEST_TIMEOUT_S) -> Call:
        """Send a request and wait for the reply. On timeout, the returned call has no reply."""
        self._last_msg_id += 1
        call = Call(self.number, self._last_msg_id, self.node, body, time.monotonic_ns())
        reply: asyncio.Future[Json] = asyncio.get_running_loop().create_future()
        self._pending = call, reply
        self._network.send(self.name, self.node, {**body, "msg_id": call.msg_id})
        try:
            call.reply = await asyncio.wait_for(reply, timeout_s)
            call.end_ns = time.monotonic_ns()
        except TimeoutError:
            pass
        finally:
            self._pending = None
        return call

    def _receive(self, message: Message, line: bytes) -> None:
        if problem := self._validate_reply(message.body, len(line)):
            raise NodeProtocolError(f"{message.src} replied to {self.name} with {format_excerpt(line)}{problem}")
        if self._pending is not None and self._pending[0].msg_id == message.body["in_reply_to"]:
            call, reply = self._pending
            if not reply.done():
                call.replied_by = message.src
                reply.set_result(message.body)

    def _validate_reply(self, body: Json, size: int) -> str:
        """Return an error message suffix if the reply is invalid, otherwise "". Late and duplicate replies pass."""
        msg_id, kind = body.get("in_reply_to"), body.get("type")
        if msg_id is None:
            return ", without in_reply_to (the request's msg_id)"
        if not 0 < msg_id <= self._last_msg_id:
            return f", but {self.name} never sent request {msg_id}"
        if self._pending is None or self._pending[0].msg_id != msg_id:
            return ""
        self.received_bytes += size
        if self.received_bytes > REPLY_BYTES_MAX // CLIENTS_PER_NODE:
            return f", exceeding {self.received_bytes >> 20} MB of replies in a few seconds"
        request_type = self._pending[0].kind
        if kind == "error":
            return "" if type(body.get("code")) is int else ", an error without a code"
        if kind != f"{request_type}_ok":
            return f"; expected {request_type}_ok"
        field = self._fields.get(request_type, "")
        return f", without the field {field}" if field and field not in body else ""


class NemesisAction(StrEnum):
    """An action that a nemesis applies to a node. The value completes a sentence about the node."""

    KILL = "is killed"
    RESTART = "is restarted"
    PARTITION = "is partitioned"
    RECONNECT = "is reconnected"


class NemesisEvent(NamedTuple):
    """A record of a nemesis action."""

    time_ns: int
    node: str
    action: NemesisAction

    @property
    def is_recovery(self) -> bool:
        """Whether the action ends a fault."""
        return self.action in (NemesisAction.RESTART, NemesisAction.RECONNECT)


class Harness:
    """A cluster of node processes, with its network and clients.

    Args:
        command: The command that starts a node.
        workload: The request generator and checker.
        count: The number of nodes.
        rng: The source of randomness for faults and timing.
        directory: The directory for node files and logs.
    """

    def __init__(self, command: Sequence[str], workload: Workload, count: int, rng: Random, directory: Path) -> None:
        self.workload = workload
        self.rng = rng
        self.calls: list[Call] = []
        self.nodes = tuple(f"n{number}" for number in range(1, count + 1))
        self.failure: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        """A future that resolves with a message when a node first crashes or violates the protocol."""
        self.nemesis_events: list[NemesisEvent] = []
        self.network = Network(rng, time.monotonic_ns, self._on_error)
        self.network.nodes = frozenset(self.nodes)
        self.network.delay_ms = BASE_DELAY_MS
        self._command = command
        self._directory = directory
        self._processes: dict[str, NodeProcess] = {}
        for name, handler in create_services(rng).items():
            self.network.receivers[name] = partial(self._serve, name, handler)
        self._clients = [
            Client(number, self.nodes[number % count], self.network, workload.reply_fields)
            for number in range(CLIENTS_PER_NODE * count)
        ]

    # Nemesis API

    async def start(self, *nodes: str) -> None:
        """Start node processes, and send them `init` and, if the workload needs it, `topology`.

        Raises:
            NodeProtocolError: A node failed to start or did not acknowledge a request.
        """
        for node in nodes:
            process = self._processes[node] = NodeProcess(node, self.network.handle_line, self._on_error)
            self.network.receivers[node] = partial(_deliver, process)
            await process.start(self._command, self._directory / node, self._directory / f"{node}.log")
        init = {"type": "init", "node_ids": list(self.nodes)}
        await self._send_setup({node: {**init, "node_id": node} for node in nodes})
        self._record(NemesisAction.RESTART, *self.network.dead.intersection(nodes))
        self.network.dead.difference_update(nodes)
        if self.workload.has_topology:
            neighbors = {node: [other for other in self.nodes if other != node] for node in self.nodes}
            await self._send_setup({node: {"type": "topology", "topology": neighbors} for node in nodes})

    async def run_load(self, seconds: float, inject_fault: Callable[[], Awaitable[None]] | None = None) -> None:
        """Run the clients of all live nodes, then check the history.

        Args:
            seconds: The duration of the load.
            inject_fault: Called halfway through the load.

        Raises:
            InvalidHistoryError: The history violates the workload's consistency model.
            InconclusiveError: The checker could not reach a verdict.
        """
        deadline = time.monotonic() + seconds
        alive = [client for client in self._clients if client.node not in self.network.dead]
        async with asyncio.TaskGroup() as group:
            for client in alive:
                group.create_task(self._run_client(client, deadline))
            if inject_fault is not None:
                await asyncio.sleep(seconds / 2)
                await inject_fault()
        self.workload.check(self.calls)
        for client in alive:
            client.received_bytes = 0

    def partition(self, count: int) -> None:
        """Partition `count` nodes from the rest, including the busiest node, which is probably the leader."""
        busiest = self.network.find_busiest_node()
        others = self.rng.sample([node for node in self.nodes if node != busiest], count - 1)
        self.network.partitioned = frozenset([busiest, *others])
        self._record(NemesisAction.PARTITION, busiest, *others)

    async def kill(self, *nodes: str) -> None:
        """Crash nodes with SIGKILL."""
        self.network.dead.update(nodes)
        self._record(NemesisAction.KILL, *nodes)
        for node in nodes:
            await self._processes[node].kill()

    async def heal(self, context: str) -> None:
        """Remove all network faults, wait for a request to succeed, and audit the state for lost data.

        Args:
            context: The opening phrase of the error message, such as "After startup".

        Raises:
            InvalidHistoryError: No request succeeded in time, or the history is invalid.
        """
        network = self.network
        self._record(NemesisAction.RECONNECT, *network.partitioned)
        network.partitioned, network.loss, network.delay_ms = frozenset(), 0.0, BASE_DELAY_MS
        deadline, first_index = time.monotonic() + RECOVERY_TIMEOUT_S, len(self.calls)
        while not any(call.is_ok or call.code in VALID_ERROR_CODES for call in self.calls[first_index:]):
            if time.monotonic() > deadline:
                last_reply = next((call.reply for call in reversed(self.calls) if call.reply is not None), None)
                detail = (
                    f"; the last reply was {quote_value(last_reply)}"
                    if last_reply is not None and last_reply["type"] == "error"
                    else ""
                )
                raise InvalidHistoryError(f"{context}, no request succeeded within {RECOVERY_TIMEOUT_S:g} s{detail}")
            await self.run_load(POLL_INTERVAL_S)
        self.workload.start_audit()
        while self.workload.is_auditing:
            await self.run_load(POLL_INTERVAL_S)

    async def wait_converged(self) -> None:
        """Read every live node until two consecutive rounds are correct, if the workload has final reads.

        Raises:
            InvalidHistoryError: The nodes did not converge in time.
        """
        if not self.workload.has_final_reads:
            return
        readers = {client.node: client for client in self._clients if client.node not in self.network.dead}
        deadline, was_correct = time.monotonic() + CONVERGENCE_TIMEOUT_S, False
        while True:
            final_reads = await asyncio.gather(*(client.request({"type": "read"}) for client in readers.values()))
            try:
                if failed := [call for call in final_reads if not call.is_ok]:
                    raise InvalidHistoryError(f"{failed[0].node} did not complete the final read", failed[:1])
                self.workload.check_final_reads(self.calls, final_reads)
                if was_correct:
                    return
                was_correct = True
            except InvalidHistoryError:
                was_correct = False
                if time.monotonic() > deadline:
                    raise
            for client in readers.values():
                client.received_bytes = 0
            await asyncio.sleep(POLL_INTERVAL_S)

    def check_request_types(self) -> None:
        """Check that every request type with enough attempts has succeeded at least once.

        Raises:
            InvalidHistoryError: All requests of some type failed.
        """
        for kind in self.workload.reply_fields:
            requests = [call for call in self.calls if call.kind == kind]
            if len(requests) >= SAMPLE_SIZE_MIN and not any(call.is_ok for call in requests):
                replies = [call.reply for call in requests if call.reply is not None]
                detail = f"the last reply was {quote_value(replies[-1])}" if replies else "there was no reply"
                raise InvalidHistoryError(f"no {kind} request succeeded; {detail}")

    async def close(self) -> None:
        """Kill all node processes."""
        self.network.dead.update(self.nodes)
        await asyncio.gather(*(process.kill() for process in self._processes.values()))

    # Helpers

    def _record(self, action: NemesisAction, *nodes: str) -> None:
        self.nemesis_events += [NemesisEvent(time.monotonic_ns(), node, action) for node in nodes]

    def _on_error(self, text: str) -> None:
        if not self.failure.done():
            self.failure.set_result(text)

    def _serve(self, name: str, handler: Callable[[str, Json], Json], message: Message, _line: bytes) -> None:
        reply: dict[str, Any] = {**handler(message.src, message.body), "in_reply_to": message.body.get("msg_id")}
        self.network.send(name, message.src, reply)

    async def _send_setup(self, bodies: dict[str, Json]) -> None:
        """Send one setup request to each node, and require it to succeed."""
        by_node = {client.node: client for client in self._clients}
        calls = await asyncio.gather(*(by_node[node].request(body, INIT_TIMEOUT_S) for node, body in bodies.items()))
        for call in calls:
            if not call.is_ok:
                detail = (
                    f"; it replied with {quote_value(call.reply)}"
                    if call.reply is not None
                    else f" within {INIT_TIMEOUT_S:g} s"
                )
                raise NodeProtocolError(f"{call.node} did not acknowledge {call.kind}{detail}")

    async def _run_client(self, client: Client, deadline: float) -> None:
        while time.monotonic() < deadline and client.node not in self.network.dead:
            call = await client.request(self.workload.generate())
            self.calls.append(call)
            self.workload.on_complete(call)
            backoff_s = ERROR_BACKOFF_S if call.code is not None and call.code not in VALID_ERROR_CODES else 0
            await asyncio.sleep(backoff_s + self.rng.uniform(*THINK_TIME_S))


def _deliver(process: NodeProcess, _message: Message, line: bytes) -> None:
    process.send_line(line)
