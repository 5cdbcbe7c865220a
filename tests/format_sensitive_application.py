"""A custom application that loads in every supported release, and does what their formats treat differently.

Old and new nodes must store the same rows until the upgrade is finalized.
"""

from contextlib import suppress
from enum import Enum

from paxos_twisted.api import Application, Record, Rejected, Table, Topics, command, query


class Kind(Enum):
    FEE = "fee"


class Entry(Record):
    value: int


class WideEntry(Entry):
    note: str = ""


def descend(depth: int) -> int:
    return descend(depth - 1) + 1 if depth else 0


class Sensitive(Application):
    name = "sensitive"

    def __init__(self) -> None:
        # Snapshots number the tables in the order of their assignment, which differs from that of their creation.
        entries = Table("entries", str, Entry)
        self.totals = Table("totals", str, int)
        self.entries = entries
        self.inboxes = Topics("inboxes", Entry, keep=3)

    @command
    def increment(self) -> int:
        value = self.totals["counter"] = self.totals.get("counter", 0) + 1
        with suppress(Rejected):
            self.attempt(value)
        with suppress(TypeError):
            self.totals[Kind.FEE] = value  # type: ignore[index]
        with suppress(TypeError):
            self.entries["truncated"] = WideEntry(value, "lost")
        self.totals["position"] = self.inboxes["ann"].positions.stop
        self.inboxes["ann"].publish(Entry(value))
        del self.inboxes["ann"]
        self.context.schedule(self.context.now_ms, Sensitive.remember, value)
        return value

    @command
    def attempt(self, value: int) -> None:
        self.totals["attempt"] = value + descend(20)
        raise Rejected("always")

    @command(internal=True)
    def remember(self, value: int) -> None:
        self.entries["remembered"] = Entry(value)

    @query
    def read(self) -> int:
        return self.totals.get("counter", 0)
