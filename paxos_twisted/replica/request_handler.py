"""What becomes of the commands of clients: they are taken in, refused, or sent elsewhere."""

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
"""What clients are told to wait while there is no leader: about as long as an election takes after a crash."""


class Reception:
    """The side of a driver that faces clients, until their commands are decided.

    Args:
        time: None where the application knows no dates.
    """

    def __init__(self, driver: "Driver", disk: Disk, time: ProposerTime | None) -> None:
        self.refuses_until_ms = 0
        """On nearly full disks, while some node takes a snapshot."""
        self._driver = driver
        self._disk = disk
        self._time = time
        self._stamp = time.stamp if time is not None and time.stamps else None

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], price: int = 0) -> None:
        """Usually all of them join those that wait for the next run."""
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
        """One by one: a series, a command that gets a date, or one that must go elsewhere."""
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
        """Where `client` should go instead: Redirect, or NoLeader when this node knows nobody who takes commands."""
        driver = self._driver
        leader = driver.leader
        client = ClientId(client)
        is_full = driver.disk_state is DiskState.FULL
        if not driver.participation.takes_part:
            return NoLeader(client, seq, RETRY_AFTER_MS, driver.participation.problem())
        if leader in (driver.node, NO_NODE):
            if not driver.is_ordered:  # others may well serve
                why = "its disk is full" if is_full else "ask another one"
                return NoLeader(client, seq, RETRY_AFTER_MS, f"node {driver.node} cannot serve now; {why}")
            if is_full:
                return Refused(client, seq, "disk-full", f"the disk of node {driver.node} is full; nothing was changed")
            return NoLeader(client, seq, RETRY_AFTER_MS, f"node {driver.node} knows no leader at the moment")
        return Redirect(client, seq, leader, driver.addresses[leader])

    def hand_back(self, returned: Returned) -> None:
        """Tell the clients of commands that this node no longer drives what it knows of them, and where to go."""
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
        """Refuse those that need room, and return the others."""
        kept: list[tuple[bytes, Command[Any]]] = []
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            if self._needs_room(raw, (command.op,)):
                self._refuse_growth(command)
            else:
                kept.append((raw, command))
        return b"".join([raw for raw, _ in kept]), [command for _, command in kept]

    def _needs_room(self, raw: bytes, ops: Iterable[Any]) -> bool:
        """Whether a command is too much for nearly full disks. Even one that is turned down later stands in the log."""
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
