"""A scheduler that runs on several hosts, of which only the leader starts jobs. It needs the etcd application."""

import socket
import time
from contextlib import suppress

from paxos_twisted_client import LockLostError, OutcomeUnknownError, UnavailableError, connect

with connect(application="etcd") as store:
    election = store.election("scheduler")
    while True:
        with (
            suppress(LockLostError, OutcomeUnknownError, UnavailableError),
            election.campaign(socket.gethostname()) as leader,
        ):
            while not leader.lost.wait(1):
                store.put("last-run", time.ctime(), guard=leader)
                print(f"running the jobs with token {leader.token}", flush=True)
