"""paxosctl live: brings the live page to a browser, which has no certificate of ours and does not trust our authority.

    browser ── clear text, on this machine only ──> paxosctl ── TLS, as whoever has started it ──> each node

Every path begins with a random key, so that other accounts of this machine and other pages in the browser get nothing.
"""

import hmac
import re
import secrets
from collections.abc import Mapping
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final

import click

from paxos_twisted.admin.admin_client import NobodyListens, NodeApi, NodeError, ask_all
from paxos_twisted.admin.ui_actions import MEND, RESIGN, RULES, rules_for
from paxos_twisted.cli.command_line import EXIT_FAILED, Settings, fail, with_settings
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.recording import LIVE_POLICY, Film

TEXT: Final = "text/plain; charset=utf-8"


@click.command()
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="On this machine. Default: any free one.")
@with_settings
def live(settings: Settings, port: int) -> None:
    """Serve the live page, with buttons.

    With them you cut nodes off, slow them down, mend them, and let another one lead. The address works on this machine
    only, and with your rights, until you press ctrl-C.
    """
    config = settings.config()
    apis = settings.apis(config)
    answers = ask_all(apis.values(), NodeApi.clock_ns)
    if all(isinstance(answer, NodeError) for answer in answers.values()):
        fail("; ".join(f"node {node}: {error}" for node, error in answers.items()), EXIT_FAILED)
    try:
        relay = _Relay(port, config, apis)
    except OSError as error:
        fail(f"cannot listen on port {port}: {error.strerror}", EXIT_FAILED)
    with relay, suppress(KeyboardInterrupt):
        click.echo(f"http://127.0.0.1:{relay.server_port}/{relay.key}/   (ctrl-C stops it)")
        relay.serve_forever()


class _Relay(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, port: int, config: Config, apis: Mapping[NodeId, NodeApi]) -> None:
        super().__init__(("127.0.0.1", port), _Visit)
        self.key = secrets.token_hex(16)
        self._apis = {str(node): api for node, api in apis.items() if api.address is not None}
        film = Film(config.shared.cluster, config.shared.engine, config.shared.application, config.members, 0)
        places = {node: f"/{self.key}/{node}" if api.address else "" for node, api in apis.items()}
        self._page = film.live_page(places, has_buttons=True).encode()

    def answer(self, method: str, path: str) -> tuple[int, str, bytes]:
        """Code, type and body for /KEY/, /KEY/NODE/reels?after=… and /KEY/NODE/BUTTON.

        Raises:
            NodeError: the node does not answer, or refuses.
        """
        key, *rest = path[1:].split("/")
        if not hmac.compare_digest(key.encode(), self.key.encode()):
            return 403, TEXT, b"open the address that paxosctl live has printed\n"
        match method, *rest:
            case "GET", "":
                return 200, "text/html; charset=utf-8", self._page
            case "GET", node, page if node in self._apis and re.fullmatch(r"reels\?after=[0-9]+", page):
                return 200, "application/json", self._apis[node].page(f"/{page}")
            case "POST", node, button if node in self._apis and button in (RESIGN, MEND, *RULES):
                api = self._apis[node]
                if button == RESIGN:
                    api.order("handover", {})
                else:
                    api.order("fault", {"seed": 0, "rules": rules_for(button, api.node)})
                return 200, TEXT, b"done\n"
        return 404, TEXT, b"there is no such page\n"


class _Visit(BaseHTTPRequestHandler):
    server: _Relay
    timeout = 10

    def handle(self) -> None:
        with suppress(ConnectionError):  # the page was closed
            super().handle()

    def do_GET(self) -> None:
        try:
            code, kind, body = self.server.answer(self.command, self.path)
        except NobodyListens:
            return  # no answer at all: so the page tells a dead node from a silent one
        except NodeError as error:
            code, kind, body = 502, TEXT, str(error).encode()
        self.send_response(code)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Security-Policy", LIVE_POLICY)
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: Any, **__: Any) -> None:
        """Nothing: the page asks ten times a second."""
