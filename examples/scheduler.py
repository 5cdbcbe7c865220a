"""A scheduler that runs on several hosts, of which only the leader starts jobs. It needs the etcd application."""

import socket
import time

from paxos_twisted_client import PaxosError, connect

with connect(application="etcd") as store:
    while True:
        try:
            with store.election("scheduler").campaign(socket.gethostname()) as leader:
                while not leader.lost.wait(1):
                    store.put("last-run", time.ctime(), guard=leader)
                    print(f"running the jobs with token {leader.token}", flush=True)
        except PaxosError as error:
            print(f"campaigning again: {error}", flush=True)
            time.sleep(1)
