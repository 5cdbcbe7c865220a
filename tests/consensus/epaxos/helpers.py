"""EPaxos invariants and shortcuts for the engine harness."""

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.consensus.engine import ReturnedBatch
from paxos_twisted.consensus.epaxos import Settings
from paxos_twisted.consensus.epaxos.instance import InstanceId, covers
from paxos_twisted.consensus.epaxos.interference import AccessSet, make_footprint_decoder, merge_accesses
from paxos_twisted.consensus.epaxos.messages import COMMITTED
from paxos_twisted.consensus.settings import TICK_MS
from tests.consensus.harness import EngineCluster

SETTINGS = Settings(
    heartbeat_ms=40,
    delay_ms=200,
    delta_ms=40,
    retransmit_timeout_ms=60,
    recovery_timeout_ms=200,
    catch_up_ms=40,
    execution_stall_timeout_ms=300,
)

_footprints = make_footprint_decoder(Bank())


class EPaxosCluster(EngineCluster):
    """A cluster that also checks committed instances for agreement and visibility after every step."""

    def __init__(self, size: int, seed: int = 0, settings: Settings = SETTINGS) -> None:
        self.decided: dict[InstanceId, tuple[bytes, tuple[int, ...], int]] = {}
        """The `(commands, deps, seq)` of each committed instance."""
        self.proposed: list[bytes] = []
        self._accesses: dict[InstanceId, AccessSet] = {}
        super().__init__("epaxos", size, settings, seed)

    @property
    def returned(self) -> list[ReturnedBatch]:
        return [returned for host in self.hosts.values() for returned in host.returned]

    def check(self, node: int) -> None:
        super().check(node)
        for instance in self[node].instances:
            if instance.status < COMMITTED:
                continue
            value = (instance.value[0], instance.deps, instance.seq)
            expected = self.decided.setdefault(instance.id, value)
            assert expected == value, f"agreement: {instance.id} is {value} on node {node}, expected {expected}"
            if instance.id in self._accesses:
                continue
            access = merge_accesses(_footprints(*instance.value))
            for other_id, other_access in self._accesses.items():
                deps = self.decided[other_id][1]
                is_ordered = covers(deps, *instance.id) or covers(instance.deps, *other_id)
                assert is_ordered or not access.interferes(other_access), (
                    f"visibility: {instance.id} {instance.deps} and {other_id} {deps} interfere but are unordered"
                )
            self._accesses[instance.id] = access

    def propose(self, node: int, *commands: bytes) -> None:
        """Submit commands if the replica is serving."""
        if node in self.running and self[node].accepts_proposals:
            self.proposed += commands
            self.submit(node, *commands)

    def start_all(self) -> None:
        """Start the replicas that are down."""
        for node in self.ids:
            if node not in self.running:
                self.start(node)

    def warm_up(self) -> None:
        """Run until all replicas are serving."""
        self.run_until(lambda: all(self[node].is_serving for node in self.ids), 1000)

    def settle(self, limit_ms: int = 8000) -> None:
        """Run until the live replicas have executed every known instance."""
        self.run(TICK_MS)
        self.run_until(self._is_settled, limit_ms)

    def _is_settled(self) -> bool:
        engines = [self[node] for node in self.running]
        return len({engine.instances.executed for engine in engines}) == 1 and all(
            engine.pending_count == 0 and engine.instances.executed == engine.instances.highest for engine in engines
        )
