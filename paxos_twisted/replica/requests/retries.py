"""Detection of retries that are already in the log, so that they do not take a second slot [rule 22].

A new leader holds client commands until it has applied every slot that phase 1 recovered. From then on, its state shows
which of them are in the log. A retry is dropped only if its first copy has been applied, so none can be lost.

Exactly-once execution does not depend on this module. The state machine discards the duplicates that get past it.

Holding the commands delays the first of them by one commit if phase 1 recovered anything. The alternative is to look
for retries among the recovered slots, which would need a second index beside the session table. It would also let a
retry depend on a copy that might never be chosen.
"""

from collections.abc import Callable, Container, Sequence
from typing import Any

import msgspec

from paxos_twisted.common.types import NO_ROUND, NO_SLOT
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.protocol.client import ReadRequest, Reply
from paxos_twisted.protocol.command import Command, Run, split_run
from paxos_twisted.replica.interfaces import ReplicaIO, ReplySink
from paxos_twisted.replica.requests.reads import ReadCoordinator
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.state_machine import get_cost_function


class RetryFilter:
    """Filter that removes applied commands from incoming requests, and holds requests while a new leader recovers.

    Args:
        engine: Provides the leader's round and recovered slots.
        state: Determines which commands have been applied.
        io: Provides the reply sink and the host.
        reads: Serves the retries of reads, whose results are not cached.
        is_state_usable: Returns whether results from the state may be revealed to clients.
    """

    def __init__(
        self,
        engine: Engine,
        state: ReplicatedState,
        io: ReplicaIO,
        reads: ReadCoordinator,
        is_state_usable: Callable[[], bool],
    ) -> None:
        self.held_cost = 0
        """Total cost of the held requests. It is charged to the admission budget, which bounds it."""
        self.held_bytes = 0
        """Total size of the held requests, which is charged in the same way."""
        self._is_enabled = engine.name == "multipaxos"
        self._engine = engine
        self._state = state
        self._clients = io.clients
        self._flush_soon = io.host.flush_soon
        self._reads = reads
        self._is_state_usable = is_state_usable
        self._held: list[Callable[[], None]] = []
        self._held_ids: set[bytes] = set()  # Encoded (client, seq), so that clients cannot choose colliding hashes.
        self._round = NO_ROUND
        self._recovered_to = NO_SLOT

    @property
    def is_active(self) -> bool:
        """Whether `filter` currently detects retries."""
        return self._is_enabled and self._is_state_usable()

    @property
    def is_recovering(self) -> bool:
        """Whether this node accepts commands, but has yet to apply those of earlier leaders."""
        engine = self._engine
        if not (self._is_enabled and engine.accepts_proposals):
            return False
        if engine.round != self._round:
            if (claim := engine.leader_claim) is None:
                return True
            self._round = claim.rnd
            self._recovered_to = claim.slot
        return self._state.applied < self._recovered_to

    def drop_repeats(self, body: Run, commands: Sequence[Command[Any]]) -> tuple[Run, Sequence[Command[Any]]]:
        """Record local clients' commands that are about to be held, and return those that are not held already.

        The reply to the first copy goes to the session's latest connection, so it also answers the repeats.
        """
        repeats = set()
        for index, command in enumerate(commands):
            if (request_id := msgspec.msgpack.encode((command.client, command.seq))) in self._held_ids:
                repeats.add(index)
            self._held_ids.add(request_id)
        return _remove_commands(body, commands, repeats) if repeats else (body, commands)

    def hold(self, resubmit: Callable[[], None], cost: int, size: int) -> None:
        """Defer a request of `size` bytes until `release`."""
        self._held.append(resubmit)
        self.held_cost += cost
        self.held_bytes += size

    def release(self) -> None:
        """Resubmit the held requests in arrival order."""
        held, self._held = self._held, []
        self._held_ids.clear()
        self.held_cost = 0
        self.held_bytes = 0
        for resubmit in held:
            resubmit()

    def filter(
        self, body: Run, commands: Sequence[Command[Any]], *, should_reply: bool = True
    ) -> tuple[Run, Sequence[Command[Any]]]:
        """Return the commands that still need a slot, and reply to the others if `should_reply` is set."""
        if not self.is_active or not (applied := self._state.find_applied(commands)):
            return body, commands
        for index, result in applied.items() if should_reply else ():
            command = commands[index]
            if result is None:
                cost_function = get_cost_function(self._state.application)
                cost = 1 if cost_function is None else cost_function(command.op)
                self._reads.submit(_RetriedRead(command, cost, self._clients))
            else:
                self._clients.send_results((command,), (result,))
        self._flush_soon()
        return _remove_commands(body, commands, applied)


def _remove_commands(
    body: Run, commands: Sequence[Command[Any]], indexes: Container[int]
) -> tuple[Run, Sequence[Command[Any]]]:
    encoded = split_run(body, len(commands))
    kept = [i for i in range(len(commands)) if i not in indexes]
    return b"".join([encoded[i] for i in kept]), [commands[i] for i in kept]


class _RetriedRead:
    """A `ReadBatch` for one read that was sent as a command."""

    max_staleness_ms = 0

    def __init__(self, command: Command[Any], cost: int, clients: ReplySink) -> None:
        self.cost = cost
        self.reads = (ReadRequest(command.client, command.seq, command.op),)
        self._command = command
        self._clients = clients

    def send_results(self, results: Sequence[Any]) -> None:
        self._clients.send_results((self._command,), results)

    def redirect(self, make_redirect: Callable[[int, int], Reply]) -> None:
        self._clients.reply(self._command.client, make_redirect(self._command.client, self._command.seq))
