"""A custom application for version 0.5.0, with a helper whose name later became that of a hook."""

from paxos_twisted.api import Application, Table, command


class Plans(Application):
    name = "plans"

    def __init__(self) -> None:
        self.upgrades = Table("upgrades", int, int)

    def on_upgrade(self) -> None:
        self.upgrades[len(self.upgrades)] = 1

    @command
    def upgrade(self) -> int:
        self.on_upgrade()
        return len(self.upgrades)
