"""Publication of a failover scenario's client metrics through `paxos_twisted_lab.machines.relay`."""

from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall, deferLater
from twisted.internet.threads import deferToThread

from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_client.cli.metrics import BenchMetrics
from paxos_twisted_lab.experiment import Reporter
from paxos_twisted_lab.load import Load

SCRAPE_INTERVAL_S: Final = 1.0
PUSH_INTERVAL_S: Final = SCRAPE_INTERVAL_S / 4
PUSH_TIMEOUT_S: Final = 2.0


class MetricsPublisher(Reporter):
    """An observer that pushes client metrics to a relay. A failed push never fails the scenario."""

    def __init__(self, reactor: Any, address: str, token: str) -> None:
        """Prepare to push to the relay at `address` (host:port). An empty address disables publishing."""
        self.error = ""
        """The reason the last push failed, or "" if it succeeded."""
        self._reactor = reactor
        self._address = address
        self._token = token
        self._loop: LoopingCall | None = None

    async def attach(self, load: Load) -> None:
        """Start pushing, and give Prometheus time to scrape the counters at zero."""
        if not self._address:
            return
        app = APPLICATIONS[load.backend.config.shared.application]
        metrics = BenchMetrics(app.name, load.clients, load_app_cli(app).is_rejected)
        load.observers.append(metrics.on_done)
        self._loop = LoopingCall(lambda: deferToThread(self._push, metrics.render()))
        self._loop.clock = self._reactor
        self._stopped: Deferred[LoopingCall] = self._loop.start(PUSH_INTERVAL_S)
        await deferLater(self._reactor, SCRAPE_INTERVAL_S)

    async def close(self) -> None:
        """Push the final values and stop."""
        if self._loop is not None:
            self._loop.stop()
            await self._stopped
            await self._loop.f()  # type: ignore[misc]

    def _push(self, body: bytes) -> None:
        try:
            with closing(HTTPConnection(self._address, timeout=PUSH_TIMEOUT_S)) as connection:
                connection.request("PUT", "/metrics", body, {"Authorization": f"Bearer {self._token}"})
                status = connection.getresponse().status
            self.error = "" if status == HTTPStatus.OK else f"{self._address} returned HTTP {status}"
        except (OSError, HTTPException) as error:
            self.error = f"cannot reach {self._address}: {error}"
