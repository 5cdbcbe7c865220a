"""Tests of the connections that `paxoscluster ui` refuses."""

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from urllib.parse import urlsplit

import pytest
from wsproto import ConnectionType, WSConnection
from wsproto.events import RejectConnection, Request, TextMessage

from paxos_twisted_lab.webui.server import SESSIONS_MAX
from tests.lab.webui.ui_server import serve_ui

pytestmark = [pytest.mark.integration, pytest.mark.stage("examples")]


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve_ui(tmp_path_factory.mktemp("no-cluster")) as url:
        yield url


@contextmanager
def connect(url: str, key: str | None = None, origin: str | None = None) -> Iterator[Iterator[Any]]:
    """Open the Play view's WebSocket. Yield its messages, or the status of a rejection, until the server closes it."""
    address = urlsplit(url)
    client = WSConnection(ConnectionType.CLIENT)
    target = f"/play?key={address.fragment if key is None else key}"
    headers = [(b"Origin", (origin or f"http://{address.netloc}").encode())]

    def receive() -> Iterator[Any]:
        while data := connection.recv(1 << 16):
            client.receive_data(data)
            for event in client.events():
                if isinstance(event, RejectConnection):
                    yield event.status_code
                elif isinstance(event, TextMessage):
                    yield json.loads(event.data)

    with socket.create_connection((address.hostname, address.port or 0), timeout=60) as connection:
        connection.sendall(client.send(Request(address.netloc, target, extra_headers=headers)))
        yield receive()


def test_foreign_origin_is_rejected(url: str) -> None:
    with connect(url, origin="http://other.example") as messages:
        assert next(messages) == 403


@pytest.mark.parametrize("key", ["", "wrong"])
def test_wrong_key_gets_only_the_reason_and_is_disconnected(url: str, key: str) -> None:
    with connect(url, key) as messages:
        (refusal,) = messages
    assert list(refusal) == ["error"]
    assert "access key" in refusal["error"]


def test_connection_beyond_the_limit_is_told_why_until_another_closes(url: str) -> None:
    with ExitStack() as stack:
        for _ in range(SESSIONS_MAX):
            assert "lessons" in next(stack.enter_context(connect(url)))
        for _ in range(2):  # The end of a refused connection must not free a session.
            (refusal,) = stack.enter_context(connect(url))
            assert "too many connections" in refusal["error"]
    for _ in range(1000):  # The server may accept a connection before it sees the others close.
        with connect(url) as messages:
            if "lessons" in next(messages):
                return
    pytest.fail("closed connections still count")
