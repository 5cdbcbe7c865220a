"""The three examples from the EPaxos assignment, run on five replicas with a message trace.

The assignment numbers replicas from 0, while node IDs run from 1 to 5. Replica 0 is therefore node 1, and instance 3.0
is the first instance of node 4. A fast quorum consists of the command leader and the next two replicas.

1. *Fast path.* Replica 0 and then replica 3 receive conflicting writes. The first commits everywhere before the
   second starts, so all replicas report the same dependencies and each write takes one round trip.
2. *Slow path.* The same writes run while replica 0's Commit messages are delayed. Replicas 3 and 4 have not seen
   the first write, but replica 0 has. The replies differ, so the second write needs another round trip.
3. *A read that waits for execution.* Replica 0 receives a write while its Commit messages are delayed, and then
   replica 2 receives a read. Replica 2 has pre-accepted the write, so the read depends on it. The read commits,
   but cannot execute until the write has committed and executed.
"""

from random import Random
from typing import Final

from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.apps.kv.json import format_bytes
from paxos_twisted.apps.kv.state_machine import Get, Put, Value
from paxos_twisted.common.types import NodeId
from paxos_twisted_client.adapters.twisted import close_pool, make_reactor_io, send_request
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import OK, Request
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_lab.experiments.scripting import Experiment
from paxos_twisted_lab.harness.faults import MESSAGE_FAULT, Fault

NODES: Final = 5
PAUSE_MS: Final = 2000
"""Time for which Commit messages are delayed."""

CONFIG: Final = (
    "epaxos: {retransmit_timeout: 20s, recovery_timeout: 60s, execution_stall_timeout: 60s}\n"
    "timeouts: {catch_up: 30s}\n"
)
"""Long timeouts that keep retransmission and recovery from completing a delayed instance early."""

CLIENT_TIMEOUTS: Final = Timeouts(read_s=20.0, request_s=30.0)
"""Long client timeouts, because retrying a request that is blocked on a delayed commit would propose it again."""

TRACED_MESSAGE_TYPES: Final = ("PreAccept", "PreAcceptReply", "Accept", "AcceptReply", "Commit")
"""The message types that the assignment discusses."""


async def run_examples(experiment: Experiment) -> None:
    """Run the three examples."""
    await experiment.start(clients=0)
    await experiment.backend.fetch_trace()  # The first call starts tracing.
    experiment.reporter.content(f"R0 to R{NODES - 1} are the replicas on nodes 1 to {NODES}.")
    runner = _ExampleRunner(experiment)
    await runner.begin("two conflicting writes")
    await runner.execute(0, Put("a", b"zero"), "fast")
    await experiment.wait_quiescent()
    await runner.execute(3, Put("a", b"three"), "fast")
    await runner.end()

    await runner.begin("two conflicting writes with paused commits", is_paused=True)
    await runner.execute(0, Put("a", b"zero again"), "fast")
    await runner.execute(3, Put("a", b"three again"), "slow")
    await runner.end()

    await runner.begin("a read that waits for a paused commit", is_paused=True)
    await runner.execute(0, Put("b", b"new"))
    read = await runner.execute(2, Get("b"))
    waited_ms = (read.finished_ns - runner.start_ns) / 1e6
    is_valid = read.result == Value(b"new") and waited_ms >= PAUSE_MS
    text = f"completed {waited_ms:,.0f} ms after commits were paused: {read.result}"
    experiment.add_checks(
        [
            CheckResult(
                "the read waits for the write and returns its value",
                Verdict.OK if is_valid else Verdict.VIOLATION,
                text,
            )
        ]
    )
    await runner.end()


class _ExampleRunner:
    """A helper that sends requests to specific replicas and reports their messages. Replicas are numbered from 0."""

    start_ns = 0

    def __init__(self, experiment: Experiment) -> None:
        self._experiment = experiment
        self._example_number = 0
        self._is_paused = False

    async def begin(self, title: str, *, is_paused: bool = False) -> None:
        """Wait for quiescence and start an example. If `is_paused` is set, delay replica 0's Commit messages."""
        experiment = self._experiment
        await experiment.wait_quiescent()
        self._example_number += 1
        self._is_paused = is_paused
        experiment.reporter.on_step(f"{self._example_number} {title}")
        self.start_ns = experiment.backend.now_ns()
        rules = [f"1->* kinds=Commit pause={PAUSE_MS}ms"] if is_paused else []
        self._injected = await experiment.backend.inject(Fault(MESSAGE_FAULT, (NodeId(1),), {"rules": rules}))

    async def execute(self, replica: int, op: Get | Put, path: str = "") -> Request:
        """Execute `op` at a replica, and check that it commits on `path` ("fast", "slow", or "" for either)."""
        backend = self._experiment.backend
        node = self._experiment.backend.config.nodes[replica]
        pool = Pool(
            [node.address],
            cluster=backend.config.shared.cluster,
            application="kv",
            timeouts=CLIENT_TIMEOUTS,
            io=make_reactor_io(
                backend.clock,
                rng=Random(self._experiment.rng.getrandbits(64)),
                now_ns=backend.now_ns,
                endpoint=backend.dial,
            ),
        )
        before = await self._fetch_commit_counts(node.id)
        request = await send_request(pool.open_session(), op)
        await close_pool(pool)
        after = await self._fetch_commit_counts(node.id)
        actual_path = " and ".join(path for path in after for _ in range(after[path] - before.get(path, 0)))
        description = f"put {op.key} {format_bytes(op.value)}" if isinstance(op, Put) else f"get {op.key}"
        name = f"{self._example_number} {description} at replica {replica}"
        text = f"{actual_path} path, {(request.finished_ns - request.started_ns) / 1e6:.1f} ms {request.text}".rstrip()
        is_valid = request.outcome == OK and path in ("", actual_path)
        self._experiment.add_checks([CheckResult(name, Verdict.OK if is_valid else Verdict.VIOLATION, text)])
        self._experiment.reporter.content(f"R{replica}: {description}   ({text})")
        return request

    async def end(self) -> None:
        """Wait for quiescence, remove the delay, and report the traced messages."""
        experiment = self._experiment
        await experiment.wait_quiescent()
        await experiment.backend.heal(self._injected)
        for line in await experiment.backend.fetch_trace():
            if line.kind in TRACED_MESSAGE_TYPES:
                elapsed_ms = round((line.time_ns - self.start_ns) / 1e6, 3)
                receivers = [node - 1 for node in line.to]
                is_delayed = self._is_paused and line.kind == "Commit" and line.node == 1
                event = {
                    "example": self._example_number,
                    "ms": elapsed_ms,
                    "sender": line.node - 1,
                    "receivers": receivers,
                    "delayed": is_delayed,
                }
                experiment.scenario.events.append({**event, "text": f"{line.kind}: {line.text}"})
                experiment.reporter.content(
                    f"  +{elapsed_ms:.1f} ms  R{line.node - 1} → {' '.join(f'R{receiver}' for receiver in receivers)}  "
                    f"{line.kind}: {line.text}{' (delayed)' if is_delayed else ''}"
                )

    async def _fetch_commit_counts(self, node: NodeId) -> dict[str, int]:
        status = (await self._experiment.backend.fetch_statuses())[node]
        assert isinstance(status, NodeStatus)
        return status.commits
