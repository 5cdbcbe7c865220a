"""Tests for the benchmark's metrics endpoint, on a simulated reactor."""
# mypy: disallow-untyped-calls=False

import ssl
from contextlib import suppress

from prometheus_client import CollectorRegistry, Gauge
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock, StringTransport

from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.identity import Identity
from paxos_twisted_client.cli.benchmark.metrics_exporter import FILE_PERIOD_S, FLUSH_DELAY_S, MetricsExporter


def test_file_is_written_again_after_a_failure(tmp_path, capsys) -> None:
    reactor, directory = MemoryReactorClock(), tmp_path / "metrics"
    directory.mkdir()
    MetricsExporter(reactor, CollectorRegistry(), None, directory / "bench.prom", None)
    directory.rename(tmp_path / "unmounted")
    reactor.pump([FILE_PERIOD_S] * 3)
    directory.mkdir()
    reactor.advance(FILE_PERIOD_S)
    assert (directory / "bench.prom").exists()
    assert capsys.readouterr().err.count("No such file or directory") == 1


def test_scrape_during_shutdown_is_answered_without_another_reactor_turn() -> None:
    """Prometheus keeps its connection open. A thread that waited for the stopping reactor would deadlock with it."""
    reactor, registry, transport = MemoryReactorClock(), CollectorRegistry(), StringTransport()
    Gauge("clients", "The number of clients.", registry=registry).set(4)
    exporter = MetricsExporter(reactor, registry, 7299, None, None)
    channel = reactor.tcpServers[0][1].buildProtocol(transport.getPeer())
    channel.makeConnection(transport)
    closed = Deferred.fromCoroutine(exporter.close())
    reactor.advance(FLUSH_DELAY_S)
    assert closed.called

    channel.dataReceived(b"GET /metrics HTTP/1.1\r\nHost: client\r\n\r\n")
    assert transport.value().endswith(b"\nclients 4.0\n")
    assert b"Content-Type: text/plain; version=0.0.4" in transport.value()


def test_prometheus_is_exempt_from_the_limits_for_strangers(tmp_path) -> None:
    """The nodes' limit on TLS overhead would close its connection after about a thousand scrapes."""
    issue_certificates(tmp_path, "lab", {}, ["operator", "prometheus"])
    reactor, transport = MemoryReactorClock(), StringTransport()
    MetricsExporter(reactor, CollectorRegistry(), 7299, None, Identity(tmp_path / "operator.crt"))
    server = reactor.tcpServers[0][1].buildProtocol(transport.getPeer())
    server.makeConnection(transport)
    context = Identity(tmp_path / "prometheus.crt").credentials.client_context
    context.verify_mode = ssl.CERT_NONE
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing)

    def exchange() -> None:
        server.dataReceived(outgoing.read())
        incoming.write(transport.value())
        transport.clear()

    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    exchange()
    for _ in range(1100):
        client.write(b"GET /metrics HTTP/1.1\r\nHost: client\r\n\r\n")
        exchange()
        assert client.read(16_384).startswith(b"HTTP/1.1 200")
