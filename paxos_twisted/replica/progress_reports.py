"""What nodes tell each other once a second: the end of their log, their digest, their room, and their date."""

from typing import TYPE_CHECKING

from paxos_twisted.common.limits import DISK_RESERVE_BYTES
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.events import StateDiverged
from paxos_twisted.consensus.state_transfer import Progress
from paxos_twisted.replica.cluster_clock import AgreedTime
from paxos_twisted.replica.interfaces import Disk

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver

PROGRESS_MS = 1000
"""Time between two Progress messages."""


class Reports:
    """Sends those of this node, and knows what the others have said.

    Args:
        date: changes of users need it, whatever the application is.
    """

    def __init__(self, driver: "Driver", disk: Disk, others: tuple[NodeId, ...], date: AgreedTime | None) -> None:
        self.has_room = True
        """The disk has space for more than what makes room: see DISK_RESERVE_BYTES."""
        self._driver = driver
        self._disk = disk
        self._others = others
        self._date = date
        self._full_peers: set[NodeId] = set()  # those that said that theirs has none
        self._sent_ms = 0

    @property
    def may_grow(self) -> bool:
        """A majority has room on its disks. Otherwise only what makes room is taken, and reads: where all disks are
        full nobody could read or delete any more."""
        members = len(self._driver.addresses)
        without_room = len(self._full_peers) + (not self.has_room)
        return members - without_room > members // 2

    def soon(self) -> None:
        """Send one at the next tick."""
        self._sent_ms = -PROGRESS_MS

    def on_tick(self, now_ms: int) -> None:
        """Send one if it is time, or if the room on the disk has come or gone."""
        driver = self._driver
        has_room = self._disk.room_bytes >= DISK_RESERVE_BYTES + driver.snapshots.reserve_bytes
        if now_ms - self._sent_ms >= PROGRESS_MS or has_room is not self.has_room:
            self.has_room = has_room
            self._sent_ms = now_ms
            digest, last = driver.digest, driver.writes.durable_record
            date_ms = 0 if self._date is None else self._date.own_ms
            progress = Progress(driver.node, last, digest.slot, digest.digest, digest.coverage, has_room, date_ms)
            driver.network.send(self._others, progress)

    def on_progress(self, progress: Progress) -> None:
        """Take that of a peer."""
        driver = self._driver
        if driver.digest.contradicts(progress):
            driver.shell.on_event(StateDiverged(progress.sender, progress.slot))
        driver.participation.on_progress(progress.sender, progress.last)
        (self._full_peers.discard if progress.has_room else self._full_peers.add)(progress.sender)
        self.hear_date(progress)

    def hear_date(self, progress: Progress) -> None:
        """Take only the date from it."""
        if self._date is not None and progress.date_ms:
            self._date.hear(progress.sender, progress.date_ms)
