"""Primary-backup shortcuts for the engine harness."""

from paxos_twisted.consensus.primary_backup import PrimaryBackup, Settings
from tests.consensus.harness import WHOLE_LOG, EngineCluster

SETTINGS = Settings(
    alpha=8, heartbeat_ms=60, delay_ms=300, delta_ms=60, phase1_ms=100, phase2_ms=100, catch_up_ms=60, disk_slow_ms=600
)


class PrimaryBackupCluster(EngineCluster):
    """A cluster that tracks its primary and the acknowledged commands."""

    def __init__(self, size: int, seed: int = 0, settings: Settings = SETTINGS) -> None:
        self.acknowledged = 0
        """The number of slots that a primary has delivered, and therefore acknowledged to clients."""
        self._command_count = 0
        super().__init__("primary-backup", size, settings, seed)
        self.deliver_all()

    @property
    def committed(self) -> list[bytes]:
        """The commands committed by any node, indexed by slot."""
        return self.orders[WHOLE_LOG]

    @property
    def primary(self) -> PrimaryBackup | None:
        """The active primary with the highest view number, or None."""
        serving = [self[node] for node in self.running if self[node].accepts_proposals]
        return max(serving, key=lambda engine: engine.round, default=None)

    def check(self, node: int) -> None:
        super().check(node)
        if self[node].accepts_proposals:
            self.acknowledged = max(self.acknowledged, len(self.hosts[node].applied))

    def kill(self, node: int) -> None:
        """Crash a node, and let its peers react."""
        self.crash(node)
        self.deliver_all()

    def restart(self, node: int) -> None:
        """Start a node, and let its peers react."""
        self.start(node)
        self.deliver_all()

    def propose(self, node: int, count: int = 1) -> list[bytes]:
        """Submit `count` unique three-byte commands, and return them."""
        first, self._command_count = self._command_count + 1, self._command_count + count
        commands = [b"\xcd" + number.to_bytes(2) for number in range(first, first + count)]
        self.submit(node, *commands)
        return commands

    def is_converged(self) -> bool:
        """Return whether all nodes are in the view and agree on the primary and commit point."""
        primary = self.primary
        return (
            primary is not None
            and set(primary.view.members) == set(self.ids)
            and all(self[node].adu == primary.adu and self[node].leader == primary.node for node in self.ids)
        )
