"""Three Multi-Paxos engines survive the crash of their leader. One loop is their clock, network and disks."""

from itertools import count, islice
from random import Random

from paxos_twisted.consensus.multipaxos import Batch, LinkState, MultiPaxos, Settings, StoredState

NODES = (1, 2, 3)
engines, disks, logs = {}, {node: [] for node in NODES}, {}
clock_ms = count(step=20)


def start(node):
    engines[node] = MultiPaxos(node, NODES, Settings(), Random(node), StoredState(disks[node]))
    logs[node] = []
    for peer in engines.keys() - {node}:
        engines[node].on_link(peer, LinkState.UP)
        engines[peer].on_link(node, LinkState.UP)


def run():
    """Simulate two seconds, print the logs and return the leader."""
    for now_ms in islice(clock_ms, 100):
        for node, engine in engines.items():
            engine.on_tick(now_ms)
            output = engine.take_output()
            if output.records:  # The messages in `sends_after` may leave only once these are durable.
                disks[node] += output.records
                engine.on_persisted(output.write_no)
            for *_, receivers, message in output.sends + output.sends_after:
                for receiver in engines.keys() & receivers:
                    engines[receiver].on_message(node, message)
            for decided in output.decided:
                logs[node] += decided.decode()
    (leader,) = {engine.leader for engine in engines.values()}
    print(f"Node {leader} leads. Logs: {logs}")
    return leader


for node in NODES:
    start(node)
old_leader = run()
engines[old_leader].on_propose(Batch.from_values(["a", "b"]))
run()

del engines[old_leader], logs[old_leader]  # A crash loses everything but the disk.
new_leader = run()
engines[new_leader].on_propose(Batch.from_values(["c"]))
run()

start(old_leader)  # It recovers "a" and "b" from its disk, and fetches "c" from a peer.
run()
