"""A scheduler that runs on several hosts, and starts each job once per period. It needs the etcd application."""

import os
import socket
import time
from datetime import timedelta

from paxos_twisted_client import PaxosError, connect
from paxos_twisted_client.etcd import Lock

SCHEDULE = {"heartbeat": timedelta(seconds=2), "report": timedelta(minutes=1), "cleanup": timedelta(days=1)}


def run_due_jobs(leader: Lock) -> None:
    for name, period in SCHEDULE.items():
        # The election alone would not do: a new leader must not repeat what its predecessor has run in this period.
        with store.once(f"jobs/{name}", every=period) as run:
            if run:
                store.put(f"results/{name}", f"{run.period:%F %T}", guard=run)
                print(f"ran {name} as the leader with token {leader.token}", flush=True)


with connect(application="etcd") as store:
    while True:
        try:
            with store.election("scheduler").campaign(f"{socket.gethostname()}:{os.getpid()}") as leadership:
                while not leadership.lost.wait(0.5):
                    run_due_jobs(leadership)
        except PaxosError as error:
            print(f"campaigning again: {error}", flush=True)
            time.sleep(1)
