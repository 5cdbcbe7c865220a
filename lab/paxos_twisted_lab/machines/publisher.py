"""Publication of a failover test's metrics through `paxos_twisted_lab.machines.relay`."""

import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall
from twisted.internet.threads import deferToThread

from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_client.cli.benchmark.metrics import BenchMetrics
from paxos_twisted_lab.experiments.scripting import Experiment, Reporter
from paxos_twisted_lab.harness.load import Load
from paxos_twisted_lab.machines.backend import Service
from paxos_twisted_lab.machines.channel import Session
from paxos_twisted_lab.machines.metrics import FAULT_ACTIVE, RUNNING, Key, ProgressMetrics, ResultMetrics

SCRAPE_INTERVAL_S: Final = 1.0
SCRAPE_WAIT_S: Final = 1.5 * SCRAPE_INTERVAL_S
"""Maximum time to wait for a scrape, which never comes if Prometheus is down."""
SCRAPE_POLL_INTERVAL_S: Final = 0.05
PUSH_INTERVAL_S: Final = SCRAPE_INTERVAL_S / 4
PUSH_TIMEOUT_S: Final = 10.0


class RelayClient:
    """A blocking client of the relay, if there is one. It connects on demand, and stops at the first error."""

    def __init__(self, service: Service | None) -> None:
        self.service = service
        self.error = ""
        """The reason that a push failed, or "" if none has."""
        self._session: Session | None = None

    def push(self, body: bytes) -> int | None:
        """Replace the relay's metrics, and return the number of times that it has been scraped, or None on failure."""
        if self.service is None or self.error:
            return None
        try:
            self._session = self._session or self.service.connect(PUSH_TIMEOUT_S)
            return int(self._session.call({"metrics": body.decode()})["scrapes"])
        except (OSError, ValueError) as error:
            self.error = f"cannot push to paxos-relay: {error}"
            return None

    def close(self) -> None:
        """Disconnect. The relay keeps serving the last metrics."""
        if self._session is not None:
            self._session.close()
            self._session = None

    def wait_until_scraped(self, body: bytes, scrapes: int | None) -> None:
        """Wait briefly for a scrape of `body`, given the result of pushing it."""
        deadline = time.monotonic() + SCRAPE_WAIT_S
        while scrapes is not None and self.push(body) == scrapes and time.monotonic() < deadline:
            time.sleep(SCRAPE_POLL_INTERVAL_S)


class MetricsPublisher(Reporter):
    """An observer that pushes a scenario's state and client metrics, together with the results of earlier scenarios."""

    def __init__(self, reactor: Any, relay: RelayClient, key: Key, results: ResultMetrics) -> None:
        self._relay = relay
        self._key = key
        self._results = results.render()
        self._progress = ProgressMetrics()
        self._clients: BenchMetrics | None = None
        self._loop = LoopingCall(lambda: deferToThread(relay.push, self._render()))
        self._loop.clock = reactor

    async def attach(self, load: Load) -> None:
        """Start pushing, once Prometheus has scraped the counters at zero."""
        if self._relay.service is None:
            return
        app = APPLICATIONS[load.backend.config.shared.application]
        self._clients = BenchMetrics(app.name, load.clients, load_app_cli(app).is_rejected)
        load.observers.append(self._clients.on_done)
        self._progress.state[self._key] = RUNNING
        body = self._render()
        await deferToThread(lambda: self._relay.wait_until_scraped(body, self._relay.push(body)))
        self._stopped: Deferred[LoopingCall] = self._loop.start(PUSH_INTERVAL_S, now=False)

    def on_injected(self, experiment: Experiment) -> None:
        """Publish whether any fault is active."""
        is_active = any(impact.injected.healed_ns is None for impact in experiment.scenario.faults)
        self._progress.state[self._key] = FAULT_ACTIVE if is_active else RUNNING

    on_healed = on_injected

    def on_remote_client(self, outcomes: Mapping[str, int], rtts_ns: Sequence[int]) -> None:
        """Count the requests of a client that has finished on another host."""
        if self._clients is not None:
            for outcome, count in outcomes.items():
                self._clients.requests[outcome] += count
            for rtt_ns in rtts_ns:
                self._clients.request_duration.observe(rtt_ns / 1e9)

    async def close(self, results: ResultMetrics) -> None:
        """Push the final values of the client metrics, and `results`."""
        if self._loop.running:
            self._loop.stop()
            await self._stopped
        self._progress.state.clear()
        self._results = results.render()
        await deferToThread(self._relay.push, self._render())

    def _render(self) -> bytes:
        return (self._clients.render() if self._clients else b"") + self._progress.render() + self._results
