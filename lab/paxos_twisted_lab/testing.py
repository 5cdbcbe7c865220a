"""A cluster for an application's own tests. It runs in the test's process, and in virtual time.

The nodes and the client are the production code, on the simulator's network and disks. See `docs/new-application.md`.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import product
from typing import Any, Concatenate, Final, cast

from paxos_twisted.api import Application
from paxos_twisted.apps.registry import App, load_class
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.applications.methods import find_previous_version
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.known_permissions import check_permissions
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import ALL_PERMISSIONS
from paxos_twisted_client.adapters.asyncio import AsyncioRunner
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.adapters.twisted import make_reactor_io
from paxos_twisted_client.client import Client
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_lab.simulated_runners import (
    WAIT_MS,
    SharedSimulation,
    SimulatedAsyncioRunner,
    SimulatedBlockingRunner,
)
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.checks.model import ModelError
from paxos_twisted_lab.simulator.setup.applications import NEXT_FORMAT, Workload
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.clients import dial
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.version_pins import check_deployed

__all__ = ["Cluster", "check_deployed", "cluster"]

SETTLE_MS: Final = 300
"""Virtual time in which a healthy cluster polls its timers and applies them."""


class Cluster:
    """A running test cluster. Use `cluster` to create one. Its nodes are numbered from 1. Threads may share it."""

    def __init__(self, app: App, simulation: SimCluster) -> None:
        self._app = app
        self._shared = SharedSimulation(simulation)
        self._client_count = 0
        self._asyncio_runners: list[SimulatedAsyncioRunner] = []
        self._wait_until(simulation.is_serving)
        self._client = self.connect()

    def call[**P, T](self, method: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a command or query as the operator. See `Client.call`."""
        return self._client.call(method, *args, **kwargs)

    def subscribe(self, topic: str, start: int = 0) -> Iterator[tuple[int, Any]]:
        """Iterate over a topic as the operator. Waiting for an event advances the time, by at most 30 seconds."""
        return self._client.subscribe(topic, start, incarnation=self._client.incarnation)

    def connect(self, user: str = "", permissions: tuple[str, ...] = (ALL_PERMISSIONS,)) -> Client[BlockingRunner]:
        """Open another blocking client.

        Args:
            user: The name of a user to create and to authenticate as. The default is the operator.
            permissions: That user's permissions.

        Raises:
            ValueError: A real cluster would refuse one of the permissions.
        """
        with self._shared.use() as simulation:
            pool = self._open_pool(simulation, user, permissions)
            return Client(SimulatedBlockingRunner(pool, self._shared), pool.codec, pool.incarnations)

    def connect_asyncio(
        self, user: str = "", permissions: tuple[str, ...] = (ALL_PERMISSIONS,)
    ) -> Client[AsyncioRunner]:
        """Open an asyncio client, which works in any event loop until the cluster ends.

        The cluster's time passes while a call is under way. A subscription waits without a limit for the next event,
        and no time passes meanwhile, so use `advance` if a timer publishes it. `asyncio.sleep` and `asyncio.timeout`
        use real time.

        Args:
            user: As for `connect`.
            permissions: As for `connect`.

        Raises:
            ValueError: A real cluster would refuse one of the permissions.
        """
        with self._shared.use() as simulation:
            pool = self._open_pool(simulation, user, permissions)
            runner = SimulatedAsyncioRunner(pool, self._shared)
            self._asyncio_runners.append(runner)
            return Client(runner, pool.codec, pool.incarnations)

    def _open_pool(self, simulation: SimCluster, user: str, permissions: tuple[str, ...]) -> Pool:
        env = simulation.env
        if user:
            application = simulation.model.application
            installed = get_installed_versions(self._app.state_machine())
            check_permissions(permissions, installed.list_permission_forms(application.version))
            simulation.operator.change_users("set", user, permissions)
            self._wait_until(lambda: simulation.model.has_user(user))
            simulation.run(SETTLE_MS)
        self._client_count += 1
        io = make_reactor_io(
            cast(Any, env.clock),
            rng=env.make_rng(f"test client {self._client_count}"),
            now_ns=env.clock.now_ns,
            endpoint=dial(env, -self._client_count, user),
        )
        addresses = [parse_address(address) for address in env.spec.addresses.values()]
        return Pool(addresses, cluster=env.spec.name, application=self._app, io=io)

    # Time

    @property
    def now_ms(self) -> int:
        """The cluster's time in Unix milliseconds. Each call takes a few milliseconds."""
        with self._shared.use() as simulation:
            return simulation.unix_ms

    def advance(self, seconds: float) -> None:
        """Let time pass, and run the timers that become due. Idle time is skipped, so it costs nothing.

        Args:
            seconds: The duration.
        """
        with self._shared.use() as simulation:
            end_ms = simulation.unix_ms + round(seconds * 1000)
            while (remaining_ms := end_ms - simulation.unix_ms) > 0:
                simulation.scheduler.events = 0
                simulation.run(min(remaining_ms, SETTLE_MS))
                if _is_available(simulation):
                    simulation.skip_to_timer(end_ms - SETTLE_MS - simulation.unix_ms)

    # Faults and upgrades

    @property
    def leader(self) -> int:
        """The leader, after waiting for an election if necessary. With EPaxos, this is any running node."""
        with self._shared.use() as simulation:
            if not simulation.adapter.has_leader:
                return simulation.get_live_nodes()[0]
            return simulation.wait_for_leader(WAIT_MS)

    def kill(self, *nodes: int) -> None:
        """Kill nodes. They keep their data."""
        with self._shared.use() as simulation:
            for node in nodes:
                simulation.kill(NodeId(node))

    def kill_leader(self) -> int:
        """Kill the leader, and return its ID."""
        self.kill(leader := self.leader)
        return leader

    def restart(self, *nodes: int) -> None:
        """Start killed nodes, which recover from their disks."""
        with self._shared.use() as simulation:
            for node in nodes:
                simulation.restart(NodeId(node))

    def partition(self, *nodes: int) -> None:
        """Cut the links between some nodes and all others. Clients can still reach every node."""
        with self._shared.use() as simulation:
            for inside, outside in product(nodes, sorted({*simulation.ids} - {*nodes})):
                simulation.cut_both(NodeId(inside), outside)

    def heal(self) -> None:
        """Restore all links, and start all killed nodes."""
        with self._shared.use() as simulation:
            simulation.heal_all()

    def upgrade(self) -> None:
        """Restart the nodes one at a time with the newest version of the application, and finalize the upgrade.

        Raises:
            ValueError: A real cluster would refuse to finalize it.
        """
        with self._shared.use() as simulation:
            _check_version(self._app, simulation.model.application.version)
            for host in simulation.nodes.values():
                host.change_version(NEXT_FORMAT)
                simulation.run(SETTLE_MS)
                self._wait_until(simulation.is_serving)
            epoch = simulation.membership.epoch + 1
            simulation.operator.set_members(simulation.ids, NEXT_FORMAT)
            self._wait_until(lambda: all(host.epoch == epoch for host in simulation.nodes.values()))
            simulation.run(SETTLE_MS)  # An exception in `on_upgrade` is reported once the new epoch runs.

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        with self._shared.use() as simulation:
            simulation.run_until(condition, WAIT_MS, "the cluster is available")

    def _close_asyncio_clients(self) -> None:
        """End the subscriptions, which would otherwise wait forever."""
        for runner in self._asyncio_runners:
            runner.close()

    def _run_final_checks(self) -> None:
        with self._shared.use() as simulation:
            if self._shared.failure is not None:
                raise self._shared.failure
            simulation.finish(is_probed=False)
            try:
                simulation.model.run_remaining_timers(simulation.unix_ms)
            except ModelError as error:
                raise InvariantError(error.invariant, error.description) from None


@contextmanager
def cluster(
    application: type[Application],
    *,
    nodes: int = 3,
    engine: str = "multipaxos",
    version: int | None = None,
    seed: int = 0,
    replay: bool = True,
) -> Iterator[Cluster]:
    """Run a cluster for the duration of a test. At the end, heal all faults and check that the replicas agree.

    An exception in the application fails the test with its traceback, and so does a use of the clock or of `random`. So
    does a method that keeps state outside its tables: in a variable, a class attribute or a cache of its own modules.

    At the end, another process repeats the commands. Its hash seed, time zone, locale and environment differ, and the
    test fails if a command has another effect there. If it cannot import the class, there is a warning instead. The
    timers that are still pending then run, and the test fails if one raises an exception other than `Rejected`.

    Args:
        application: The application's class.
        nodes: The number of nodes.
        engine: "multipaxos", "epaxos" or "primary-backup".
        version: An earlier version of the application to run until `Cluster.upgrade` is called.
        seed: The seed of the simulated delays. A test runs in the same way each time.
        replay: Whether to repeat the commands in another process. Disable this if the test patches the application.

    Yields:
        The cluster, which is ready to serve.

    Raises:
        ValueError: A node would refuse to run the class, or it has no such version.
    """
    app = load_class(application)
    first: type[Application] | None = application
    while first is not None and version not in (None, first.version):
        first = find_previous_version(first)
    if first is None:
        raise ValueError(f"{application.__name__} has no base class with version {version}")
    if first is application:
        _check_version(app, first.version)
    workload = _UpgradableWorkload(app, first)
    spec = ClusterSpec(
        nodes=nodes, engine=engine, application=workload, self_check_interval=1000, replays_elsewhere=replay
    )
    simulation = SimCluster(seed, spec)
    simulation.start()
    running = Cluster(app, simulation)
    try:
        yield running
    finally:
        running._close_asyncio_clients()
    running._run_final_checks()


def _is_available(simulation: SimCluster) -> bool:
    """Return whether the cluster is available, so that time can be skipped up to the next timer."""
    drivers = [simulation.nodes[node].driver for node in simulation.get_live_nodes()]
    return any(driver is not None and not driver.not_ready_reason for driver in drivers)


def _check_version(app: App, active_version: int) -> None:
    """Raise `ValueError` if a real cluster would refuse to go from a version to the newest one."""
    installed = get_installed_versions(app.state_machine())
    if obstacle := installed.describe_obstacle(active_version, installed.newest.number, LATEST_FORMAT):
        raise ValueError(obstacle)


class _UpgradableWorkload(Workload):
    """An application whose newest version arrives with the simulator's next release."""

    def __init__(self, app: App, first: type[Application]) -> None:
        super().__init__(app)
        self._first = get_state_machine_class(first)

    def make_application(self, version: int = NEXT_FORMAT) -> StateMachine:
        application = super().make_application() if version >= NEXT_FORMAT else self._first()
        application.name = self.name
        return application
