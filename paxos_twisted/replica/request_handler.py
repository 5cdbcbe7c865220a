"""Handling of client commands, which are queued for proposal, rejected or redirected."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from paxos_twisted.common.limits import ADMIN_RESERVE_BYTES, BYTES_PER_COST_UNIT, LOW_SPACE_COMMAND_BYTES_MAX
from paxos_twisted.common.types import ClientId
from paxos_twisted.consensus.engine import ReturnedBatch
from paxos_twisted.protocol.client import NoLeader, OutcomeUnknown, Reply, RequestRejected, make_reply
from paxos_twisted.protocol.command import Command, OpBatch, Run, pad_op_batch, split_run, wrap_in_array
from paxos_twisted.replica.apply_queue import compute_op_batch_cost
from paxos_twisted.replica.interfaces import Disk
from paxos_twisted.replica.proposal_queue import Entry
from paxos_twisted.replica.proposer_time import ProposerTimeSource
from paxos_twisted.replica.status import RETRY_AFTER_MS
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.sessions import FAILED

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver


class RequestHandler:
    """The client-facing part of the driver, responsible for commands until they are decided.

    Args:
        driver: The owning driver.
        disk: Provides the amount of free space.
        time: The timestamp source, or None if the application does not use time.
    """

    def __init__(self, driver: "Driver", disk: Disk, time: ProposerTimeSource | None) -> None:
        self.reject_until_ms = 0
        """Time until which commands are rejected, while disk space is low and a node is taking a snapshot."""
        self._driver = driver
        self._disk = disk
        self._time = time
        self._stamp = time.stamp if time is not None and time.uses_timestamps else None

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], cost: int = 0) -> None:
        """Handle a batch of commands, enqueuing it as a whole when possible."""
        driver = self._driver
        accepts_commands = driver.accepts_commands
        if accepts_commands and not driver.progress_reporter.quorum_has_space:
            body, commands = self._filter_for_low_space(body, commands)
            if not commands:
                return
        if accepts_commands:
            driver.proposal_queue.charge(len(commands), cost or len(commands))
        if self._stamp is None and accepts_commands and driver.proposal_queue.fits(body):
            driver.proposal_queue.add(body, commands)
            return
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            self.on_request(raw, command)

    def on_request(self, raw: bytes, command: Command[Any] | OpBatch[Any]) -> None:
        """Handle a single request. This is the path for operation batches, timestamps and redirects."""
        driver = self._driver
        if not driver.accepts_commands:
            driver.clients.reply(command.client, self.make_redirect(command.client, command.seq))
            return
        if type(command) is OpBatch:
            if not driver.progress_reporter.quorum_has_space and self._needs_disk_space(raw, command.ops):
                self._reject_disk_full(command)
                return
            driver.proposal_queue.charge(
                len(command.ops), compute_op_batch_cost(command) + len(raw) // BYTES_PER_COST_UNIT
            )
            driver.proposal_queue.propose()
            commands: list[Entry] = [command, *[None] * (len(command.ops) - 1)]
            driver.proposal_queue.submit(pad_op_batch(raw, command), commands, avoid_split=True)
            driver.host.flush_soon()
            return
        if self._stamp is not None:
            if self._time is not None and not self._time.cluster_clock.is_ready:
                text = f"node {driver.node} has just started and is waiting for clock readings from peers"
                driver.clients.reply(command.client, NoLeader(command.client, command.seq, RETRY_AFTER_MS, text))
                return
            try:
                raw, command = self._stamp(command)
            except Exception as error:
                driver.host.on_event(ApplicationFailed.from_exception("propose", error, command))
                driver.clients.reply(command.client, make_reply(command, FAILED))
                return
        driver.proposal_queue.add(raw, (command,))

    def make_redirect(self, client: ClientId | int, seq: int) -> Reply:
        """Build the reply for a request that this node cannot serve, naming the leader if it is known."""
        return self._driver.status.make_redirect(client, seq)

    def on_returned(self, returned: ReturnedBatch) -> None:
        """Reply to the clients of commands that the engine has rejected or abandoned."""
        driver = self._driver
        body, count = returned.batch.body, returned.batch.count
        decoded = driver.proposal_queue.pop_decoded(body)
        commands = driver.state.decoder.decode(wrap_in_array(body, count)) if decoded is None else decoded[0]
        verb = "leads" if driver.is_ordered else "serves"
        for command in commands:
            if command is None or command.client < 0:
                continue
            client, seq = command.client, command.seq
            reply: Reply
            if returned.proposed:
                reply = OutcomeUnknown(
                    client, seq, f"node {driver.node} no longer {verb}; retry the request with the same seq"
                )
            elif returned.reason == "overloaded":
                reply = RequestRejected(
                    client, seq, "overloaded", f"node {driver.node} has {driver.limits.proposals} requests in flight"
                )
            elif returned.reason == "disk-full" and driver.is_ordered:
                reply = RequestRejected(
                    client, seq, "disk-full", f"the disk of node {driver.node} is full; nothing was changed"
                )
            else:
                reply = self.make_redirect(client, seq)
            driver.clients.reply(client, reply)

    def _filter_for_low_space(self, body: Run, commands: Sequence[Command[Any]]) -> tuple[Run, Sequence[Command[Any]]]:
        """Reject the commands that need disk space, and return the rest."""
        accepted: list[tuple[bytes, Command[Any]]] = []
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            if self._needs_disk_space(raw, (command.op,)):
                self._reject_disk_full(command)
            else:
                accepted.append((raw, command))
        return b"".join([raw for raw, _ in accepted]), [command for _, command in accepted]

    def _needs_disk_space(self, raw: bytes, ops: Iterable[Any]) -> bool:
        """Return whether a command must be rejected while disk space is low.

        Size matters for every command, because even one that the application rejects is stored in the log.
        """
        reject_all = self._disk.free_bytes < ADMIN_RESERVE_BYTES or self._driver.now_ms < self.reject_until_ms
        return reject_all or len(raw) > LOW_SPACE_COMMAND_BYTES_MAX or any(map(self._may_grow_state, ops))

    def _may_grow_state(self, op: Any) -> bool:
        driver = self._driver
        try:
            return driver.state.application.may_grow_state(op)
        except Exception as error:
            driver.host.on_event(ApplicationFailed.from_exception("propose", error, op))
            return True

    def _reject_disk_full(self, command: Command[Any] | OpBatch[Any]) -> None:
        text = "the disks of a majority are nearly full; only reads and operations that free space are accepted"
        self._driver.clients.reply(command.client, RequestRejected(command.client, command.seq, "disk-full", text))
