"""A client that the agent runs on a remote host during an experiment.

    python -m paxos_twisted_lab.machines.remote_client CONFIG REQUESTS SEED

It prints a JSON object with its history, its metrics and the offset from this host's monotonic to its wall clock.
"""

import json
import sys
from pathlib import Path
from random import Random
from typing import cast

from twisted.internet.task import deferLater

from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.history import write_history
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.config import config
from paxos_twisted_client.cli.benchmark.metrics import BenchMetrics
from paxos_twisted_lab.harness.backend import Backend
from paxos_twisted_lab.harness.load import Load
from paxos_twisted_lab.local.live_backend import LiveBackend

KEY_COUNT = 100
POLL_INTERVAL_S = 0.005


def main() -> None:
    """Send the requests sequentially and print the history."""
    path, requests, seed = sys.argv[1:]
    backend = LiveBackend(config.load(Path(path)), Path())
    app = APPLICATIONS[backend.config.shared.application]
    metrics = BenchMetrics(app.name, [], load_app_cli(app).is_rejected)

    async def script() -> Load:
        load = Load(cast(Backend, backend), clients=1, keys=KEY_COUNT, requests=int(requests), rng=Random(int(seed)))
        load.observers.append(metrics.on_done)
        load.run()
        while not load.is_done:
            await deferLater(backend.clock, POLL_INTERVAL_S)
        await load.close()
        return load

    load = backend.run(script)
    result = {
        "ahead_ns": to_wall_time_ns(0),
        "reads": load.reads,
        "history": b"".join(write_history(load.history, app.make_model())).decode(),
        "outcomes": metrics.requests,
        "rtts_ns": list(load.clients[0].rtts_ns),
    }
    print(json.dumps(result))


if __name__ == "__main__":
    main()
