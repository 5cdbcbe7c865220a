"""A simulated cluster with its nodes, network, clients and invariant checkers. The seed determines the run.

For example::

    cluster = SimCluster(seed=7, spec=ClusterSpec(nodes=3))
    cluster.start()
    cluster.run(1000)  # Virtual milliseconds.
    cluster.kill(cluster.leader())
    cluster.finish()  # Heal all faults and run the final checks.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import msgspec

from paxos_twisted.common.limits import CLOCK_SKEW_TOLERANCE_MS
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.observability.traces.trace_types import Transition
from paxos_twisted.replica.clocks.cluster_clock import SYNC_TIMEOUT_MS
from paxos_twisted.replica.durability.join_guard import JoinState
from paxos_twisted.server.peers.faults import FaultLayer, FaultRule
from paxos_twisted.statemachine.optional import HasDeadlines
from paxos_twisted.statemachine.tables.table import ShardedTable
from paxos_twisted_lab.simulator.checks.invariants import InvariantError, Invariants
from paxos_twisted_lab.simulator.checks.linearizability import check_order
from paxos_twisted_lab.simulator.checks.model import ModelError
from paxos_twisted_lab.simulator.devices.disk import DEFAULT_FREE_BYTES, SimDisk
from paxos_twisted_lab.simulator.devices.scheduler import START_UNIX_MS
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.setup.tuning import TIMEOUT_FACTOR_MAX
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.world.admin import Operator
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.environment import SimEnvironment
from paxos_twisted_lab.simulator.world.instrumented import InstrumentedState
from paxos_twisted_lab.simulator.world.network import CONNECTION_TIMEOUT_MS
from paxos_twisted_lab.simulator.world.node import SimNode

EVENTS_MAX = 400_000
"""The event limit of a run. Exceeding it indicates a livelock and counts as a liveness violation."""

SKIP_MS_MAX = 366 * 86_400_000
"""The longest time that a swarm run skips at once."""

RESTART_DELAY_MS = 1000
"""The time after which systemd restarts a node that has exited."""

RECOVERY_ROUND_TRIPS = 30
"""The round trips that a recovery may take: for connecting and joining, competing elections and a few commits."""

SLOT_BYTES = 100
"""An upper estimate of a slot's share of the log and the snapshot."""

PROBE_PROFILE = WorkloadProfile(requests=3, think_ms=1, timeout_ms=300, restart_share=0)
"""The workload of the client that verifies availability after healing. A crash would abandon its requests."""


class SimCluster:
    """The nodes, network and clients of one deterministic simulation run."""

    def __init__(self, seed: int | str, spec: ClusterSpec, trace: Trace | None = None) -> None:
        self.spec = spec
        self.env = env = SimEnvironment(seed, spec, trace)
        self.nodes = {node: SimNode(node, env) for node in spec.ids}
        env.add_hosts(self.nodes)
        self.operator = Operator(env, self.nodes)
        self.clients: list[SimClient] = []
        self.slowest_rate = 1.0
        """The lowest clock rate that any node has had."""
        self.is_healed = False
        self._kept_down: set[NodeId] = set()
        self._rules: list[FaultRule] = []
        # Shortcuts for scenarios.
        self.ids = spec.ids
        self.adapter = spec.adapter
        self.workload = spec.workload
        self.settings = spec.engine_settings
        self.scheduler = env.scheduler
        self.network = env.network
        self.unreachable = env.unreachable
        self.model = env.model
        self.history = env.history
        self.tracer = env.tracer
        self.membership = env.membership
        self.banned = env.membership.banned
        self.stops = env.stops
        self.make_rng = env.make_rng
        self.stops.on_allowed_stop = self._restart_if_fenced

    # Setup

    def start(self) -> None:
        """Schedule all nodes to start within the next 20 ms."""
        rng = self.make_rng("start")
        for node in self.nodes.values():
            self.scheduler.after(int(rng.random() * 20), partial(_start_if_down, node))

    def add_clients(
        self, count: int, profile: WorkloadProfile | None = None, start_ms: int = 0, name: str = ""
    ) -> list[SimClient]:
        """Add and return clients that start in `start_ms` and authenticate as the user `name`."""
        added = []
        for _ in range(count):
            client = SimClient(len(self.clients), self.env, profile or WorkloadProfile(), name)
            client.start(start_ms + int(self.env.client_rng.random() * 30))
            self.clients.append(client)
            added.append(client)
        return added

    # Running

    def run(self, ms: int) -> None:
        """Advance virtual time by `ms` milliseconds."""
        self.scheduler.run(self.scheduler.now_ms + ms, EVENTS_MAX)
        self._check_event_limit()

    def run_until(self, condition: Callable[[], bool], timeout_ms: int, description: str) -> int:
        """Run until `condition` holds, and return the elapsed virtual milliseconds.

        Raises:
            InvariantError: The condition does not hold within `timeout_ms`, which is a liveness violation.
        """
        start = self.scheduler.now_ms
        step = self.scheduler.step
        end = start + timeout_ms
        last_checked_ms = -1
        while True:
            if self.scheduler.now_ms != last_checked_ms:  # Evaluate at most once per virtual millisecond.
                last_checked_ms = self.scheduler.now_ms
                if condition():
                    return last_checked_ms - start
            if not step(end):
                raise InvariantError(
                    "liveness", f"timed out after {timeout_ms} ms waiting until {description}. {describe(self)}"
                )
            self._check_event_limit()

    @property
    def unix_ms(self) -> int:
        """The true time that an application sees, in Unix milliseconds."""
        return START_UNIX_MS + self.scheduler.now_ms + self.scheduler.skipped_ms

    def skip_to_timer(self, limit_ms: int = SKIP_MS_MAX) -> None:
        """Advance an `Application`'s time to its next timer, or by `limit_ms` if that is less. Nodes do not notice."""
        application = self.model.application
        due = application.due_operations(self.unix_ms + limit_ms) if isinstance(application, HasDeadlines) else ()
        self.scheduler.skipped_ms += max(due[0].at_ms - self.unix_ms if due else limit_ms, 0)

    def _check_event_limit(self) -> None:
        if self.scheduler.events >= EVENTS_MAX:
            raise InvariantError("liveness", f"more than {EVENTS_MAX} events. {describe(self)}")

    # Inspection

    @property
    def invariants(self) -> Invariants:
        """The invariant checker of the latest epoch."""
        return self.membership.invariants

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The members of the latest epoch."""
        return self.invariants.nodes

    def get_live_nodes(self) -> list[NodeId]:
        """Return the members that are running and not banned."""
        return [node_id for node_id in self.members if self.nodes[node_id].is_running and node_id not in self.banned]

    def leader(self) -> NodeId | None:
        """Return the running leader according to the engine adapter, or None if there is none."""
        return self.adapter.find_leader(
            {node_id: node.engine for node_id, node in self.nodes.items() if node.engine is not None}
        )

    def wait_for_leader(self, timeout_ms: int = 5000) -> NodeId:
        """Run until a leader is elected, and return it."""
        self.run_until(lambda: self.leader() is not None, timeout_ms, "a leader is elected")
        leader = self.leader()
        assert leader is not None
        return leader

    def engine(self, node: NodeId) -> Engine:
        """Return the engine of a running node."""
        engine = self.nodes[node].engine
        assert engine is not None
        return engine

    def is_serving(self) -> bool:
        """Return whether all nodes are connected and the leader (in EPaxos, every node) can serve clients."""
        drivers = [host.driver for host in self.nodes.values()]
        if not all(driver is not None and driver.status.is_fully_connected for driver in drivers):
            return False
        if self.adapter.has_leader:
            return self.leader() is not None
        return all(self.engine(node).accepts_proposals for node in self.ids)

    def followers(self) -> list[NodeId]:
        """Return all nodes except the leader."""
        return [node for node in self.ids if node != self.leader()]

    def adu(self, node: NodeId) -> int:
        """Return the node's last applied slot, or -1 if the node is down."""
        state = self.nodes[node].state
        return -1 if state is None else state.applied

    def count_replies(self) -> int:
        """Return the number of successful requests across all clients."""
        return sum(client.reply_count for client in self.clients)

    def leader_changes(self) -> int:
        """Return the number of elections won after the first."""
        return self.invariants.leader_changes

    def disk(self, node: NodeId) -> SimDisk:
        return self.nodes[node].disk

    # Fault injection

    def kill(self, node: NodeId) -> None:
        """Terminate the node's process immediately, as SIGKILL does."""
        host = self.nodes[node]
        if host.is_running:
            self.tracer.on_fault(node, "is killed")
            host.kill()

    def stop(self, node: NodeId) -> None:
        """Shut the node down gracefully, as SIGTERM does: transfer leadership, flush writes and exit."""
        host = self.nodes[node]
        if not host.is_running or host.is_paused:
            return
        self.tracer.on_fault(node, "is asked to stop")
        boot = host.boot
        host.drain()

        def terminate() -> None:
            if host.is_running and host.boot == boot:
                host.kill()
                if self.is_healed:
                    self.restart(node)

        self.scheduler.after(30, terminate)

    def cut_power(self, node: NodeId) -> None:
        """Simulate a power loss on the node's host."""
        host = self.nodes[node]
        if host.is_powered:
            self.tracer.on_fault(node, "loses power")
            host.is_powered = False
            host.disk.cut_power()
            host.terminate()

    def restart(self, node: NodeId) -> bool:
        """Start the node if it is down, unless `heal_only` has excluded it, and return whether it is running."""
        return node not in self._kept_down and self.nodes[node].ensure_running()

    def _restart_if_fenced(self, node: NodeId) -> None:
        """Restart a node that exits on being fenced after the faults were healed, since it may be readmitted."""
        if self.is_healed and "is fenced" in self.nodes[node].stop_reason:
            self.scheduler.after(RESTART_DELAY_MS, lambda: self.restart(node))

    def pause(self, node: NodeId) -> None:
        """Pause the node's process, as SIGSTOP does."""
        host = self.nodes[node]
        if host.is_running:
            self.tracer.on_fault(node, "is paused", Transition.PAUSED)
            host.is_paused = True

    def suspend(self, node: NodeId) -> None:
        """Put the host of a running node to sleep. Unlike `pause`, this also stops its monotonic clock."""
        host = self.nodes[node]
        if host.is_running:
            self.pause(node)
            host.clock.suspend()

    def resume(self, node: NodeId) -> None:
        """Resume a paused process, as SIGCONT does, or wake a suspended host."""
        host = self.nodes[node]
        if host.is_running and host.is_paused:
            self.tracer.on_fault(node, "resumes", Transition.RESUMED)
            host.resume()

    def cut(self, src: NodeId, dst: NodeId, mode: str = "drop") -> None:
        """Cut the link from `src` to `dst`. See `Link.cut` for the modes."""
        self.tracer.log(lambda: f"{src}->{dst} cut ({mode})")
        if self.tracer.messages is not None:
            self.tracer.messages.on_fault(src, f"can no longer reach node {dst}", Transition.LINK_CUT, peer=dst)
        self.network.cut(src, dst, mode)

    def heal(self, src: NodeId, dst: NodeId) -> None:
        """Heal the link from `src` to `dst`."""
        self.tracer.log(lambda: f"{src}->{dst} healed")
        if self.tracer.messages is not None:
            self.tracer.messages.on_fault(src, f"can reach node {dst} again", Transition.LINK_HEALED, peer=dst)
        self.network.heal(src, dst)

    def cut_both(self, a: NodeId, b: NodeId, mode: str = "drop") -> None:
        """Cut the link between two nodes in both directions."""
        self.cut(a, b, mode)
        self.cut(b, a, mode)

    def heal_both(self, a: NodeId, b: NodeId) -> None:
        """Heal the link between two nodes in both directions."""
        self.heal(a, b)
        self.heal(b, a)

    def isolate(self, node: NodeId, mode: str = "drop") -> None:
        """Partition a node from all other nodes."""
        for other in self.ids:
            if other != node:
                self.cut_both(node, other, mode)

    def rejoin(self, node: NodeId) -> None:
        """Heal all links of a node."""
        for other in self.ids:
            if other != node:
                self.heal_both(node, other)

    def keep_links(self, pairs: Sequence[tuple[int, int]]) -> None:
        """Cut all links except those between the given pairs."""
        intact = {frozenset(pair) for pair in pairs}
        for a in self.ids:
            for b in self.ids:
                if a < b and frozenset((a, b)) not in intact:
                    self.cut_both(a, b)

    def add_rule(self, rule: FaultRule) -> None:
        """Add a message fault rule."""
        self.set_rules([*self._rules, rule])

    def remove_rule(self, rule: FaultRule) -> None:
        """Remove a message fault rule if it is active."""
        if rule in self._rules:
            self._rules.remove(rule)
        self.set_rules(self._rules)

    def set_rules(self, rules: list[FaultRule]) -> None:
        """Replace all message fault rules."""
        self._rules = rules
        self.tracer.log(lambda: f"message faults: {self._rules!r}")
        now_ms = self.scheduler.now_ms
        self.network.faults = (
            FaultLayer(self._rules, self.make_rng(f"faults {now_ms}"), now_ms) if self._rules else None
        )

    def set_clock_skew(self, node: NodeId, skew_ms: int) -> None:
        """Set the node's wall clock `skew_ms` ahead of the true time."""
        self.tracer.log(lambda: f"wall clock of node {node} is off by {skew_ms} ms")
        self.nodes[node].clock.wall_skew_ms = skew_ms

    def set_clock_rate(self, node: NodeId, rate: float) -> None:
        """Make the node's clock run at `rate` times the speed of virtual time."""
        self.tracer.log(lambda: f"clock of node {node} runs at {rate:.2f}")
        self.slowest_rate = min(self.slowest_rate, rate)
        self.nodes[node].clock.set_rate(rate)

    def ban(self, node: NodeId, disk: str = "an older copy of its disk") -> None:
        """Record that the node's disk was replaced, so that its peers are expected to reject it."""
        self.tracer.on_change(node, f"gets {disk}")
        self.banned.add(node)
        self.stops.allowed.add(node)
        for checker in self.membership.epochs:
            checker.mute(node)

    def lose_disk(self, node: NodeId) -> None:
        """Power the host off and replace its disk with a newly initialized, empty one."""
        self.cut_power(node)
        self.ban(node, "an empty disk")
        self.disk(node).format(f"identity-{node}-{self.scheduler.now_ms}")

    # Final checks

    def liveness_timeout_ms(self) -> int:
        """Return the time after the last fault within which all requests must complete and all nodes converge.

        It allows for an election, a connection timeout and two client timeouts, plus one second for state transfer and
        round trips on a local network. Slow links add `wan_allowance_ms`. A wrong wall clock adds the time for which
        a restarted quorum whose clocks disagree waits for the other members' readings [rule 85].
        """
        has_wrong_clock = any(abs(host.clock.wall_skew_ms) > CLOCK_SKEW_TOLERANCE_MS for host in self.nodes.values())
        timeouts = [client.profile.timeout_ms for client in self.clients]
        return (
            self.adapter.recovery_bound_ms(self.settings) * (TIMEOUT_FACTOR_MAX if self.spec.has_mixed_tuning else 1)
            + CONNECTION_TIMEOUT_MS
            + 2 * max(timeouts, default=0)
            + 1000
            + self.wan_allowance_ms()
            + (SYNC_TIMEOUT_MS if has_wrong_clock else 0)
        )

    def wan_allowance_ms(self) -> int:
        """Return the time that slow links add to a recovery, in which a node may have to fetch every slot."""
        if (wan := self.spec.wan) is None:
            return 0
        slots = len(self.model.results) + sum(client.pending for client in self.clients)
        # Abandoned requests can still arrive, and each window of them takes a round trip.
        unanswered = sum(client.sent_count - client.served_count for client in self.clients)
        windows = unanswered // self.adapter.window_size(self.settings)
        return (RECOVERY_ROUND_TRIPS + slots // 4 + windows) * wan.round_trip_ms + wan.transfer_ms(slots * SLOT_BYTES)

    def finish(self, timeout_ms: int | None = None, *, is_probed: bool = True) -> int:
        """Heal all faults, run the final checks, and return the milliseconds that the cluster took to quiesce.

        Args:
            timeout_ms: The limit for each step. The default is `liveness_timeout_ms`.
            is_probed: Whether to check that a new client's random requests are served.

        Raises:
            InvariantError: Liveness, durability, state equality or linearizability is violated.
        """
        self.heal_all()
        elapsed_ms = self._quiesce(timeout_ms or self.liveness_timeout_ms(), is_probed=is_probed)
        self._check_final_state()
        return elapsed_ms

    def heal_all(self) -> None:
        """Heal all faults and restart every node that is down."""
        self.heal_only(self.ids)

    def heal_only(self, nodes: Sequence[NodeId]) -> None:
        """Heal all faults, but kill or power off the nodes that are not in `nodes`, and keep them down."""
        self._kept_down = set(self.ids) - set(nodes)
        rng = self.make_rng("kept down")
        for node in sorted(self._kept_down):
            rng.choice((self.kill, self.cut_power))(node)
        self.tracer.log(lambda: f"all faults healed on nodes {list(nodes)}")
        self.is_healed = True
        self.network.filter = None
        self.network.tamper = None
        self.set_rules([])
        self.unreachable.clear()
        for link in self.network.links.values():
            self.network.heal(link.src.node, link.dst.node)
        for node, host in self.nodes.items():
            host.disk.latency_factor = 1
            host.disk.is_full = False
            host.disk.free_bytes = DEFAULT_FREE_BYTES
            host.disk.fails_next = False
            if host.clock.rate != 1.0:
                host.clock.set_rate(1.0)
            self.resume(node)
            self.restart(node)

    def _quiesce(self, timeout_ms: int, *, is_probed: bool) -> int:
        """Check liveness: requests in flight must complete, and a new client must then be served.

        Returns:
            The virtual milliseconds until the requests in flight had completed and the nodes had converged.
        """
        for client in self.clients:
            client.stop()
        is_quiescent = self._is_quiescent
        are_fenced = self._are_banned_nodes_fenced
        elapsed_ms = self.run_until(is_quiescent, timeout_ms, "all requests complete and all nodes converge")
        self.run_until(are_fenced, timeout_ms, "every node that lost its disk is fenced")
        if not is_probed:
            return elapsed_ms
        (probe,) = self.add_clients(1, PROBE_PROFILE)
        self.run_until(
            lambda: probe.served_count == PROBE_PROFILE.requests and is_quiescent(),
            timeout_ms,
            "a new client is served and all nodes converge",
        )
        return elapsed_ms

    def _check_final_state(self) -> None:
        """Check the durability, state equality and linearizability of a quiescent cluster."""
        for client in self.clients:
            self.invariants.check_durability(client.replies)
        states = [self.nodes[node].state for node in self.get_live_nodes()]
        first = states[0]
        assert first is not None
        for state in states[1:]:
            assert state is not None
            for expected, actual in zip(_list_tables(first), _list_tables(state), strict=True):
                if _encode_table(expected) != _encode_table(actual):
                    raise InvariantError(
                        "state-equality",
                        f"two replicas differ in the table {expected.name} after slot {state.applied}",
                        slots=[state.applied],
                    )
        try:
            self.model.check_state(first.application)
            self.model.check_replay()
        except ModelError as error:
            raise InvariantError(error.invariant, error.description) from error
        check_order(self.history, self.model, self.slowest_rate)

    def _is_quiescent(self) -> bool:
        """Return whether every request has completed and all live nodes have converged."""
        if not all(client.is_done for client in self.clients):
            return False
        return self.invariants.has_converged(self.get_live_nodes())

    def _are_banned_nodes_fenced(self) -> bool:
        """Return whether every banned node has stopped waiting for permission to join.

        A node restored from a copy needs confirmation from all members, so it may keep waiting while another member is
        lost or cannot start.
        """
        lost = set(self.members) - set(self.get_live_nodes())
        disks = {node: self.disk(node) for node in lost & self.banned}
        copies = {
            node for node, disk in disks.items() if disk.image is not None and disk.read_metadata().has_participated
        }
        exempt = {node for node in copies if len(lost) > 1 and self.nodes[node].epoch == self.membership.epoch}
        drivers = [self.nodes[node].driver for node in self.banned - exempt]
        return not any(driver is not None and driver.status.join_state is JoinState.JOINING for driver in drivers)


def describe(cluster: SimCluster) -> str:
    """Summarize the state of all nodes and clients on one line."""
    parts = []
    for node_id, node in cluster.nodes.items():
        engine = node.engine
        if engine is None:
            parts.append(f"{node_id}: down {node.start_error or node.stop_reason}")
        else:
            paused = "paused " if node.is_paused else ""
            parts.append(f"{node_id}: {paused}{cluster.adapter.describe(engine)}")
    waiting = sum(client.pending for client in cluster.clients)
    done = sum(client.is_done for client in cluster.clients)
    return f"[{'; '.join(parts)}; {done}/{len(cluster.clients)} clients done, {waiting} requests in flight]"


def _start_if_down(node: SimNode) -> None:
    if not node.is_running:
        node.start()


def _encode_table(table: ShardedTable[Any, Any]) -> bytes:
    """Encode a table as snapshots do, so that differences in its in-memory representation are ignored."""
    return msgspec.msgpack.encode([*table.items()])


def _list_tables(state: InstrumentedState) -> list[ShardedTable[Any, Any]]:
    """List the tables explicitly, because `ReplicatedState.tables` is itself under test."""
    return [
        state.sessions.table,
        state.sessions.horizons,
        state.sessions.counters,
        state.settings.table,
        *state.application.tables(),
        state.users.table,
        state.users.tokens,
        state.quotas.table,
        state.idempotency.records,
        state.idempotency.counters,
    ]
