"""A node in the test's process."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.internet.epollreactor import EPollReactor

from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.config import parse
from paxos_twisted.config.render import make_config
from paxos_twisted.server.service import make_node
from paxos_twisted.storage.directory import bootstrap, create
from paxos_twisted_lab.local.ports import allocate_ports
from tests.server.helpers import NODE_1, close_reactor


class InProcessNode:
    """A real one-node cluster whose reactor runs only on request."""

    def __init__(self, directory: Path, extra_config: str = "", *, application: str = "bank") -> None:
        ports = tuple(allocate_ports(3 if application == "etcd" else 2))
        text = make_config(0, ports=[ports], application=application, extra_config=extra_config)
        self.config = config = parse(text, str(directory / "cluster.yml"))
        ensure_certificates(config)
        data_dir = config.nodes[0].data_dir
        bootstrap({NODE_1: (data_dir, create(data_dir, config.shared.cluster, NODE_1))}, config.shared.cluster)
        self.reactor = EPollReactor()
        self.longest_turn_s = 0.0
        """The most CPU time that a turn has taken, which does not depend on the host's load."""
        self.service: Any = make_node(config, 1, self.reactor, on_failure=print)
        self.service.startService()
        self.run_until(lambda: self.service.status.not_ready_reason() is None)
        self.connections = self.service.listener.connections

    def deliver_input(self) -> None:
        """Pass the bytes of clients that have no socket to the node. This is a part of every turn."""

    def run_turn(self, timeout_s: float = 0) -> None:
        started_s = time.thread_time()
        self.deliver_input()
        self.reactor.iterate(timeout_s)
        self.longest_turn_s = max(self.longest_turn_s, time.thread_time() - started_s)
        assert not self.service.lifecycle.failure

    def run_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline, "timed out"
            self.run_turn(0.001)

    def stop(self) -> None:
        stopped = self.service.stopService()
        self.run_until(lambda: stopped.called)
        close_reactor(self.reactor)
