"""Wiring of a replica's components, shared by the server and the simulator."""

from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.interfaces import NO_OBSERVERS, ReplicaIO, ReplicaObservers
from paxos_twisted.statemachine.replicated_state import ReplicatedState


def build_replica(
    config: ReplicaConfig,
    recovered: RecoveredState,
    state: ReplicatedState,
    io: ReplicaIO,
    observers: ReplicaObservers = NO_OBSERVERS,
) -> Driver:
    """Build the components of a replica for one epoch, and return their driver.

    Args:
        config: The replica's settings.
        recovered: The engine and the other contents of the data directory.
        state: The replicated state, restored from the durable snapshot.
        io: The disk, network, clocks and runtime.
        observers: Optional receivers of measurements and applied commands.
    """
    fields = {
        name: getattr(group, name) for group in (config, recovered, io, observers) for name in group.__struct_fields__
    }
    return Driver(state=state, **fields)
