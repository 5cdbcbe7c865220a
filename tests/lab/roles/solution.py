"""A solution to the skeleton, into which the tests introduce mistakes."""

from paxos_twisted.consensus.multipaxos import NO_ROUND, NOOP, Accept, Decision, Learn, Promise, Vote


class Acceptor:
    def __init__(self, node):
        self.node, self.promised = node, NO_ROUND
        self.accepted = {}

    def handle_prepare(self, prepare):
        if prepare.crnd <= self.promised:
            return None
        self.promised = prepare.crnd
        votes = [self.accepted[slot] for slot in sorted(self.accepted) if slot >= prepare.slot]
        return Promise(prepare.sender, self.node, prepare.crnd, votes)

    def handle_accept(self, accept):
        if accept.rnd < self.promised:
            return None
        self.promised = accept.rnd
        self.accepted[accept.slot] = Vote(accept.slot, accept.rnd, accept.values)
        return Learn(self.node, accept.slot, accept.rnd, accept.values)


class Proposer:
    def __init__(self, node, nodes, adu):
        self.node, self.quorum, self.adu, self.crnd = node, nodes // 2 + 1, adu, node
        self.senders, self.votes = [], []

    def handle_promise(self, promise):
        if promise.rnd != self.crnd or promise.sender in self.senders:
            return None
        self.senders.append(promise.sender)
        self.votes += promise.votes
        if len(self.senders) != self.quorum:
            return None
        values = {vote.slot: vote.vval for vote in sorted(self.votes, key=lambda vote: vote.vrnd)}
        slots = range(self.adu + 1, max(values, default=-1) + 1)
        return [Accept(self.node, slot, self.crnd, values.get(slot, NOOP)) for slot in slots]


class Learner:
    def __init__(self, node, nodes):
        self.nodes, self.rounds, self.voters, self.decided = nodes, {}, {}, set()

    def handle_learn(self, learn):
        if learn.slot in self.decided or learn.rnd < self.rounds.get(learn.slot, NO_ROUND):
            return None
        self.rounds[learn.slot] = learn.rnd
        voters = self.voters.setdefault((learn.slot, learn.rnd), [])
        voters.append(learn.sender)
        if len(set(voters)) <= self.nodes // 2:
            return None
        self.decided.add(learn.slot)
        return Decision(learn.values, learn.slot)
