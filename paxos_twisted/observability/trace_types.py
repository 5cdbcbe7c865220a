"""A line of a node's story, as it travels from the node to whoever watches."""

from typing import Final

import msgspec

DECIDED: Final = "decided"
FAULT: Final = "fault"
CHANGE: Final = "change"
READ: Final = "read"
"""Only simulated clusters tell these: what is done to processes and links; to disks, clocks and users; and reads."""


class Line(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a node said, decided or went through."""

    time_ns: int
    """Since 1970, by the node's clock."""
    node: int
    """Who speaks, or to whom it happens."""
    kind: str
    """The message (Prepare, Promise …), the event as /events calls it, DECIDED or FAULT."""
    text: str
    """For people."""
    to: tuple[int, ...] = ()
    """Who is spoken to."""
    replica: int = -1
    """With EPaxos: of the instance (replica, slot)."""
    slot: int = -1
    """The first slot that it is about; -1: none."""
    count: int = 0
    is_open: bool = False
    """It is about all slots from `slot` on."""
    clients: tuple[str, ...] = ()
    """Whose commands are in it, by the first digits of their ids."""

    @property
    def time_ms(self) -> int:
        """As films count."""
        return self.time_ns // 1_000_000

    def is_about(self, slot: str) -> bool:
        """Whether it is about a slot; with EPaxos about an instance, such as 0.4."""
        replica, _, number = slot.rpartition(".")
        if self.slot < 0 or not number.isdecimal() or str(self.replica) != (replica or "-1"):
            return False
        return self.slot <= int(number) and (self.is_open or int(number) < self.slot + self.count)


class Story(msgspec.Struct, frozen=True):
    """What a node tells whoever watches it, see `paxos_twisted.server.web.trace_stream`."""

    watch: str = ""
    """Another one after a restart of the node, or when nobody has watched for a while."""
    told: int = 0
    """Lines since the watch began."""
    now_ns: int = 0
    """When this was told. Everything before it is told."""
    lines: tuple[Line, ...] = ()
    """The newest of those since the last question."""
