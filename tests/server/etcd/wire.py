"""An etcd node in the test's process, and clients of its etcd port that control every byte."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import hpack
import wsproto
from google.protobuf.message import Message
from wsproto.events import AcceptConnection, Event, Request, TextMessage

from paxos_twisted.common.principal import Principal
from paxos_twisted.server.etcd.schema import METHODS
from tests.server.helpers import FakeTransport
from tests.server.in_process_node import InProcessNode

DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, _, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM, END_HEADERS = 1, 4
PATHS = {method.name: path for path, method in METHODS.items()}
READ_BYTES = 65_536
LARGE_WINDOW = 1 << 30

Headers = Iterable[tuple[str, str]]


def make_frame(kind: int, stream: int = 0, payload: bytes = b"", flags: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


def set_stream_window(size: int) -> bytes:
    return make_frame(SETTINGS, 0, b"\0\4" + size.to_bytes(4))


PREFACE = (
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    + set_stream_window(LARGE_WINDOW)
    # Acknowledge the node's settings. The default window is smaller than one read, and the clients ignore it.
    + make_frame(SETTINGS, flags=1)
    + make_frame(WINDOW_UPDATE, 0, LARGE_WINDOW.to_bytes(4))
)


def encode_headers(name: str, extra: Headers = (), encoder: hpack.Encoder | None = None) -> bytes:
    headers = {":method": "POST", ":scheme": "http", ":path": PATHS.get(name, name), ":authority": "node"}
    return (encoder or hpack.Encoder()).encode(headers | {"content-type": "application/grpc"} | dict(extra), False)


def make_headers(stream: int, name: str, extra: Headers = ()) -> bytes:
    return make_frame(HEADERS, stream, encode_headers(name, extra), END_HEADERS)


def add_prefix(message: Message | bytes) -> bytes:
    data = message if isinstance(message, bytes) else message.SerializeToString()
    return len(data).to_bytes(5) + data


def make_data(stream: int, body: bytes, *, end: bool = True) -> bytes:
    frames = [make_frame(DATA, stream, body[offset : offset + 16_384]) for offset in range(0, len(body), 16_384)]
    return b"".join(frames) + make_frame(DATA, stream, flags=END_STREAM) * end


def make_call(stream: int, name: str, request: Message | bytes, extra: Headers = (), *, end: bool = True) -> bytes:
    return make_headers(stream, name, extra) + make_data(stream, add_prefix(request), end=end)


def make_post(path: str, body: bytes, headers: str = "") -> bytes:
    return f"POST {path} HTTP/1.1\r\nHost: node\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body


class EtcdNode(InProcessNode):
    """A node of the etcd application, which delivers the bytes of its `clients` in every turn."""

    def __init__(self, directory: Path, extra_config: str = "") -> None:
        self.clients: list[RawClient] = []
        super().__init__(directory, extra_config, application="etcd")
        self.port = self.service.getServiceNamed("etcd").port

    def deliver_input(self) -> None:
        for client in list(self.clients):
            client.deliver()

    def disconnect_all(self) -> None:
        while self.clients:
            self.clients.pop().disconnect()


class RawClient(FakeTransport):
    """An in-memory connection that delivers one read per turn, unless the node has stopped reading."""

    def __init__(self, node: EtcdNode, data: bytes = b"", principal: Principal | None = None) -> None:
        super().__init__()
        self.node, self.principal, self.unsent = node, principal, bytearray(data)
        node.clients.append(self)
        self.connect(node.port.buildProtocol(None))

    @property
    def is_closed(self) -> bool:
        return self.is_aborted or self.is_half_closed

    @property
    def is_settled(self) -> bool:
        """Whether the node has parsed or rejected all input."""
        return self.is_closed or not (self.unsent or self.protocol.backlog)

    @property
    def output(self) -> bytes:
        return b"".join(self.written)

    def set_authenticated(self) -> None:
        """Stand in for the TLS layer."""

    def run_before_authentication(self, step: Callable[[], bool]) -> None:
        self.node.port.context.scheduler.run_later(step)

    def deliver(self) -> None:
        if self.is_closed:
            self.node.clients.remove(self)
            self.disconnect()
        elif self.is_reading and self.unsent:
            self.protocol.dataReceived(bytes(self.unsent[:READ_BYTES]))
            del self.unsent[:READ_BYTES]


class GrpcClient(RawClient):
    """An HTTP/2 client that ignores flow control, and records what it receives by stream."""

    def __init__(self, node: EtcdNode, data: bytes = b"", principal: Principal | None = None) -> None:
        super().__init__(node, PREFACE + data, principal)
        self.headers: defaultdict[int, dict[str, str]] = defaultdict(dict)
        self.messages: defaultdict[int, list[bytes]] = defaultdict(list)
        self.frame_kinds: defaultdict[int, set[int]] = defaultdict(set)
        self.last_stream_ids: list[int] = []
        """The last processed stream, according to each GOAWAY frame."""
        self.reset_codes: dict[int, int] = {}
        self._bodies: defaultdict[int, bytearray] = defaultdict(bytearray)
        self._buffer = bytearray()
        self._decoder = hpack.Decoder()

    def write(self, data: bytes) -> None:
        buffer = self._buffer
        buffer += data
        while len(buffer) >= (end := 9 + int.from_bytes(buffer[:3])):
            kind, stream, payload = buffer[3], int.from_bytes(buffer[5:9]), bytes(buffer[9:end])
            del buffer[:end]
            self.frame_kinds[stream].add(kind)
            if kind == HEADERS:
                self.headers[stream].update(self._decoder.decode(payload))
            elif kind == GOAWAY:
                self.last_stream_ids.append(int.from_bytes(payload[:4]))
            elif kind == RST_STREAM:
                self.reset_codes[stream] = int.from_bytes(payload)
            elif kind == DATA:
                body = self._bodies[stream]
                body += payload
                while len(body) >= (end := 5 + int.from_bytes(body[1:5])):
                    self.messages[stream].append(bytes(body[5:end]))
                    del body[:end]

    def wait_for_status(self, stream: int = 1) -> tuple[int, str]:
        headers = self.headers[stream]
        self.node.run_until(lambda: "grpc-status" in headers or self.is_closed)
        return int(headers["grpc-status"]), headers.get("grpc-message", "")


class WebSocketClient(RawClient):
    """A WebSocket client that, like Vitastor, requires each message to be one frame."""

    def __init__(
        self, node: EtcdNode, path: str, principal: Principal | None = None, protocols: Iterable[str] = ()
    ) -> None:
        self._socket = wsproto.WSConnection(wsproto.ConnectionType.CLIENT)
        self._events: list[Event] = []
        self._texts = [""]
        super().__init__(node, self._socket.send(Request("node", path, subprotocols=list(protocols))), principal)
        assert isinstance(self.read_event(), AcceptConnection)

    def write(self, data: bytes) -> None:
        if data:
            self._socket.receive_data(data)
        for event in self._socket.events():
            if isinstance(event, TextMessage):
                assert event.frame_finished == event.message_finished
                self._texts[-1] += event.data
                self._texts += [""] * event.message_finished
            else:
                self._events.append(event)

    def send(self, *events: Event) -> None:
        self.unsent += b"".join(map(self._socket.send, events))

    def read_event(self) -> Event:
        self.node.run_until(lambda: self._events)
        return self._events.pop(0)

    def read_json(self) -> Any:
        self.node.run_until(lambda: len(self._texts) > 1)
        return json.loads(self._texts.pop(0))
