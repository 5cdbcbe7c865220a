"""Export of a benchmark's metrics over HTTP, or to a file for node-exporter's textfile collector."""
# mypy: disallow-untyped-calls=False
# twisted.web is mostly unannotated.

from pathlib import Path
from typing import Any, Final

import click
from prometheus_client import CollectorRegistry, generate_latest, write_to_textfile
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.task import LoopingCall, deferLater
from twisted.web.resource import Resource
from twisted.web.server import Request as HttpRequest
from twisted.web.server import Site

from paxos_twisted.security.identity import Identity
from paxos_twisted_client.cli.benchmark.metrics_tls import PrometheusOnlyFactory

FILE_PERIOD_S: Final = 1.0
"""The interval between writes of the metrics file, matching the scrape interval."""

SCRAPE_TIMEOUT_S: Final = 2.0
"""Maximum time to wait for the next scrape: two scrape intervals."""

FLUSH_DELAY_S: Final = 0.01
"""Time for the reactor to send the response to a scrape before the process exits."""

HTTP_TIMEOUT_S: Final = 120
"""Time after which an idle connection is closed."""


class _BodilessRequest(HttpRequest):
    def handleContentChunk(self, data: bytes) -> None:
        """Discard the body, which Twisted would store without a limit."""


def make_metrics_factory(reactor: Any, resource: Resource, identity: Identity | None) -> Any:
    """Create a factory that serves `resource` to Prometheus, or to anyone if a plaintext cluster has no `identity`."""
    site = Site(resource, requestFactory=_BodilessRequest, timeout=HTTP_TIMEOUT_S, reactor=reactor)
    return site if identity is None else PrometheusOnlyFactory(site, identity)


def _listen(reactor: Any, port: int, factory: Any) -> Any:
    """Listen on all interfaces, using dual-stack IPv6 if it is available."""
    try:
        return reactor.listenTCP(port, factory, interface="::")
    except CannotListenError:
        return reactor.listenTCP(port, factory)


class MetricsExporter:
    """An exporter that publishes a running benchmark's metrics."""

    def __init__(
        self, reactor: Any, registry: CollectorRegistry, port: int | None, file: Path | None, identity: Identity | None
    ) -> None:
        """Start exporting.

        Args:
            reactor: The reactor for the listener and the timer.
            registry: The metrics to export.
            port: The port on which to serve `/metrics` on all interfaces, or None.
            file: The file to rewrite once per second, or None.
            identity: The client's credentials, or None if the cluster is plaintext.

        Raises:
            CannotListenError: The port is in use.
            OSError: The file cannot be written.
        """
        self._registry = registry
        self._file = file
        self._loop: LoopingCall | None = None
        self._write_error = ""
        self._reactor = reactor
        self._resource = _MetricsResource(registry)
        root = Resource()
        root.putChild(b"metrics", self._resource)
        self._port = None if port is None else _listen(reactor, port, make_metrics_factory(reactor, root, identity))
        if file is not None:
            self.write()
            self._loop = LoopingCall(self._refresh)
            self._loop.clock = reactor
            self._loop.start(FILE_PERIOD_S).addErrback(lambda failure: None)  # The final write in `close` reports it.

    def _refresh(self) -> None:
        """Write the file. A failure must not end the loop, or the file would stay outdated after the cause has gone."""
        previous_error, self._write_error = self._write_error, ""
        try:
            self.write()
        except OSError as error:
            self._write_error = f"cannot write {self._file}: {error.strerror}; retrying"
            if self._write_error != previous_error:
                click.echo(self._write_error, err=True)

    async def wait_for_scrape(self) -> None:
        """Wait for the next scrape, or for `SCRAPE_TIMEOUT_S`. Return immediately if no port is open.

        `rate()` needs a sample from before and after the requests, and a benchmark can fit between two scrapes.
        """
        if self._port is not None:
            scraped = self._resource.next_scrape = Deferred()
            await scraped.addTimeout(SCRAPE_TIMEOUT_S, self._reactor, onTimeoutCancel=lambda *_: None)

    def write(self) -> None:
        """Replace the metrics file atomically.

        Raises:
            OSError: The file cannot be written.
        """
        assert self._file is not None
        write_to_textfile(str(self._file), self._registry)

    async def close(self) -> None:
        """Stop listening, finish the responses in progress and write the final values."""
        if self._port is not None:
            await maybeDeferred(self._port.stopListening)
            await deferLater(self._reactor, FLUSH_DELAY_S)
        if self._loop is not None:
            if self._loop.running:
                self._loop.stop()
            self.write()


class _MetricsResource(Resource):
    """A resource that responds on the reactor thread.

    The one in `prometheus_client.twisted` uses a thread, which deadlocks with a reactor that stops during a scrape.
    """

    isLeaf = True

    def __init__(self, registry: CollectorRegistry) -> None:
        super().__init__()
        self._registry = registry
        self.next_scrape: Deferred[None] = Deferred()

    def render_GET(self, request: HttpRequest) -> bytes:
        request.setHeader("content-type", CONTENT_TYPE_PLAIN_0_0_4)
        body = generate_latest(self._registry)  # The callback may start the benchmark.
        if not self.next_scrape.called:
            self.next_scrape.callback(None)
        return body
