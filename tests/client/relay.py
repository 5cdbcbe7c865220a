"""A TCP relay that delays, withholds or drops a real client's traffic."""

import select
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from paxos_twisted.common.address import Address


class Relay(socketserver.ThreadingTCPServer):
    """A relay to `target`, whose behavior the test changes through its attributes."""

    request_queue_size = 128

    def __init__(self, target: Address) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.target = target
        self.endpoint = f"127.0.0.1:{self.server_address[1]}"
        self.delay_s = 0.0
        self.is_silent = False
        self.clients: list[socket.socket] = []

    def finish_request(self, request: Any, client_address: Any) -> None:
        self.clients.append(request)
        with suppress(OSError), socket.create_connection(self.target) as node:
            while data := (source := select.select([request, node], [], [])[0][0]).recv(1 << 16):
                time.sleep(self.delay_s)
                if not self.is_silent:
                    (node if source is request else request).sendall(data)

    def drop_connections(self) -> None:
        for client in list(self.clients):
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)


@contextmanager
def run_relay(target: Address) -> Iterator[Relay]:
    with Relay(target) as relay:
        threading.Thread(target=relay.serve_forever, args=(0.02,)).start()
        try:
            yield relay
        finally:
            relay.shutdown()
            relay.drop_connections()
