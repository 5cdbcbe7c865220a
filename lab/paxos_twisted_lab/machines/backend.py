"""The experiment backend for an Ansible inventory, with a fault injection agent on each host."""

import importlib.metadata
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import msgspec
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

import paxos_twisted
from paxos_twisted.admin.admin_client import AdminClient, NodeUnreachableError, query_all
from paxos_twisted.admin.cluster_events import ClockOffset, measure_clock_offset
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.apps.registry import BUILTIN_APPS
from paxos_twisted.common.address import Address
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config, load
from paxos_twisted_lab.harness.backend import ClusterError, RemoteHistory, UnsupportedFaultError
from paxos_twisted_lab.harness.faults import (
    BANDWIDTH_LIMIT,
    DISK_FULL,
    LEADER_TRANSFER,
    MESSAGE_FAULT,
    PACKET_LOSS,
    PARTITION,
    POWER_LOSS,
    UNRESPONSIVE_FAULTS,
    Fault,
    InjectedFault,
)
from paxos_twisted_lab.harness.host_load import HostSample, describe_placement, sample_host
from paxos_twisted_lab.local.live_backend import LiveBackend
from paxos_twisted_lab.local.ports import allocate_ports
from paxos_twisted_lab.machines.channel import READY, Session

READY_TIMEOUT_S: Final = 90.0
"""Maximum time for a host to boot and for its node to become ready."""

PRECHECK_TIMEOUT_S: Final = 6.0
"""Time for which a node may be unready or silent before a test, which then does not start."""

NODE_TIMEOUT_S: Final = 20.0
"""Timeout for admin API requests. It can be generous, because nodes that are known to be down are skipped."""

AGENT_TIMEOUT_S: Final = 60.0
"""Timeout for requests to an agent."""

POLL_INTERVAL_S: Final = 0.05


class Service(msgspec.Struct, forbid_unknown_fields=True):
    """The way to reach an agent or the relay."""

    login: list[str]
    """The local command that runs its last argument on the service's host."""
    python: str
    channel: str

    def connect(self, timeout_s: float) -> Session:
        """Open a session with the given timeout for replies, or raise `OSError`."""
        return Session(self.login, [self.python, "-I", "-m", Session.__module__, self.channel], timeout_s)


class AgentConfig(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of `machines.json`, which the `crash_test` Ansible role writes."""

    agents: dict[NodeId, Service]
    hosts: dict[NodeId, str]
    """The inventory hostname of each node."""
    power_cut: list[str] = []
    """A local command that powers off the host substituted for `{}`, or an empty list if there is none."""
    power_on: list[str] = []
    relay: Service | None = None
    gateway: list[str] = []
    """The SSH command for the host through which to reach the nodes, or an empty list to connect directly."""
    grafana_url: str = ""
    """The base URL of Grafana, for links in the report, or "" to use that of the cluster configuration."""


class RemoteBackend(LiveBackend):
    """A `Backend` for remote hosts. As a context manager, it heals the hosts on exit."""

    def __init__(self, work_dir: Path, directory: Path) -> None:
        """Connect to the nodes and their agents.

        Args:
            work_dir: The private directory with `cluster.yml`, `machines.json` and the credentials.
            directory: The directory for results. Users share it, so it must not contain or link to credentials.

        Raises:
            ClusterError: A node is not ready, or a host is unreachable.
        """
        self.agent_config = msgspec.json.decode((work_dir / "machines.json").read_bytes(), type=AgentConfig)
        self.on_remote_client: Callable[[Mapping[str, int], Sequence[int]], None] = lambda outcomes, rtts_ns: None
        """Receives the request counts and round-trip times of each client that has run on a host."""
        self._unresponsive: dict[NodeId, str] = {}
        """The active fault kind of each node that cannot respond."""
        self._unhealed = 0
        """The number of faults that may be active."""
        with ExitStack() as stack:
            config = load(work_dir / "cluster.yml")
            if self.agent_config.gateway:
                config = stack.enter_context(open_tunnel(self.agent_config.gateway, config))
            super().__init__(config, directory, NODE_TIMEOUT_S)
            self._require_ready_nodes()

            def connect(node: NodeId) -> tuple[NodeId, _AgentClient]:
                agent = _AgentClient(self.agent_config.hosts[node], self.agent_config.agents[node])
                stack.callback(lambda: agent.close(is_healed=not self._unhealed))
                return node, agent

            with ThreadPoolExecutor() as threads:
                self._agents = dict(threads.map(connect, self.agent_config.agents))
            self._connections = stack.pop_all()
        wall_offset_ns = to_wall_time_ns(0)
        clocks = query_all(self.apis.values(), lambda api: measure_clock_offset(api, wall_offset_ns))
        measured = {node: clock for node, clock in clocks.items() if isinstance(clock, ClockOffset)}
        self.clock_offsets_ns = {node: clock.offset_ns for node, clock in measured.items()}
        self.uncertainty_ns = max((clock.uncertainty_ns for clock in measured.values()), default=0)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with self._connections:
            for node, fault_kind in self._unresponsive.items():
                if fault_kind == POWER_LOSS:
                    self._run_power_command(self.agent_config.power_on, node)

    async def start_nodes(self, *nodes: NodeId) -> None:
        waiting = set(nodes or self.config.members)
        reasons: dict[NodeId, str] = {}
        deadline = time.monotonic() + READY_TIMEOUT_S * self.load_factor()
        while waiting:
            responses = await deferToThread(
                query_all, [self.apis[node] for node in waiting], lambda api: api.readiness_error()
            )
            reasons = {node: str(reason) for node, reason in responses.items() if reason is not None}
            waiting &= reasons.keys()
            if waiting and time.monotonic() > deadline:
                raise ClusterError("; ".join(f"node {node} is not ready: {reason}" for node, reason in reasons.items()))
            await deferLater(self.clock, POLL_INTERVAL_S)

    async def fetch_statuses(self) -> Statuses:
        errors = {
            node: NodeUnreachableError(f"injected fault: {fault_kind}")
            for node, fault_kind in self._unresponsive.items()
        }
        return {**await deferToThread(query_all, self.responsive_apis(), AdminClient.status), **errors}

    def responsive_apis(self) -> Sequence[AdminClient]:
        """Return the admin clients of the nodes that no fault has made unresponsive."""
        return [api for node, api in self.apis.items() if node not in self._unresponsive]

    def unsupported_reason(self, fault: Fault) -> str:
        hosts = [agent.host_info for agent in self._agents.values()]
        if fault.kind in (POWER_LOSS, DISK_FULL, BANDWIDTH_LIMIT) and not all(host["is_root"] for host in hosts):
            return "this fault requires root, and the cluster was deployed without it"
        if fault.kind == POWER_LOSS and any(host["node_count"] > 1 for host in hosts):
            return "a power loss would also affect another cluster on these hosts"
        if fault.kind == POWER_LOSS and not self.agent_config.power_cut:
            return "crash_test_power_off_command is not set (in the virtual lab, it requires root or passwordless sudo)"
        if fault.kind == POWER_LOSS and self._is_gateway_a_node:
            return "a power loss could break the SSH tunnel, which ends on a node's host"
        if fault.kind == DISK_FULL and not all(host["has_small_disk"] for host in hosts):
            return "filling a disk requires a small, dedicated data file system on every node"
        if fault.kind == BANDWIDTH_LIMIT:
            return "" if self._can_filter else "limiting a link requires nftables, and no SSH tunnel through a node"
        supported = (*UNRESPONSIVE_FAULTS, PARTITION, PACKET_LOSS, DISK_FULL, MESSAGE_FAULT, LEADER_TRANSFER)
        return "" if fault.kind in supported else f"the remote backend does not support the fault {fault.kind!r}"

    async def inject(self, fault: Fault) -> InjectedFault:
        start_ns = self.now_ns()
        self._unhealed += 1
        if fault.kind == LEADER_TRANSFER or self._is_message_fault(fault):
            await deferToThread(self.send_fault_request, fault)
        elif fault.kind == POWER_LOSS:
            for node in fault.nodes:
                await deferToThread(self._run_power_command, self.agent_config.power_cut, node)
        else:
            addresses = [address for node in self.config.nodes for address in (node.address, node.etcd) if address]
            ports = sorted({address.port for address in addresses})
            request = {"action": "inject", "kind": fault.kind, "options": {**fault.options, "ports": ports}}
            first_nodes = fault.nodes[: 1 if fault.options.get("stagger_s") else None]
            await self._call_agents(dict.fromkeys(first_nodes, request))
            if remaining_nodes := fault.nodes[len(first_nodes) :]:
                await deferLater(self.clock, fault.options["stagger_s"])
                await self._call_agents(dict.fromkeys(remaining_nodes, request))
        if fault.kind in UNRESPONSIVE_FAULTS:
            self._unresponsive |= dict.fromkeys(fault.nodes, fault.kind)
        return InjectedFault(fault, start_ns, self.now_ns())

    async def heal(self, injected: InjectedFault) -> None:
        injected.healed_ns = self.now_ns()
        nodes, kind = injected.fault.nodes, injected.fault.kind
        if self._is_message_fault(injected.fault):
            await deferToThread(partial(self.send_fault_request, injected.fault, heal=True))
        elif kind == POWER_LOSS:
            for node in nodes:
                await deferToThread(self._run_power_command, self.agent_config.power_on, node)
        elif kind != LEADER_TRANSFER:
            await self._call_agents({node: {"action": "heal"} for node in nodes})
        for node in nodes:
            self._unresponsive.pop(node, None)
        self._unhealed -= 1
        await self.start_nodes(*nodes)

    def explain_unsafe_clients(self) -> str:
        """Return why clients on the hosts would change real data, or "" if they are as safe as the controller's."""
        hosts = [self.agent_config.hosts[node] for node, agent in self._agents.items() if not agent.preserves_data]
        if hosts and self.config.shared.application in BUILTIN_APPS:
            return f"the clients of the release on {', '.join(hosts)} would change real data; run upgrade.yml first"
        return ""

    async def run_remote_clients(self, count: int, requests: int, seed: int) -> list[RemoteHistory]:
        """Run one client on each of the first `count` hosts concurrently, with `requests` requests each."""
        if reason := self.explain_unsafe_clients():
            raise UnsupportedFaultError(reason)
        nodes = list(self._agents)[:count]
        agent_requests = {node: {"action": "run-client", "requests": requests, "seed": seed + node} for node in nodes}
        histories = []
        for process, (node, reply) in enumerate((await self._call_agents(agent_requests)).items(), 1):
            shift_ns = reply["ahead_ns"] - self.clock_offsets_ns.get(node, 0) - to_wall_time_ns(0)
            lines = [
                json.dumps(line | {"process": process, "time": line["time"] + shift_ns}).encode() + b"\n"
                for line in map(json.loads, reply["history"].splitlines())
            ]
            histories.append(RemoteHistory(self.agent_config.hosts[node], lines, reply["reads"]))
            self.on_remote_client(reply["outcomes"], reply["rtts_ns"])
        return histories

    async def sample_hosts(self) -> Mapping[str, HostSample]:
        powered = [node for node in self._agents if self._unresponsive.get(node) != POWER_LOSS]
        replies = await self._call_agents({node: {"action": "sample-host"} for node in powered})
        samples = {self.agent_config.hosts[node]: reply["sample"] for node, reply in replies.items()}
        samples["controller"] = sample_host()
        return {host: HostSample(*sample) for host, sample in samples.items() if sample}

    def describe_environment(self) -> Mapping[str, str]:
        shared = self.config.shared
        boot_times_ns = {str(node): agent.host_info["boot_ns"] for node, agent in self._agents.items()}
        return {
            "paxos-twisted": paxos_twisted.__version__,
            "engine": shared.engine,
            "application": shared.application,
            "controller's path": "SSH tunnel" if self.config.tunnel else "direct",
            "network faults": "packet filter"
            if self._can_filter
            else "nodes drop peer messages; clients are not cut off",
            **{self.agent_config.hosts[node]: agent.host_info["text"] for node, agent in self._agents.items()},
            "nodes": f"{len(self.config.members)}, {describe_placement(boot_times_ns)}",
        }

    @property
    def _is_gateway_a_node(self) -> bool:
        return any(agent.login == self.agent_config.gateway for agent in self.agent_config.agents.values())

    @property
    def _can_filter(self) -> bool:
        """Whether to use packet filters. One on the tunnel's host would cut the clients off from every node."""
        return not self._is_gateway_a_node and all(agent.host_info["can_filter"] for agent in self._agents.values())

    def _require_ready_nodes(self) -> None:
        apis = [api.with_timeout(PRECHECK_TIMEOUT_S) for api in self.apis.values()]
        deadline = time.monotonic() + PRECHECK_TIMEOUT_S
        while errors := {node: error for node, error in query_all(apis, AdminClient.readiness_error).items() if error}:
            if time.monotonic() > deadline:
                reasons = [f"{self.agent_config.hosts[node]} is not ready ({error})" for node, error in errors.items()]
                advice = "Run status.yml for details, and deploy.yml to start a node."
                if self.config.tunnel and len(errors) == len(apis):
                    advice += f" If they are running, check AllowTcpForwarding on {self.agent_config.gateway[-1]}."
                raise ClusterError(f"The test needs every node, but {', '.join(reasons)}. {advice}")
            time.sleep(POLL_INTERVAL_S)

    def _is_message_fault(self, fault: Fault) -> bool:
        """Return whether the nodes inject the fault themselves, which they do unless every host can filter packets."""
        return fault.kind == MESSAGE_FAULT or (fault.kind in (PARTITION, PACKET_LOSS) and not self._can_filter)

    async def _call_agents(self, agent_requests: Mapping[NodeId, Mapping[str, Any]]) -> dict[NodeId, dict[str, Any]]:
        """Send requests to several agents concurrently, and return their replies."""
        replies = {node: deferToThread(self._agents[node].call, request) for node, request in agent_requests.items()}
        return {node: await reply for node, reply in replies.items()}

    def _run_power_command(self, command: Sequence[str], node: NodeId) -> None:
        args = [arg.replace("{}", self.agent_config.hosts[node]) for arg in command]
        result = subprocess.run(args, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if result.returncode:
            raise ClusterError(f"{' '.join(args)}: {result.stderr.strip()}")


@contextmanager
def open_tunnel(gateway: Sequence[str], config: Config) -> Iterator[Config]:
    """Forward local ports to the nodes with the SSH command `gateway`, and yield a configuration that uses them.

    Raises:
        ClusterError: SSH failed.
    """
    addresses = [address for node in config.nodes for address in (node.address, node.http) if address]
    ports = allocate_ports(len(addresses))
    tunnel = {address: Address("127.0.0.1", port) for address, port in zip(addresses, ports, strict=True)}
    program, *options = gateway
    options = ["-oExitOnForwardFailure=yes", *(f"-L{local}:{remote}" for remote, local in tunnel.items()), *options]
    wait = ["sh", "-c", f"echo {READY}; exec cat >/dev/null"]  # Unlike -N, it ends if this process dies.
    try:
        session = Session([program, *options], wait, AGENT_TIMEOUT_S)
    except OSError as error:
        raise ClusterError(f"cannot open a tunnel through {gateway[-1]}: {error}") from error
    try:
        yield msgspec.structs.replace(config, tunnel=tunnel)
    finally:
        session.close()
        # A shared connection keeps the ports after the session has ended.
        subprocess.run([program, "-O", "cancel", *options], stdin=subprocess.DEVNULL, capture_output=True, check=False)


def prepare_hosts(inventory: Path, work_dir: Path, *, is_load_confirmed: bool = False) -> None:
    """Start the agents with Ansible, and write their SSH commands and the credentials to `work_dir`.

    Unless `is_load_confirmed` is set, the playbook refuses a custom application whose cluster may hold data.

    Raises:
        ClusterError: The playbook could not be run or failed. Its output goes to stderr.
    """
    # An ansible-playbook on the PATH may belong to an environment that lacks our collection.
    args = [
        sys.executable,
        "-P",
        "-m",
        "ansible",
        "playbook",
        "paxos.twisted.failover_test",
        f"--inventory={inventory}",
    ]
    variables = {"crash_test_agents_dir": str(work_dir.absolute())}
    if is_load_confirmed:
        variables["confirm_load"] = "{{ cluster_name }}"
    if not any(importlib.metadata.distributions(name="ansible-core")):
        raise ClusterError("--inventory needs Ansible; install paxos-twisted[ansible], or run `make setup` in a clone")
    if subprocess.run([*args, "--extra-vars", json.dumps(variables)], stdout=sys.stderr, check=False).returncode:
        raise ClusterError("Ansible could not prepare the hosts")


class _AgentClient:
    """A blocking connection to a host's `paxos_twisted_lab.machines.agent`."""

    def __init__(self, host: str, service: Service) -> None:
        self._host = host
        try:
            self._session = service.connect(AGENT_TIMEOUT_S)
        except OSError as error:
            raise ClusterError(f"cannot connect to paxos-agent on {host}: {error}") from error
        self.host_info = self.call({"action": "describe"})
        self.preserves_data = bool(self.host_info.get("preserves_data"))

    def call(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Send a request and return the reply.

        Raises:
            ClusterError: The request failed, or the connection was lost.
        """
        try:
            reply = self._session.call(request)
        except (OSError, ValueError) as error:
            raise ClusterError(f"lost the connection to the agent on {self._host}: {error}") from error
        if "error" in reply:
            raise ClusterError(f"{self._host}: {reply['error']}")
        return reply

    def close(self, *, is_healed: bool) -> None:
        """Close the connection. The agent then heals its host, unless `is_healed` is set."""
        if is_healed:
            self._session.send({"action": "done"})
        self._session.close()
