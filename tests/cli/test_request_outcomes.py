"""`paxosctl` reports a rejection only if no attempt can have been applied."""

from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.cli.command_line import EXIT_FAILED, EXIT_UNKNOWN, post_to_any_node
from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId


@contextmanager
def respond_with(*statuses: int | None) -> Iterator[AdminClient]:
    """Serve one request per status. None closes the connection without a response."""
    remaining = iter(statuses)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            if status := next(remaining):
                self.send_error(status)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield AdminClient(NodeId(1), Address("127.0.0.1", server.server_port), timeout_s=60)
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("first_status", "exit_code"),
    [(409, EXIT_FAILED), (503, EXIT_FAILED), (500, EXIT_UNKNOWN), (504, EXIT_UNKNOWN), (None, EXIT_UNKNOWN)],
)
def test_rejection_does_not_cover_earlier_attempts(first_status: int | None, exit_code: int) -> None:
    """A caller who revokes their own certificate, for example, is rejected because the first attempt was applied."""
    stopped = AdminClient(NodeId(2), Address("127.0.0.1", 1))
    with respond_with(first_status, 403) as api, pytest.raises(SystemExit) as raised:
        post_to_any_node([api, stopped, api], "users", {"kind": "revoke", "name": "operator"})
    assert raised.value.code == exit_code
