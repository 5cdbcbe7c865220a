"""The custom application of the recorded data. Its commands have other effects under each flag of `rules.Rules`.

The recordings contain the fingerprint of this code, so it must never change. To exercise a new rule, add a version.
"""

from contextlib import suppress
from enum import Enum

from paxos_twisted.api import Application, Record, Rejected, Table, Topics, command

YEAR_2200_MS = 7_258_118_400_000


class Kind(Enum):
    FEE = "fee"


class Entry(Record):
    value: int


class WideEntry(Entry):
    note: str = ""


class AllRules(Application):
    name = "all_rules"

    def __init__(self) -> None:
        # Snapshots number the tables in the order of their assignment, which differs from that of their creation.
        entries = Table("entries", str, Entry)
        self.totals = Table("totals", str, int)
        self.entries = entries
        self.padding = Table("padding", int, bytes)
        self.inboxes = Topics("inboxes", Entry, keep=3)
        rates = Table("rates", str, int)
        rates["eur"] = 2
        self.get_rates = lambda: rates

    def add(self, name: str, amount: int = 1) -> None:
        self.totals[name] = self.totals.get(name, 0) + amount

    def on_upgrade(self) -> None:
        """Act as a helper in format 8, and also as a hook in later ones (`runs_upgrade_hooks`)."""
        self.add("hook calls")

    @command
    def call_hook(self) -> None:
        self.on_upgrade()

    @command
    def store_inexactly(self) -> None:
        """Exercise `stores_values_exactly`."""
        with suppress(TypeError):
            self.totals[Kind.FEE] = 1
        with suppress(TypeError):
            self.entries["truncated"] = WideEntry(1, "lost")

    @command
    def write_to_local_table(self) -> None:
        """Exercise `isolates_methods`."""
        with suppress(RuntimeError):
            Table("scratch", int, int)[1] = 1
            self.add("local writes")

    @command
    def use_indirect_table(self) -> None:
        """Exercise `replicates_indirect_tables`. Format 8 does not restore the table, so its row stays as it is."""
        self.add("paid", self.get_rates().get("eur", 0))

    @command
    def reverse(self) -> None:
        """Exercise `has_new_operations`."""
        with suppress(TypeError):
            self.add("reversed rows", len(list(reversed(self.totals))))

    @command
    def call_rejected_command(self) -> None:
        """Exercise `has_savepoints`."""
        with suppress(Rejected):
            self.attempt()

    @command
    def attempt(self) -> None:
        self.add("attempts")
        raise Rejected("always")

    @command
    def read_empty_topic(self) -> None:
        """Exercise `continues_positions`."""
        self.inboxes["kept"].publish(Entry(1))
        self.inboxes["deleted"].publish(Entry(2))
        del self.inboxes["deleted"]
        self.add("positions", self.inboxes["deleted"].positions.stop)

    @command(permissions="timers")
    def set_timers(self, value: int) -> None:
        """Exercise `charges_timers` with a timer that is due at once. The other one stays in the state."""
        self.context.schedule(self.context.now_ms, AllRules.remember, value)
        self.context.schedule(YEAR_2200_MS, AllRules.remember, value)

    @command(internal=True)
    def remember(self, value: int) -> None:
        self.entries[f"timer {value}"] = Entry(value)

    @command(permissions="timers", grows=False)
    def has_remembered(self, value: int) -> bool:
        return f"timer {value}" in self.entries

    @command
    def pad(self) -> None:
        """Store over a MiB in few rows, which exhausts a quota only with `measures_rows`."""
        for index in range(30):
            self.padding[index] = bytes(50_000)

    @command
    def grow(self) -> None:
        self.add("writes with padding")

    @command(grows=False)
    def remove_padding(self) -> None:
        self.padding.clear()

    @command(permissions="doc {team}/{name}")
    def edit(self, team: str, name: str) -> None:
        """Exercise `separates_permissions`, given a team whose name has a slash."""
        self.add(f"edits of {team} {name}")
