"""Handling of client commands, which are queued for proposal, rejected or redirected."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from paxos_twisted.common.limits import BYTES_PER_PRICE, ORDERS_ROOM_BYTES, SHORT_COMMAND_BYTES
from paxos_twisted.common.types import NO_NODE, ClientId
from paxos_twisted.consensus.engine import DiskState, Returned
from paxos_twisted.protocol.client import NoLeader, Redirect, Refused, Reply, Unknown, reply_to
from paxos_twisted.protocol.command import Command, Run, Series, array_of, as_run, split_run
from paxos_twisted.replica.apply_queue import series_price
from paxos_twisted.replica.interfaces import Disk
from paxos_twisted.replica.proposal_queue import Entry
from paxos_twisted.replica.proposer_time import ProposerTime
from paxos_twisted.statemachine.failures import ApplicationFailed, failure_text
from paxos_twisted.statemachine.sessions import FAILED

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver

RETRY_AFTER_MS = 10
"""Retry delay suggested to clients while there is no leader: about the duration of an election."""


class Reception:
    """The client-facing part of the driver, responsible for commands until they are decided.

    Args:
        driver: The owning driver.
        disk: Provides the amount of free space.
        time: The timestamp source, or None if the application does not use time.
    """

    def __init__(self, driver: "Driver", disk: Disk, time: ProposerTime | None) -> None:
        self.refuses_until_ms = 0
        """Time until which commands are rejected, while disk space is low and a node is taking a snapshot."""
        self._driver = driver
        self._disk = disk
        self._time = time
        self._stamp = time.stamp if time is not None and time.stamps else None

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], price: int = 0) -> None:
        """Handle a batch of commands, enqueuing it as a whole when possible."""
        driver = self._driver
        takes_commands = driver.takes_commands
        if takes_commands and not driver.reports.may_grow:
            body, commands = self._without_growth(body, commands)
            if not commands:
                return
        if takes_commands:
            driver.intake.count_price(len(commands), price or len(commands))
        if self._stamp is None and takes_commands and driver.intake.fits(body):
            driver.intake.add(body, commands)
            return
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            self.on_request(raw, command)

    def on_request(self, raw: bytes, command: Command[Any] | Series[Any]) -> None:
        """Handle a single request. This is the path for operation batches, timestamps and redirects."""
        driver = self._driver
        if not driver.takes_commands:
            driver.clients.reply(command.client, self.direction(command.client, command.seq))
            return
        if type(command) is Series:
            if not driver.reports.may_grow and self._needs_room(raw, command.ops):
                self._refuse_growth(command)
                return
            driver.intake.count_price(len(command.ops), series_price(command) + len(raw) // BYTES_PER_PRICE)
            driver.intake.propose()
            commands: list[Entry] = [command, *[None] * (len(command.ops) - 1)]
            driver.intake.hand_over(as_run(raw, command), commands, is_whole=True)
            driver.shell.flush_soon()
            return
        if self._stamp is not None:
            if self._time is not None and not self._time.date.is_known:
                text = f"node {driver.node} has just started, and does not know yet what date it is"
                driver.clients.reply(command.client, NoLeader(command.client, command.seq, RETRY_AFTER_MS, text))
                return
            try:
                raw, command = self._stamp(command)
            except Exception as error:
                driver.shell.on_event(ApplicationFailed("propose", failure_text(error, command)))
                driver.clients.reply(command.client, reply_to(command, FAILED))
                return
        driver.intake.add(raw, (command,))

    def direction(self, client: ClientId | int, seq: int) -> Reply:
        """Build the reply for a request that this node cannot serve, naming the leader if it is known."""
        driver = self._driver
        leader = driver.leader
        client = ClientId(client)
        is_full = driver.disk_state is DiskState.FULL
        if not driver.participation.takes_part:
            return NoLeader(client, seq, RETRY_AFTER_MS, driver.participation.problem())
        if leader in (driver.node, NO_NODE):
            if not driver.is_ordered:  # Another replica may be able to serve.
                why = "its disk is full" if is_full else "ask another one"
                return NoLeader(client, seq, RETRY_AFTER_MS, f"node {driver.node} cannot serve now; {why}")
            if is_full:
                return Refused(client, seq, "disk-full", f"the disk of node {driver.node} is full; nothing was changed")
            return NoLeader(client, seq, RETRY_AFTER_MS, f"node {driver.node} knows no leader at the moment")
        return Redirect(client, seq, leader, driver.addresses[leader])

    def hand_back(self, returned: Returned) -> None:
        """Reply to the clients of commands that the engine has rejected or abandoned."""
        driver = self._driver
        body, count = returned.batch.body, returned.batch.count
        decoded = driver.intake.take_decoded(body)
        commands = driver.state.decoder.decode(array_of(body, count)) if decoded is None else decoded[0]
        verb = "leads" if driver.is_ordered else "serves"
        for command in commands:
            if command is None or command.client < 0:
                continue
            client, seq = command.client, command.seq
            answer: Reply
            if returned.proposed:
                answer = Unknown(
                    client, seq, f"node {driver.node} no longer {verb}; repeat the request, with the same seq"
                )
            elif returned.reason == "overloaded":
                answer = Refused(
                    client, seq, "overloaded", f"node {driver.node} has {driver.limits.proposals} requests under way"
                )
            elif returned.reason == "disk-full" and driver.is_ordered:
                answer = Refused(
                    client, seq, "disk-full", f"the disk of node {driver.node} is full; nothing was changed"
                )
            else:
                answer = self.direction(client, seq)
            driver.clients.reply(client, answer)

    def _without_growth(self, body: Run, commands: Sequence[Command[Any]]) -> tuple[Run, Sequence[Command[Any]]]:
        """Reject the commands that need disk space, and return the rest."""
        kept: list[tuple[bytes, Command[Any]]] = []
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            if self._needs_room(raw, (command.op,)):
                self._refuse_growth(command)
            else:
                kept.append((raw, command))
        return b"".join([raw for raw, _ in kept]), [command for _, command in kept]

    def _needs_room(self, raw: bytes, ops: Iterable[Any]) -> bool:
        """Return whether a command must be rejected while disk space is low.

        Size matters for every command, because even one that the application rejects is stored in the log.
        """
        is_tight = self._disk.room_bytes < ORDERS_ROOM_BYTES or self._driver.now_ms < self.refuses_until_ms
        return is_tight or len(raw) > SHORT_COMMAND_BYTES or any(map(self._grows, ops))

    def _grows(self, op: Any) -> bool:
        driver = self._driver
        try:
            return driver.state.application.grows(op)
        except Exception as error:
            driver.shell.on_event(ApplicationFailed("propose", failure_text(error, op)))
            return True

    def _refuse_growth(self, command: Command[Any] | Series[Any]) -> None:
        text = "the disks of a majority are nearly full: reads go on, and what makes room"
        self._driver.clients.reply(command.client, Refused(command.client, command.seq, "disk-full", text))
