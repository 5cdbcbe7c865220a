"""Multi-Paxos: the proposer, acceptor and learner roles, their messages, and the engine that combines them."""

from paxos_twisted.common.types import NO_ROUND
from paxos_twisted.consensus.engine import Batch, LinkState, Output, StoredState
from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.learner import Learner
from paxos_twisted.consensus.multipaxos.messages import Accept, Decision, Learn, Prepare, Promise, Vote
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.protocol.command import NOOP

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
