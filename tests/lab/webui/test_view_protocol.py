"""Tests of the WebSocket protocol between a page and its view."""

from types import SimpleNamespace

from wsproto.connection import Connection, ConnectionType
from wsproto.events import CloseConnection, TextMessage

from paxos_twisted_lab.webui.server import _ViewProtocol


def test_reply_to_a_page_that_is_closing_is_dropped() -> None:
    """A reload sends a close frame, and a poll of the nodes can finish before the TCP connection has ended."""
    server = Connection(ConnectionType.SERVER)
    frames = []
    senders = []
    protocol = _ViewProtocol(SimpleNamespace(check=len, session_count=0), senders.append, b"")
    protocol.negotiationStarted(
        SimpleNamespace(sendTextMessage=lambda text: frames.append(server.send(TextMessage(text))))
    )
    protocol.negotiationFinished()
    [send] = senders
    send({"id": 1})
    server.receive_data(Connection(ConnectionType.CLIENT).send(CloseConnection(1001)))
    assert [type(event) for event in server.events()] == [CloseConnection]
    send({"id": 2})
    assert len(frames) == 1
