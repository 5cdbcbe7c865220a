"""Multi-Paxos: the proposer, acceptor and learner roles, their messages, and the engine that combines them."""

from paxos_twisted.common.types import NO_ROUND
lazy from paxos_twisted.consensus.engine import Batch, LinkState, Output, StoredState
lazy from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
lazy from paxos_twisted.consensus.multipaxos.learner import Learner
lazy from paxos_twisted.consensus.multipaxos.messages import Accept, Decision, Learn, Prepare, Promise, Vote
lazy from paxos_twisted.consensus.multipaxos.proposer import Proposer
lazy from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
lazy from paxos_twisted.consensus.settings import Settings
lazy from paxos_twisted.protocol.command import NOOP

__all__ = [
    "NOOP",
    "NO_ROUND",
    "Accept",
    "Acceptor",
    "Batch",
    "Decision",
    "Learn",
    "Learner",
    "LinkState",
    "MultiPaxos",
    "Output",
    "Prepare",
    "Promise",
    "Proposer",
    "Settings",
    "StoredState",
    "Vote",
]
