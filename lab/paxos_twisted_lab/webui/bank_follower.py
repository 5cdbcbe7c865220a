"""Tracking of the bank cluster in a directory, which may start, fail or be replaced at any time."""

from collections.abc import Callable
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

import msgspec
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from paxos_twisted.admin.admin_client import select_current
from paxos_twisted.admin.consistency_check import is_available
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.config.config import Config
from paxos_twisted_client.exceptions import PaxosError, UnavailableError
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.webui.bank_connection import BankConnection
from paxos_twisted_lab.webui.cluster import open_cluster

POLL_INTERVAL_S: Final = 0.5
"""The pause between two polls of the nodes' status, which is not client traffic."""


class BankState(StrEnum):
    """What is known about the bank."""

    UNKNOWN = "unknown"
    """The first poll has not ended."""
    ABSENT = "absent"
    """The directory has no usable bank cluster."""
    UNAVAILABLE = "unavailable"
    """No node can serve clients."""
    STALE = "stale"
    """The cluster is available, but may have applied writes that the balances lack."""
    CONFIRMED = "confirmed"
    """The balances include every write up to the last poll."""


class Position(msgspec.Struct, frozen=True):
    """A point in the history of a cluster."""

    incarnation: str
    slot: int


class BankFollower:
    """A poller that keeps a connection to the directory's current cluster, and its balances up to date.

    Args:
        directory: The cluster directory.
        reactor: The reactor for timers and clients.
        needs_balances: Returns whether anybody is looking at the balances. They are not read otherwise.
        on_polled: Called after each poll.
    """

    def __init__(
        self, directory: Path, reactor: Any, needs_balances: Callable[[], bool], on_polled: Callable[[], None]
    ) -> None:
        self._directory = directory
        self._reactor = reactor
        self._needs_balances = needs_balances
        self._on_polled = on_polled
        self._applied_slot: int = NO_SLOT
        self.state = BankState.UNKNOWN
        self.problem = ""
        """The reason for the state `ABSENT`, or for `STALE` if a read has failed."""
        self.connection: BankConnection | None = None
        """The clients, or None until a node has named its incarnation. They are kept during an outage."""

    @property
    def position(self) -> Position | None:
        """The latest slot that a node has reported, or None if there is no connection."""
        return None if self.connection is None else Position(self.connection.incarnation, self._applied_slot)

    @property
    def is_available(self) -> bool:
        """Whether a node could serve clients at the last poll."""
        return self.state in (BankState.STALE, BankState.CONFIRMED)

    async def run(self) -> None:
        """Follow the cluster until canceled."""
        try:
            while True:
                await self._poll()
                self._on_polled()
                await deferLater(self._reactor, POLL_INTERVAL_S)
        finally:
            await self._disconnect()
            self._on_polled()  # After an unexpected error, the pages must not go on showing confirmed balances.

    async def _poll(self) -> None:
        try:
            config, statuses = await deferToThread(_fetch_statuses, self._directory)
            await self._follow_incarnation(config, statuses)
        except (ValueError, OSError, ClusterError) as error:
            await self._disconnect()
            self._enter(BankState.ABSENT, str(error))
            return
        ready = [status for status in statuses if status.ready]
        if self.connection is None or not is_available(ready):
            self._enter(BankState.UNAVAILABLE)
        elif self.connection.are_balances_current(self._applied_slot):
            self._enter(BankState.CONFIRMED)
        elif self._needs_balances():
            await self._read_balances(self.connection)
        else:
            self._enter(BankState.STALE)

    async def _read_balances(self, connection: BankConnection) -> None:
        try:
            await connection.read_balances(self._applied_slot)
        except UnavailableError:
            self._enter(BankState.UNAVAILABLE)
        except PaxosError as error:
            self._enter(BankState.STALE, str(error))
        else:
            self._enter(BankState.CONFIRMED)

    async def _follow_incarnation(self, config: Config, statuses: list[NodeStatus]) -> None:
        """Replace the connection if the nodes belong to another cluster or have moved, and note their progress."""
        incarnation = max((status.incarnation for status in statuses), default="")
        if not incarnation:
            return
        current = self.connection
        if current is None or (current.incarnation, current.config.nodes) != (incarnation, config.nodes):
            await self._disconnect()
            connection = BankConnection(config, incarnation)
            await connection.open(self._reactor)
            self.connection = connection
        self._applied_slot = max(
            self._applied_slot, *(status.applied for status in statuses if status.incarnation == incarnation)
        )

    async def _disconnect(self) -> None:
        connection = self.connection
        if connection is not None:
            self.connection = None
            self._applied_slot = NO_SLOT
            self._enter(BankState.UNAVAILABLE)
            await connection.close()

    def _enter(self, state: BankState, problem: str = "") -> None:
        self.state = state
        self.problem = problem


def _fetch_statuses(directory: Path) -> tuple[Config, list[NodeStatus]]:
    """Return the cluster's configuration and the statuses of its reachable nodes. This blocks.

    Raises:
        ValueError: There is no cluster, or it does not run the bank.
    """
    cluster = open_cluster(directory)
    application = cluster.config.shared.application
    if application != Bank.name:
        raise ValueError(
            f"This cluster runs {application}, not the bank. Start a bank cluster with "
            "paxoscluster up --dir clusters/bank, and then run paxoscluster ui --dir clusters/bank."
        )
    return cluster.config, list(select_current(cluster.statuses()).values())
