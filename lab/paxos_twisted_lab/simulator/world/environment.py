"""The simulated world in which nodes and clients run."""

import random
from collections.abc import Mapping
from typing import Any

from paxos_twisted.checker.history import History
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted_lab.simulator.checks.invariants import StopChecker
from paxos_twisted_lab.simulator.checks.model import ReferenceModel
from paxos_twisted_lab.simulator.devices.scheduler import ObservedScheduler, Scheduler, VirtualClock
from paxos_twisted_lab.simulator.setup.applications import NEXT_FORMAT
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.setup.tuning import Tuning
from paxos_twisted_lab.simulator.tracing.message_trace import Tracer
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.world.membership import MembershipTracker
from paxos_twisted_lab.simulator.world.network import Host, SimNetwork
from paxos_twisted_lab.simulator.world.recorder import Recorder


def make_rng(seed: int | str, name: str) -> random.Random:
    """Create an independent random generator. String seeds are not affected by hash randomization."""
    return random.Random(f"{seed}/{name}")


class SimEnvironment:
    """Virtual time, randomness, the network and the observers of one run. It starts without nodes or clients."""

    def __init__(self, seed: int | str, spec: ClusterSpec, trace: Trace | None = None) -> None:
        self.seed = seed
        self.spec = spec
        recording = None if trace is None else trace.recording
        self.scheduler = Scheduler() if recording is None else ObservedScheduler()
        self.clock = VirtualClock(self.scheduler)
        """The reactor clock that simulated clients use."""
        self.tracer = Tracer(spec, self.scheduler, trace)
        application = spec.workload.make_application(NEXT_FORMAT)
        first_version = get_installed_versions(spec.workload.make_application(LATEST_FORMAT)).newest
        self.model = ReferenceModel(application, first_version)
        if spec.replays_elsewhere:
            self.model.start_journal()
        self.history: History[Any, Any] = History()
        self.stops = StopChecker()
        self.membership = MembershipTracker(spec, self.model, self.stops, self.tracer)
        self.hosts: dict[NodeId, Any] = {}
        """The hosts on the network."""
        self.recorder = None
        if recording is not None:
            assert isinstance(self.scheduler, ObservedScheduler)
            self.recorder = Recorder(recording, spec, self.scheduler, self.hosts, self.history, self.membership)
            self.tracer.trace_messages(self.recorder.on_line)
        self.network = SimNetwork(
            self.scheduler,
            self.make_rng("network"),
            spec.latency_ms,
            spec.limits.frame_bytes,
            self.tracer.on_text,
            self.recorder,
            wan=spec.wan,
        )
        self.unreachable: set[tuple[int, NodeId]] = set()
        """The (client index, node) pairs between which packets are dropped."""
        self.client_rng = self.make_rng("clients")

    def make_rng(self, name: str) -> random.Random:
        """Create a random generator that depends only on the seed and `name`."""
        return make_rng(self.seed, name)

    def get_tuning(self, node: NodeId, boot: int) -> Tuning:
        """Return a node's tuning values. With mixed tuning, every restart changes them."""
        spec = self.spec
        tuning = Tuning(spec.engine_settings, spec.snapshot_interval_slots, spec.uses_read_index)
        return tuning.vary(self.make_rng(f"tuning {node} {boot}")) if spec.has_mixed_tuning else tuning

    def add_hosts(self, hosts: Mapping[NodeId, Host]) -> None:
        """Connect all hosts to the network. Call this only once."""
        self.hosts.update(hosts)
        self.network.add_hosts(hosts)
