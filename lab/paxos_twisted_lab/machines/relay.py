"""Metrics relay for failover tests: `python -m paxos_twisted_lab.machines.relay HOST:PORT CHANNEL [CA_FILE]`.

The test's clients run on the Ansible controller, which Prometheus often cannot reach (NAT, a laptop's firewall). They
therefore push their metrics over a `paxos_twisted_lab.machines.channel` to this relay, which serves them on a client
host's benchmark port. It runs as the SSH user. Like a benchmark, it serves only Prometheus, unless the cluster is
plaintext and thus has no CA_FILE.
"""

import os
import sys
from pathlib import Path
from threading import Thread
from typing import Any

from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.threads import blockingCallFromThread
from twisted.web.resource import Resource

from paxos_twisted.common.address import parse_address
from paxos_twisted.security.identity import Identity
from paxos_twisted.transport.errors import describe_network_error
from paxos_twisted_client.cli.benchmark.metrics_exporter import make_metrics_factory
from paxos_twisted_lab.machines.channel import accept_controllers, read_requests, send_reply


class MetricsRelay(Resource):
    """A resource that serves the metrics of the last push."""

    isLeaf = True
    _metrics = b""
    _scrapes = 0

    def render_GET(self, request: Any) -> bytes:
        """Serve a scrape."""
        request.setHeader("content-type", CONTENT_TYPE_PLAIN_0_0_4)
        self._scrapes += 1
        return self._metrics

    def push(self, metrics: str) -> int:
        """Replace the metrics, and return the number of scrapes so far."""
        self._metrics = metrics.encode()
        return self._scrapes


def main(reactor: Any, listen: str, channel: str, ca_file: str = "") -> Deferred[None]:
    """Serve on `listen` until the relay is idle."""
    address = parse_address(listen)
    relay = MetricsRelay()  # type: ignore[no-untyped-call]
    factory = make_metrics_factory(reactor, relay, Identity(Path(ca_file)) if ca_file else None)
    try:
        reactor.listenTCP(address.port, factory, interface=address.host)
    except CannotListenError as error:
        sys.exit(f"cannot listen on {address}: {describe_network_error(error)}")
    idle: Deferred[None] = Deferred()

    def receive_pushes() -> None:
        try:
            for connection in accept_controllers(channel, os.getuid()):
                for request in read_requests(connection):
                    send_reply(connection, {"scrapes": blockingCallFromThread(reactor, relay.push, request["metrics"])})
        finally:
            reactor.callFromThread(idle.callback, None)

    Thread(target=receive_pushes, daemon=True).start()  # A thread of the reactor's pool would delay its shutdown.
    return idle


if __name__ == "__main__":
    task.react(main, sys.argv[1:])
