"""The metrics relay serves the last push."""

from twisted.web.test.requesthelper import DummyRequest

from paxos_twisted_lab.machines.relay import MetricsRelay


def test_push_replaces_the_metrics_and_reports_the_number_of_scrapes() -> None:
    relay = MetricsRelay()
    assert relay.push("up 1") == 0
    assert relay.render_GET(DummyRequest([])) == b"up 1"
    assert relay.push("") == 1
