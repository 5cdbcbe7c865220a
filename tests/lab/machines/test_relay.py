"""The metrics relay accepts only authenticated pushes, and exits when they stop."""

from io import BytesIO

import pytest
from twisted.internet.task import Clock
from twisted.web.test.requesthelper import DummyRequest

from paxos_twisted_lab.machines.relay import IDLE_TIMEOUT_S, MetricsRelay


@pytest.mark.parametrize(("token", "is_accepted"), [("secret", True), ("guess", False), (None, False)])
def test_only_an_authenticated_push_updates_metrics_and_defers_exit(token: str | None, is_accepted: bool) -> None:
    clock = Clock()
    relay = MetricsRelay(clock, "secret")
    request = DummyRequest([])
    request.content = BytesIO(b"up 1")
    if token:
        request.requestHeaders.addRawHeader("authorization", f"Bearer {token}")
    clock.advance(IDLE_TIMEOUT_S - 1)
    relay.render_PUT(request)
    clock.advance(1)
    assert relay.render_GET(DummyRequest([])) == (b"up 1" if is_accepted else b"")
    assert relay.idle.called != is_accepted


def test_push_reports_the_number_of_scrapes() -> None:
    relay, request = MetricsRelay(Clock(), "secret"), DummyRequest([])
    request.content = BytesIO()
    request.requestHeaders.addRawHeader("authorization", "Bearer secret")
    assert relay.render_PUT(request) == b"0"
    relay.render_GET(DummyRequest([]))
    assert relay.render_PUT(request) == b"1"
