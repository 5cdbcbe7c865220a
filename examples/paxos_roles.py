"""A proposer, three acceptors and a learner decide one value. Messages are plain method calls."""

from paxos_twisted.consensus.multipaxos import Acceptor, Batch, Learner, Proposer

proposer = Proposer(node=1, nodes=3)
acceptors = [Acceptor(node) for node in (1, 2, 3)]
learner = Learner(node=1, nodes=3)

# Phase 1: the second promise completes a quorum. It reports no votes, so any value may be proposed.
prepare = proposer.prepare()
for acceptor in acceptors:
    proposer.handle_promise(acceptor.handle_prepare(prepare))
    print(f"Node {acceptor.node} promises round {acceptor.rnd}. Phase 1 is complete: {proposer.phase1_done}")

# Phase 2: the second vote completes a quorum. A slot is decided only once, so the third has no effect.
proposer.propose(Batch.from_values(["hello"]))
(accept,) = proposer.take_accepts()
for acceptor in acceptors:
    decisions = learner.handle_learn(acceptor.handle_accept(accept))
    print(f"Node {acceptor.node} votes in slot {accept.slot}. New decisions: {decisions}")
