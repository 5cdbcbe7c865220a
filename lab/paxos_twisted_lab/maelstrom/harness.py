"""The environment for one Maelstrom test case: node processes, network, services and clients."""

import time
from collections.abc import Awaitable, Callable, Sequence
from enum import StrEnum
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from paxos_twisted.common.lazy_module import LazyModule
from paxos_twisted.common.sanitize import quote_value
from paxos_twisted_lab.maelstrom.diagram import truncate
from paxos_twisted_lab.maelstrom.history import Call, InconclusiveError, InvalidHistoryError, Json
from paxos_twisted_lab.maelstrom.network import Message, Network, NodeProtocolError, format_excerpt
from paxos_twisted_lab.maelstrom.node_process import NodeProcess
from paxos_twisted_lab.maelstrom.plan import RunPlan
from paxos_twisted_lab.maelstrom.services import create_services
from paxos_twisted_lab.maelstrom.stalls import StallMonitor
from paxos_twisted_lab.maelstrom.topology import build_topology
from paxos_twisted_lab.maelstrom.workloads import QueueWorkload, Workload

if TYPE_CHECKING:
    import asyncio
else:
    asyncio = LazyModule("asyncio")

CLIENTS_PER_NODE: Final = 2

INIT_TIMEOUT_S: Final = 10.0
"""Timeout for `init` and `topology` requests. It allows for runtimes that start slowly."""

REQUEST_HOPS: Final = 10
"""Number of network latencies for which a client waits at least."""

RECOVERY_TIMEOUT_S: Final = 10.0
"""Time within which a healed cluster must complete a request."""

CATCH_UP_S: Final = 0.1
"""Maximum time by which clients make up for late requests."""

ERROR_BACKOFF_S: Final = 0.1

ERROR_CHARS_MAX: Final = 300

CONVERGENCE_TIMEOUT_S: Final = 10.0
"""Time within which eventually consistent nodes must converge on a healthy network."""

REPLY_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on the replies in a history. Decoded replies take several times as much memory."""

FINAL_READ_ATTEMPTS: Final = 3

POLL_INTERVAL_S: Final = 0.3

SAMPLE_SIZE_MIN: Final = 10
"""Number of requests of one type after which at least one must have succeeded."""

STREAK_MIN: Final = 10
"""Number of consecutive requests that a node must complete to count as serving clients."""

MALFORMED_REPLY: Final = 13
"""The indefinite error code that the history records in place of a reply that violates its schema."""


class Client:
    """A client that sends one request at a time to a single node.

    Args:
        number: The client's numeric ID.
        node: The node to send requests to.
        network: The network to attach to.
        workload: The workload that defines valid replies.
        stalls: The monitor that extends timeouts.
    """

    def __init__(self, number: int, node: str, network: Network, workload: Workload, stalls: StallMonitor) -> None:
        self.number = number
        self.name = f"c{number}"
        self.node = node
        self._workload = workload
        self._network = network
        self._stalls = stalls
        self.ignored_message = ""
        """A description of the last message that answered no request, which may explain a timeout."""
        self._last_msg_id = 0
        self._pending: tuple[Call, asyncio.Future[None]] | None = None
        network.receivers[self.name] = self._receive

    async def request(self, body: Json, timeout_s: float) -> Call:
        """Send a request and wait for the reply. On timeout, the returned call has no reply."""
        self._last_msg_id += 1
        call = Call(self.number, self._last_msg_id, self.node, body, time.monotonic_ns())
        reply: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pending = call, reply
        self._network.send(self.name, self.node, {**body, "msg_id": call.msg_id})
        try:
            await self._stalls.wait(reply, timeout_s)
        finally:
            self._pending = None
        return call

    def _receive(self, message: Message, line: bytes) -> None:
        """Complete the pending request. Like Maelstrom's clients, ignore all other messages."""
        msg_id = message.body.get("in_reply_to")
        if type(msg_id) is not int or not 0 < msg_id <= self._last_msg_id:
            self.ignored_message = f"{self.name} ignored {format_excerpt(line)}, as in_reply_to is no request's msg_id"
        elif self._pending is not None and self._pending[0].msg_id == msg_id:
            call, reply = self._pending
            body = message.body
            problem = self._validate_reply(call.kind, body)
            if problem and call.kind in self._workload.reply_schemas:
                text = f"malformed reply{problem}: {format_excerpt(line)}"
                body = {"type": "error", "code": MALFORMED_REPLY, "text": text}
            elif problem:
                raise NodeProtocolError(f"{message.src} replied to {self.name} with {format_excerpt(line)}{problem}")
            call.reply, call.replied_by, call.end_ns = body, message.src, time.monotonic_ns()
            self._pending = None
            reply.set_result(None)

    def _validate_reply(self, request_type: str, body: Json) -> str:
        """Return an error message suffix if the reply is invalid, otherwise ""."""
        kind = body.get("type")
        if kind == "error":
            return "" if type(body.get("code")) is int else ", an error without a code"
        if kind != f"{request_type}_ok":
            return f"; expected {request_type}_ok"
        if schema := self._workload.reply_schemas.get(request_type):
            try:
                msgspec.convert(body, schema)
            except msgspec.ValidationError as error:
                return f" ({error})"
        field = self._workload.reply_fields.get(request_type, "")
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
        plan: The workload and cluster parameters.
        rng: The source of randomness for faults and timing.
        directory: The directory for node files and logs.
    """

    def __init__(self, command: Sequence[str], plan: RunPlan, rng: Random, directory: Path) -> None:
        self.plan = plan
        self.workload = plan.workload(rng, plan.options)
        self.rng = rng
        self.calls: list[Call] = []
        self.nodes = tuple(f"n{number}" for number in range(plan.nodes))
        self.failure: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        """A future that resolves with the error when a node first crashes, violates the protocol or exceeds a limit."""
        self.nemesis_events: list[NemesisEvent] = []
        self.network = Network(rng, time.monotonic_ns, self._on_error)
        self.network.nodes = frozenset(self.nodes)
        self.network.latency_ms, self.network.latency_dist = plan.latency_ms, plan.latency_dist
        self.load_periods: list[tuple[float, float]] = []
        """The start and end of each period in which the clients ran."""
        self._reply_bytes = 0
        self._request_timeout_s = max(self.workload.request_timeout_s, REQUEST_HOPS * plan.latency_ms / 1000)
        self._concurrency = plan.concurrency or CLIENTS_PER_NODE * plan.nodes
        self._command = command
        self._directory = directory
        self._processes: dict[str, NodeProcess] = {}
        self.stalls = StallMonitor(lambda: [process.pid for process in self._processes.values() if process.pid])
        self._sampler = asyncio.create_task(self.stalls.run())
        for name, handler in create_services(rng).items():
            self.network.receivers[name] = partial(self._serve, name, handler)
        self._clients = [
            Client(number, self.nodes[number % plan.nodes], self.network, self.workload, self.stalls)
            for number in range(max(self._concurrency, plan.nodes))  # Setup and final reads need one per node.
        ]

    # Nemesis API

    async def start(self, *nodes: str) -> None:
        """Start node processes, and send them `init` and, if the workload needs it, `topology`.

        Raises:
            NodeProtocolError: A node failed to start or did not acknowledge a request.
        """
        for node in nodes:
            process = self._processes[node] = NodeProcess(node, self.network.handle_line, self._on_error)
            await process.start(self._command, self._directory / node, self._directory / f"{node}.log")
            self.network.receivers[node] = partial(_deliver, process)
        init = {"type": "init", "node_ids": list(self.nodes)}
        await self._send_setup({node: {**init, "node_id": node} for node in nodes})
        self._record(NemesisAction.RESTART, *self.network.dead.intersection(nodes))
        self.network.dead.difference_update(nodes)
        if self.workload.has_topology:
            neighbors = build_topology(self.plan.topology, self.nodes)
            await self._send_setup({node: {"type": "topology", "topology": neighbors} for node in nodes})

    async def run_load(self, seconds: float, inject_fault: Callable[[], Awaitable[None]] | None = None) -> None:
        """Run the clients of all live nodes, then check the history.

        Args:
            seconds: The duration of the load.
            inject_fault: Runs concurrently with the load.

        Raises:
            InvalidHistoryError: The history violates the workload's consistency model.
            InconclusiveError: The checker could not reach a verdict.
        """
        deadline = time.monotonic() + seconds
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_clients(lambda: time.monotonic() >= deadline))
            if inject_fault is not None:
                await inject_fault()
        await self._check()

    def partition(self, count: int) -> None:
        """Partition `count` nodes from the rest, including the busiest node, which is probably the leader."""
        busiest = self.network.find_busiest_node()
        others = self.rng.sample([node for node in self.nodes if node != busiest], count - 1)
        self.network.partitioned = frozenset([busiest, *others])
        self._record(NemesisAction.PARTITION, busiest, *others)

    def reconnect(self) -> None:
        """Remove all network faults."""
        self._record(NemesisAction.RECONNECT, *self.network.partitioned)
        self.network.partitioned, self.network.loss, self.network.jitter_ms = frozenset(), 0.0, 0.0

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
        self.reconnect()
        start_s, first_index = time.monotonic(), len(self.calls)

        def has_recovered() -> bool:
            return any(map(self._has_result, self.calls[first_index:]))

        await self._run_clients(lambda: has_recovered() or self.stalls.time_left(start_s, RECOVERY_TIMEOUT_S) <= 0)
        if not has_recovered():
            detail = self._describe_failures(self.calls[first_index:])
            text = f"{context}, no request succeeded within {RECOVERY_TIMEOUT_S:g} s; {detail}"
            raise self._unless_overloaded(InvalidHistoryError(text), start_s)
        self.workload.start_audit()
        while self.workload.is_auditing:  # The last replies may queue more reads.
            await self._run_clients(lambda: not self.workload.is_auditing)
        await self._check()

    async def wait_converged(self) -> None:
        """Check that the live nodes converge, if the workload has queues or final reads.

        Raises:
            InvalidHistoryError: The nodes did not converge in time.
        """
        # Read first, because draining commits every offset at every node, which would hide unreplicated commits.
        if bodies := self.workload.generate_final_reads(self.calls):
            await self._wait_final_reads(bodies)
        if isinstance(self.workload, QueueWorkload):
            await self._wait_drained(self.workload)

    def check_availability(self) -> None:
        """Check that each type of request succeeded at least once, and that the required fraction of all did.

        Raises:
            InvalidHistoryError: Too many requests failed.
            InconclusiveError: The host's load or the small number of requests may explain the failures.
        """
        for kind in self.workload.reply_fields:
            requests = [call for call in self.calls if call.kind == kind]
            if requests and not any(call.is_ok for call in requests):
                text = f"no {kind} request succeeded; {self._describe_failures(requests)}"
                if len(requests) >= SAMPLE_SIZE_MIN:
                    raise self._unless_overloaded(InvalidHistoryError(text), self.load_periods[0][0])
                if not any(map(self._has_result, requests)):
                    raise InconclusiveError(f"there were too few requests for a verdict, but {text}")
        total = len(self.calls)
        failed = [call for call in self.calls if not self._has_result(call)]
        if (total - len(failed)) / total < self.plan.availability:
            text = f"{len(failed):,} of {total:,} requests failed, but {self.plan.availability * 100:g}% must succeed"
            unexplained = [call for call in failed if not self._was_stalled(call)]
            if (total - len(unexplained)) / total < self.plan.availability:
                raise InvalidHistoryError(text, unexplained[:1])
            raise _make_overload_error(text)

    async def wait_serving(self, context: str) -> None:
        """Wait until the workload's available nodes complete several requests in a row, including an update.

        The timeout applies only when a request fails, so a slow node passes.

        Args:
            context: The opening phrase of the error message.

        Raises:
            InvalidHistoryError: Requests still failed after the recovery timeout, or the history is invalid.
        """
        start_s, needs_one = time.monotonic(), self.workload.available_nodes == "leader"
        waiting = set(self.nodes) - self.network.dead - (self.network.partitioned if needs_one else set())

        async def probe(client: Client) -> Call | None:
            streak: list[Call] = []
            while client.node in waiting:
                streak.append(call := await self._send_request(client))
                if not self._has_result(call):
                    if self.stalls.time_left(start_s, RECOVERY_TIMEOUT_S) <= 0:
                        return call
                    streak.clear()
                elif len(streak) >= STREAK_MIN and any(map(self.workload.is_update, streak)):
                    waiting.difference_update(self.nodes if needs_one else [client.node])
            return None

        failed = list(filter(None, await asyncio.gather(*map(probe, self._select_clients().values()))))
        await self._check()
        if waiting:
            text = (
                f"{context}, {' and '.join(sorted(waiting))} did not complete {STREAK_MIN} requests in a row, "
                f"including an update, within {RECOVERY_TIMEOUT_S:g} s; {self._describe_failures(failed)}"
            )
            raise self._unless_overloaded(InvalidHistoryError(text, failed), start_s)

    def check_communication(self) -> None:
        """Check that the nodes of a replicated workload used the network.

        Raises:
            InvalidHistoryError: The nodes acknowledged updates without sending a message.
        """
        has_updates = any(call.is_ok and self.workload.is_update(call) for call in self.calls)
        if (
            self.workload.is_replicated
            and len(self.nodes) > 1
            and has_updates
            and not self.network.server_message_count
        ):
            raise InvalidHistoryError(
                "no node sent a message to a peer or service. Replicate updates with messages, not through shared files"
            )

    def describe_requests(self) -> str:
        """Return the number of successful requests, and the last error. A test can pass despite many errors."""
        failed = [call for call in self.calls if not self._has_result(call)]
        text = f"{len(self.calls) - len(failed):,} of {len(self.calls):,} requests succeeded"
        if any(call.reply for call in failed):
            return f"{text}; {self._describe_failures(failed)}"
        return f"{text}; the others timed out" if failed else text

    def describe_exception(self) -> str:
        """Return an error message suffix if a node logged a stack trace, as a dying thread does, otherwise ""."""
        causes = ((node, process.find_exception()) for node, process in self._processes.items())
        return next((f". From {node}'s stderr: {cause}" for node, cause in causes if cause), "")

    async def close(self) -> None:
        """Kill all node processes."""
        self._sampler.cancel()
        self.network.dead.update(self.nodes)
        await asyncio.gather(*(process.kill() for process in self._processes.values()))

    # Helpers

    def _record(self, action: NemesisAction, *nodes: str) -> None:
        self.nemesis_events += [NemesisEvent(time.monotonic_ns(), node, action) for node in nodes]

    def _on_error(self, error: Exception) -> None:
        if not self.failure.done():
            self.failure.set_result(error)

    def _serve(self, name: str, handler: Callable[[str, Json], Json], message: Message, _line: bytes) -> None:
        allowed = self.workload.services if self.plan.services is None else self.plan.services
        if name not in allowed:
            raise NodeProtocolError(
                f"{message.src} used the {name} service, which this exercise does not allow "
                f"(--services {','.join(allowed) or 'none'})"
            )
        reply: dict[str, Any] = {**handler(message.src, message.body), "in_reply_to": message.body.get("msg_id")}
        self.network.send(name, message.src, reply)

    async def _send_setup(self, bodies: dict[str, Json]) -> None:
        """Send one setup request to each node, and require it to succeed."""
        by_node = {client.node: client for client in self._clients}
        calls = await asyncio.gather(*(by_node[node].request(body, INIT_TIMEOUT_S) for node, body in bodies.items()))
        for call in calls:
            if not call.is_ok:
                text, detail = f"{call.node} did not acknowledge {call.kind}", self._describe_failures([call])
                if call.reply is not None:
                    raise NodeProtocolError(f"{text}; {detail}")
                error = NodeProtocolError(f"{text} within {INIT_TIMEOUT_S:g} s; {detail}")
                raise self._unless_overloaded(error, call.start_ns / 1e9)

    async def _check(self) -> None:
        """Check the history in a thread, so that the nodes' messages keep flowing."""
        await asyncio.to_thread(self.workload.check, self.calls)

    async def _run_clients(self, is_done: Callable[[], bool]) -> None:
        """Send requests from random idle clients at the planned rate until `is_done`, and wait for the replies."""
        idle = [client for client in self._clients if client.node not in self.network.dead][: self._concurrency]
        idle_count = asyncio.Semaphore(len(idle))

        async def use(client: Client) -> None:
            if client.node in self.network.dead:
                await asyncio.sleep(POLL_INTERVAL_S)
            else:
                await self._send_request(client)
            idle.append(client)
            idle_count.release()

        start_s = next_s = time.monotonic()
        async with asyncio.TaskGroup() as group:
            while await idle_count.acquire() and not is_done():
                group.create_task(use(idle.pop(self.rng.randrange(len(idle)))))
                next_s = max(next_s, time.monotonic() - CATCH_UP_S) + self.rng.uniform(0, 2 / self.plan.rate)
                await asyncio.sleep(next_s - time.monotonic())
            self.load_periods.append((start_s, time.monotonic()))

    async def _send_request(self, client: Client) -> Call:
        call = await client.request(self.workload.generate(client.number), self._request_timeout_s)
        self.calls.append(call)
        self.workload.on_complete(call)
        self._reply_bytes += len(msgspec.json.encode(call.reply))
        if self._reply_bytes > REPLY_BYTES_MAX:
            text = f"the replies exceed {REPLY_BYTES_MAX >> 20} MB; reduce --rate or --time-limit"
            self._on_error(InconclusiveError(text))
        if call.reply is not None and not self._has_result(call):
            await asyncio.sleep(ERROR_BACKOFF_S)
        return call

    async def _wait_drained(self, workload: QueueWorkload) -> None:
        """Require all messages to be available once the nodes have had time to converge."""
        start_s = time.monotonic()
        if self.plan.polls_final_reads and await self._drain(workload) is None:
            return
        await self.stalls.wait(asyncio.get_running_loop().create_future(), CONVERGENCE_TIMEOUT_S)
        if error := await self._drain(workload):
            raise self._unless_overloaded(error, start_s)

    async def _drain(self, workload: QueueWorkload) -> InvalidHistoryError | None:
        """Consume the queues at every live node until progress stops, and return the error if a message is missing."""

        async def consume(client: Client) -> None:
            backlog, progress_s = workload.measure_backlog(client.number), time.monotonic()
            while backlog and self.stalls.time_left(progress_s, CONVERGENCE_TIMEOUT_S) > 0:
                await self._send_request(client)
                if (remaining := workload.measure_backlog(client.number)) < backlog:
                    backlog, progress_s = remaining, time.monotonic()
                else:
                    await asyncio.sleep(ERROR_BACKOFF_S)

        workload.rewind()
        consumers = self._select_clients()
        await asyncio.gather(*map(consume, consumers.values()))
        workload.resume()
        await self._check()
        try:
            workload.check_drained(self.calls, list(consumers))
        except InvalidHistoryError as error:
            return error
        return None

    async def _wait_final_reads(self, bodies: Sequence[Json]) -> None:
        start_s, was_correct = time.monotonic(), False
        while self.stalls.time_left(start_s, CONVERGENCE_TIMEOUT_S) > 0:
            if self.plan.polls_final_reads:
                is_correct = await self._find_divergence(bodies) is None
                if is_correct and was_correct:  # A counter can pass through the correct value.
                    return
                was_correct = is_correct
            await asyncio.sleep(POLL_INTERVAL_S)
        if error := await self._find_divergence(bodies):
            raise self._unless_overloaded(error, start_s)

    async def _find_divergence(self, bodies: Sequence[Json]) -> InvalidHistoryError | None:
        """Read every live node, and return the error if any result is not the expected final state."""

        async def read(client: Client, body: Json) -> Call:
            for _ in range(FINAL_READ_ATTEMPTS):
                call = await client.request(body, self._request_timeout_s)
                if call.is_ok:
                    break
            return call

        final_reads: list[Call] = []
        for body in bodies:
            reads = await asyncio.gather(*(read(client, body) for client in self._select_clients().values()))
            if failed := [call for call in reads if not call.is_ok]:
                text = f"{failed[0].node} did not complete the final read; {self._describe_failures(failed[:1])}"
                return InvalidHistoryError(text, failed[:1])
            final_reads += reads
        try:
            self.workload.check_final_reads(self.calls, final_reads)
        except InvalidHistoryError as error:
            return error
        return None

    def _select_clients(self) -> dict[str, Client]:
        """Return one client for each live node."""
        return {client.node: client for client in self._clients if client.node not in self.network.dead}

    def _describe_failures(self, calls: Sequence[Call]) -> str:
        if replies := [call.reply for call in calls if call.reply is not None]:
            if replies[-1].get("code") == MALFORMED_REPLY and "text" in replies[-1]:
                return f"the last error was: {truncate(str(replies[-1]['text']), ERROR_CHARS_MAX)}"
            return f"the last reply was {quote_value(replies[-1])}"
        return next(filter(None, (self._clients[call.client].ignored_message for call in calls)), "there was no reply")

    def _has_result(self, call: Call) -> bool:
        if self.plan.options.is_grading and call.kind == "write":  # No error is a valid result of a write.
            return call.is_ok
        return call.is_ok or call.code in self.workload.result_codes

    def _was_stalled(self, call: Call) -> bool:
        start_s = call.start_ns / 1e9
        end_s = start_s + self._request_timeout_s if call.end_ns is None else call.end_ns / 1e9
        return self.stalls.was_overloaded(start_s, end_s)

    def _unless_overloaded(self, error: Exception, start_s: float) -> Exception:
        """Return a timing-dependent error, or an `InconclusiveError` if the host was overloaded since `start_s`."""
        return _make_overload_error(str(error)) if self.stalls.was_overloaded(start_s, time.monotonic()) else error


def _make_overload_error(text: str) -> InconclusiveError:
    return InconclusiveError(f"the host was overloaded ({text}). Retry on an idle host, or with a lower --rate")


def _deliver(process: NodeProcess, message: Message, _line: bytes) -> None:
    process.send_line(msgspec.json.encode(message))
