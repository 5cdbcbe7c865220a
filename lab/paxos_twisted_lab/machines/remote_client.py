"""`python -m paxos_twisted_lab.machines.remote_client CONFIG REQUESTS SEED`: a client of a story that runs on another
machine.

Prints what it has seen, as JSON: its history, by the date of this machine.
"""

import json
import sys
from pathlib import Path
from random import Random
from typing import cast

from twisted.internet.task import deferLater

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.history import write_history
from paxos_twisted.common.clock import date_ns
from paxos_twisted.config import config
from paxos_twisted_lab.backend import World
from paxos_twisted_lab.live_backend import Live
from paxos_twisted_lab.load import Load

KEYS = 100
POLL_S = 0.005


def main() -> None:
    """Make the requests, one after the other."""
    path, requests, seed = sys.argv[1:]
    world = Live(config.load(Path(path)), Path())

    async def story() -> Load:
        load = Load(cast(World, world), clients=1, keys=KEYS, requests=int(requests), rng=Random(int(seed)))
        load.run()
        while not load.is_done:
            await deferLater(world.clock, POLL_S)
        await load.close()
        return load

    load = world.play(story)
    lines = write_history(load.history, APPLICATIONS[world.config.shared.application].rules())
    print(json.dumps({"ahead_ns": date_ns(0), "reads": load.reads, "history": b"".join(lines).decode()}))


if __name__ == "__main__":
    main()
