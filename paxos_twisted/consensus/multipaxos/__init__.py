"""Multi-Paxos: the proposer, acceptor and learner roles, their messages, and the engine that combines them."""

from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.learner import Learner
from paxos_twisted.consensus.multipaxos.messages import Accept, Decision, Learn, Prepare, Promise, Vote
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.settings import Settings

__all__ = [
    "Accept",
    "Acceptor",
    "Decision",
    "Learn",
    "Learner",
    "MultiPaxos",
    "Prepare",
    "Promise",
    "Proposer",
    "Settings",
    "Vote",
]
