"""The three roles of Multi-Paxos [Lamport, Paxos Made Simple, sections 2.2, 2.3 and 3].

    paxossim --roles FILE           check the handlers, and then simulate clusters with faults
    paxoscluster up --roles FILE    run the bank on them

Each handler takes one message and returns its response, or None. The node does all networking and storage. Keep your
state in attributes of `self`. To use the built-in version of a role, delete its class.

Messages can be lost, duplicated and reordered. They are immutable, and have these fields:

    Prepare(sender, slot, crnd)         "Promise me round `crnd`, and report your votes from `slot` onward."
    Promise(to, sender, rnd, votes)     "I promise round `rnd`." `votes` is a list or tuple of `Vote`.
    Vote(slot, vrnd, vval)              "My last vote in `slot` was for the value `vval`, in round `vrnd`."
    Accept(sender, slot, rnd, values)   "Vote for this value in `slot`, in round `rnd`."
    Learn(sender, slot, rnd, values)    "I have voted for this value in `slot`, in round `rnd`."
    Decision(value, slot)               "This value is decided in `slot`."

`sender` and `to` are node IDs, which need not be consecutive or less than the number of nodes. Slots and rounds count
from 0 without limit, and `NO_ROUND` is -1. Despite its name, `values` always holds a single value. Values are opaque
bytes. `NOOP` is the value that does nothing.
"""

from paxos_twisted.consensus.multipaxos import NO_ROUND, NOOP, Accept, Decision, Learn, Prepare, Promise, Vote


class Acceptor:
    """The acceptor of `node`. It keeps one round for all slots, and its last vote for each slot."""

    def __init__(self, node: int) -> None:
        self.node = node

    def handle_prepare(self, prepare: Prepare) -> Promise | None:
        """Promise `prepare.crnd` to its sender if it is higher than the round of every Prepare and Accept so far.

        The Promise lists the last vote of each slot from `prepare.slot` onward, sorted by slot. It omits slots that
        have no vote.
        """
        raise NotImplementedError

    def handle_accept(self, accept: Accept) -> Learn | None:
        """Vote for the value, unless an earlier Prepare or Accept had a higher round.

        An Accept needs no preceding Prepare. Answer a repeated Accept again, since the first Learn may have been lost.
        """
        raise NotImplementedError


class Proposer:
    """The proposer of `node` for one round, in a cluster of `nodes` nodes. Any majority of them is a quorum."""

    def __init__(self, node: int, nodes: int, adu: int) -> None:
        self.node = node
        self.nodes = nodes
        self.adu = adu  # "All decided up to": this slot and all earlier ones are decided. It is -1 if none is.
        self.crnd = node  # The node sets this to the round of its Prepare before it delivers any Promise.

    def handle_promise(self, promise: Promise) -> list[Accept] | None:
        """Count the promises of distinct senders for round `self.crnd`, and ignore those for other rounds.

        Return None unless this promise completes the quorum, which happens only once. In that case, return one Accept
        for each slot from `self.adu + 1` to the highest slot with a reported vote, in order. The list may be empty.
        Each Accept proposes the value of that slot's vote with the highest `vrnd`, or `NOOP` if the slot has no vote.
        """
        raise NotImplementedError


class Learner:
    """The learner of `node`, in a cluster of `nodes` nodes. It decides each slot independently, in any order."""

    def __init__(self, node: int, nodes: int) -> None:
        self.node = node
        self.nodes = nodes

    def handle_learn(self, learn: Learn) -> Decision | None:
        """Decide a slot once a quorum of distinct senders has voted in it in the same round.

        Only the highest round seen for a slot counts: a higher one restarts the count, and a lower one is ignored.
        Decide each slot only once.
        """
        raise NotImplementedError
