"""A webhook that records Alertmanager's notifications, and answers as a test tells it to."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

SECRET = "s3cret-of-the-webhook"

HANG = 0
"""In place of a status: do not answer."""


class Webhook(ThreadingHTTPServer):
    def __init__(self, address: str) -> None:
        super().__init__((address, 0), Handler)
        self.url = f"http://{address}:{self.server_port}/hook/{SECRET}?token={SECRET}"
        self.statuses = [200]  # The next answers. The last one repeats.
        self.accepted: list[dict[str, Any]] = []
        self.closed = threading.Event()

    def firing(self, name: str) -> list[dict[str, Any]]:
        """Return the accepted alerts of a name, each with the `externalURL` of its notification."""
        return [
            alert | {"externalURL": notification["externalURL"]}
            for notification in self.accepted
            for alert in notification["alerts"]
            if alert["labels"]["alertname"] == name and alert["status"] == "firing"
        ]


class Handler(BaseHTTPRequestHandler):
    server: Webhook

    def do_POST(self) -> None:
        notification = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        statuses = self.server.statuses
        status = statuses.pop(0) if len(statuses) > 1 else statuses[0]
        if status == HANG:
            self.server.closed.wait()
            return
        if status == 200:
            self.server.accepted.append(notification)
        self.send_response(status)
        self.send_header("Location", "/login")
        self.end_headers()
        self.wfile.write(f"You asked for {self.path}".encode())

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        pass


@contextmanager
def run_webhook(address: str = "127.0.0.1") -> Iterator[Webhook]:
    with Webhook(address) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.closed.set()
            server.shutdown()
