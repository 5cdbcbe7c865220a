"""Adapter for Paxos-Twisted, from this checkout or another one."""

import json
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import yaml

from benchmarks import interpreter
from benchmarks.compiled import ByteArray
from benchmarks.load import REQUEST_TIMEOUT_S, Load, Session, connect, disconnect, run
from benchmarks.sample import Sample
from benchmarks.systems.daemons import run_program
from benchmarks.systems.etcd import EtcdApiSystem
from benchmarks.systems.paxos_protocol import PaxosSession
from benchmarks.systems.system import CLUSTER, HEARTBEATS_PER_TIMEOUT, Address, WireSystem
from paxos_twisted.admin.admin_client import AdminClient, fetch_statuses, find_leader
from paxos_twisted.apps.kv.state_machine import Get, Put
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.yaml_loader import parse_yaml
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local.cluster import LocalCluster

BASELINE_TITLE = "Baseline"
SNAPSHOT_POLL_S = 1.0
SNAPSHOT_TIMEOUT_S = 600.0

CREATE_CLUSTER = """
import json, sys
from paxos_twisted.apps.registry import find_application
from paxos_twisted_lab.local.cluster import LocalCluster
options = json.loads(sys.argv[2])
options["application"] = find_application(options["application"]).name
LocalCluster.create(sys.argv[1], **options)
"""
PRINT_VERSION = "import paxos_twisted; print(paxos_twisted.__version__)"


class PaxosTwisted(WireSystem):
    """A Paxos-Twisted cluster with default settings.

    Args:
        nodes: The number of nodes.
        timeout_ms: The failure detector's timeout, or None for the default.
        baseline: Another checkout, whose `.venv` creates and runs the nodes. It must use the same client protocol.
        engine: The consensus engine.
        application: The application's name or file. The load generator supports only "kv", and `EtcdApplication`.
        config: Extra YAML for the cluster configuration.
    """

    name = "ours"
    title = "Paxos-Twisted"
    cluster: LocalCluster
    """The configuration and admin clients of the running cluster. It does not manage the processes."""

    def __init__(
        self,
        nodes: int = 3,
        timeout_ms: int | None = None,
        *,
        baseline: Path | None = None,
        engine: str = "multipaxos",
        application: str = "kv",
        config: str = "",
    ) -> None:
        super().__init__(nodes, timeout_ms)
        if baseline:
            self.title = BASELINE_TITLE
        if timeout_ms:
            heartbeat_ms = timeout_ms // HEARTBEATS_PER_TIMEOUT
            config += f"failure_detector:\n  heartbeat_interval: {heartbeat_ms}ms\n  timeout: {timeout_ms}ms\n"
            config += "  timeout_increment: 0ms\n"  # Keep the timeout fixed, as in the other systems.
        self.python = [str(baseline / ".venv/bin/python") if baseline else sys.executable, "-I"]
        """The interpreter command. Isolated mode keeps a baseline from importing the current directory's code."""
        self._checkout = baseline or Path(__file__).parent
        self._options = {
            "name": CLUSTER,
            "nodes": nodes,
            "engine": engine,
            "application": application,
            "extra_config": config,
        }

    @classmethod
    def unavailable_reason(cls) -> str | None:
        return None

    def version(self) -> str:
        version = run_program([*self.python, "-c", PRINT_VERSION])
        with suppress(ClusterError):  # The source may not be a Git checkout.
            version += ", commit " + run_program(["git", "-C", str(self._checkout), "describe", "--always", "--dirty"])
        return f"{version}, {run_program([*self.python, interpreter.__file__])}"

    def settings(self) -> list[str]:
        return ["mutual TLS", "the log is fsynced before acknowledgment", "linearizable reads"]

    def leader(self) -> int:
        return self._daemons.wait_for(lambda: find_leader(fetch_statuses(self.cluster.apis).values()), "no leader")

    def addresses(self) -> dict[int, Address]:
        """Return each node's etcd address if it has one, and otherwise its native address."""
        addresses = {int(node.id): node.etcd or node.address for node in self.cluster.config.nodes}
        return {node: (address.host, address.port) for node, address in addresses.items()}

    def load(self, load: Load, seconds: float, on_start: Callable[[], None], on_end: Callable[[], None]) -> Sample:
        if not load.spans_snapshots:
            return super().load(load, seconds, on_start, on_end)
        self.fill(load.keys)
        sessions = connect(self._make_dialer(self.build_requests(load), load.connections), load.connections)
        try:
            send = partial(run, sessions, load.outstanding, SNAPSHOT_POLL_S, REQUEST_TIMEOUT_S)
            leader = self.cluster.apis[NodeId(self.leader())]
            leader.timeout_s = REQUEST_TIMEOUT_S
            # Measure only whole intervals, so that the result does not depend on when the last snapshot was taken.
            _load_until_snapshot(send, leader)
            on_start()
            samples: list[Sample] = []
            while (elapsed_s := sum(sample.seconds for sample in samples)) < seconds:
                samples += _load_until_snapshot(send, leader)
            on_end()
        finally:
            disconnect(sessions)
        rtts_s = [rtt_s for sample in samples for rtt_s in sample.rtts_s]
        return Sample(len(rtts_s), elapsed_s, rtts_s)

    def dial(self, address: Address, timeout_s: float, bodies: ByteArray, first_body: int) -> Session:
        return PaxosSession(address, timeout_s, CLUSTER, "kv", bodies, first_body, self.certificate)

    def encode_write(self, key: str, value: bytes) -> bytes:
        return msgspec.msgpack.encode(Put(key, value))

    def encode_read(self, key: str) -> bytes:
        return msgspec.msgpack.encode(Get(key))

    def create_config(self, directory: Path) -> None:
        """Create the configuration of a cluster like this one in `directory`."""
        run_program([*self.python, "-c", CREATE_CLUSTER, str(directory), json.dumps(self._options)])

    def _prepare(self) -> Iterable[int]:
        self.create_config(self._directory)
        config = LocalCluster(self._directory).config
        document: Any = parse_yaml(config.text)[0]
        for entry in document["nodes"]:
            for key in entry.keys() & {"address", "http", "etcd"}:
                entry[key] = entry[key].replace("127.0.0.1", self.hosts.get_address(entry["id"]))
        config.path.write_text(yaml.safe_dump(document), encoding="utf-8")
        self.cluster = LocalCluster(self._directory)
        ensure_certificates(self.cluster.config)
        return self.cluster.members

    def _start(self, node: int) -> None:
        options = ["--config", str(self.cluster.config_path), "--node-id", str(node)]
        self._daemons.start(node, self.hosts.wrap(node, [*self.python, "-m", "paxos_twisted.server", *options]))

    def _wait_ready(self) -> None:
        for node in self.cluster.members:
            self._daemons.wait_for(partial(self._probe_readiness, node), f"node {node} is not ready")

    def _probe_readiness(self, node: NodeId) -> bool | None:
        return self.cluster.apis[node].readiness_error() is None or None


class EtcdApplication(EtcdApiSystem, PaxosTwisted):
    """A Paxos-Twisted cluster that runs the etcd application, and receives the same requests as etcd."""

    def __init__(self, *, baseline: Path | None = None, config: str = "") -> None:
        super().__init__(baseline=baseline, application="etcd", config=config)


def _load_until_snapshot(send: Callable[[], Sample], node: AdminClient) -> list[Sample]:
    """Repeat `send` until the node reports a durable snapshot that it started after this call."""
    first_slot, deadline, samples = node.status().adu, time.monotonic() + SNAPSHOT_TIMEOUT_S, []
    while time.monotonic() < deadline:
        samples.append(send())
        if (snapshot := node.status().snapshot) and snapshot.slot > first_slot:
            return samples
    raise ClusterError(f"no snapshot after {SNAPSHOT_TIMEOUT_S:g} s of load")
