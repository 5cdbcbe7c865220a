# counter.py
from paxos_twisted.api import Application, Table, command, query


class Counter(Application):
    def __init__(self) -> None:
        self.totals = Table("totals", str, int)

    @command
    def add(self, name: str, by: int = 1) -> int:
        self.totals[name] = self.totals.get(name, 0) + by
        return self.totals[name]

    @query
    def read(self, name: str) -> int:
        return self.totals.get(name, 0)
