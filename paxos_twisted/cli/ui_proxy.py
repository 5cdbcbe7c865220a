"""`paxosctl ui`: a local proxy that serves the live web UI.

A browser has no client certificate and does not trust the cluster's CA, so the proxy connects on its behalf::

    browser ── plaintext, loopback only ──> paxosctl ── TLS, with the user's credentials ──> each node

Every path starts with a random key, which keeps out other local users and other websites.
"""

import hmac
import re
import secrets
from collections.abc import Mapping
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final

import click

from paxos_twisted.admin.admin_client import AdminClient, NodeError, describe_errors, query_all
from paxos_twisted.admin.ui_actions import FAULT_RULES, HEAL, RESIGN, rules_for_action
from paxos_twisted.cli.command_line import EXIT_FAILED, GlobalOptions, ReachabilityNotices, fail
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.recording.page import LIVE_UI_CSP, Recording

TEXT_PLAIN: Final = "text/plain; charset=utf-8"


def serve(options: GlobalOptions, port: int) -> None:
    """Run the proxy until Ctrl-C."""
    config = options.config()
    apis = options.apis(config)
    results = query_all(apis.values(), AdminClient.clock_ns)
    if all(isinstance(result, NodeError) for result in results.values()):
        fail(describe_errors(results), EXIT_FAILED)
    try:
        proxy = _ProxyServer(port, config, apis)
    except OSError as error:
        fail(f"cannot listen on port {port}: {error.strerror}", EXIT_FAILED)
    with proxy, suppress(KeyboardInterrupt):
        click.echo(f"http://127.0.0.1:{proxy.server_port}/{proxy.key}/   (press Ctrl-C to stop)")
        proxy.serve_forever()


class _ProxyServer(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, port: int, config: Config, apis: Mapping[NodeId, AdminClient]) -> None:
        super().__init__(("127.0.0.1", port), _ProxyRequestHandler)
        self.key = secrets.token_hex(16)
        self._notices = ReachabilityNotices()
        self._apis = {str(node): api for node, api in apis.items() if api.address is not None}
        recording = Recording(config.shared.cluster, config.shared.engine, config.shared.application, config.members, 0)
        node_urls = {node: f"/{self.key}/{node}" if api.address else "" for node, api in apis.items()}
        self._html = recording.render_live_html(node_urls, config.grafana_url, has_buttons=True).encode()

    def route(self, method: str, path: str) -> tuple[int, str, bytes]:
        """Return the status, content type and body for the UI itself, a node's recording or an action.

        Raises:
            NodeError: The node is unreachable or rejected the request.
        """
        key, *rest = path[1:].split("/")
        if not hmac.compare_digest(key.encode(), self.key.encode()):
            return 403, TEXT_PLAIN, b"invalid key; open the URL printed by paxosctl ui\n"
        match method, *rest:
            case "GET", "":
                return 200, "text/html; charset=utf-8", self._html
            case "GET", node, endpoint if node in self._apis and re.fullmatch(r"segments\?after=[0-9]+", endpoint):
                return 200, "application/json", self._poll(self._apis[node], f"/{endpoint}")
            case "POST", node, action if node in self._apis and action in (RESIGN, HEAL, *FAULT_RULES):
                api = self._apis[node]
                if action == RESIGN:
                    api.post("handover", {})
                else:
                    api.post("fault", {"seed": 0, "rules": rules_for_action(action, api.node)})
                return 200, TEXT_PLAIN, b"done\n"
        return 404, TEXT_PLAIN, b"not found\n"

    def _poll(self, api: AdminClient, path: str) -> bytes:
        """Fetch a node's recording. The page shows only that a node is silent, so print why."""
        try:
            body = api.get(path)
        except NodeError as error:
            self._notices.update(api.node, error)
            raise
        self._notices.update(api.node, None)
        return body


class _ProxyRequestHandler(BaseHTTPRequestHandler):
    server: _ProxyServer
    timeout = 10

    def handle(self) -> None:
        with suppress(ConnectionError):  # The browser closed the connection.
            super().handle()

    def do_GET(self) -> None:
        try:
            code, content_type, body = self.server.route(self.command, self.path)
        except NodeError as error:
            code = 502
            content_type = TEXT_PLAIN
            body = str(error).encode()
        self.send_response(code)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Security-Policy", LIVE_UI_CSP)
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: Any, **__: Any) -> None:
        """Suppress the access log, because the UI polls ten times per second."""
