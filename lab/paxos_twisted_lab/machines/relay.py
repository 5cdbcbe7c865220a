"""Metrics relay for failover tests: `python -m paxos_twisted_lab.machines.relay HOST:PORT`.

The test's clients run on the Ansible controller, which Prometheus often cannot reach (NAT, a laptop's firewall). They
therefore push their metrics to this relay, which serves them on a client host's benchmark port. Pushing requires the
token in `$PAXOS_RELAY_TOKEN`.
"""

import hmac
import os
import sys
from typing import Any, Final

from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.web import http
from twisted.web.resource import Resource
from twisted.web.server import Request, Site

from paxos_twisted.common.address import parse_address

IDLE_TIMEOUT_S: Final = 120
"""The relay exits after this long without a push, so that an interrupted test leaves nothing running."""

BODY_BYTES_MAX: Final = 256 * 1024


class MetricsRelay(Resource):
    """A resource that responds to GET with the body of the last authenticated PUT."""

    isLeaf = True

    def __init__(self, reactor: Any, token: str) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.idle: Deferred[None] = Deferred()
        self._timeout = reactor.callLater(IDLE_TIMEOUT_S, self.idle.callback, None)
        self._authorization = f"Bearer {token}".encode()
        self._metrics = b""
        self._scrapes = 0

    def render_GET(self, request: Any) -> bytes:
        """Serve a scrape."""
        request.setHeader("content-type", CONTENT_TYPE_PLAIN_0_0_4)
        self._scrapes += 1
        return self._metrics

    def render_PUT(self, request: Any) -> bytes:
        """Replace the metrics, and respond with the number of scrapes so far."""
        if hmac.compare_digest(request.getHeader(b"authorization") or b"", self._authorization):
            self._metrics = request.content.read()
            self._timeout.reset(IDLE_TIMEOUT_S)
            return b"%d" % self._scrapes
        request.setResponseCode(http.FORBIDDEN)
        return b""


class _BoundedRequest(Request):
    def handleContentChunk(self: Any, data: bytes) -> None:
        self.content.write(data[: BODY_BYTES_MAX - self.content.tell()])


def main(reactor: Any, listen: str) -> "Deferred[None]":
    """Serve on `listen` until the relay is idle."""
    address = parse_address(listen)
    relay = MetricsRelay(reactor, os.environ["PAXOS_RELAY_TOKEN"])
    site = Site(relay, requestFactory=_BoundedRequest, timeout=IDLE_TIMEOUT_S)  # type: ignore[no-untyped-call]
    reactor.listenTCP(address.port, site, interface=address.host)
    return relay.idle


if __name__ == "__main__":
    task.react(main, sys.argv[1:])
