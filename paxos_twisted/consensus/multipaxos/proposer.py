"""The proposer, which runs phase 1 once per round and phase 2 for each run [Paxos Made Simple, 2.2, 3].

The examples in the comments have three nodes, so any two are a quorum. A and B are different values for one slot.
"""

from collections import deque

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.base.batch_queue import BatchQueue
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.multipaxos.messages import Accept, Prepare, Promise, Vote
from paxos_twisted.consensus.multipaxos.thrifty import merge_accepts
from paxos_twisted.consensus.runs import RunMap
from paxos_twisted.protocol.command import NOOP, slice_run


class Proposer:
    """One node's current round, the values bound by phase 1, and the window of in-flight slots.

    For standalone use, only `prepare`, `handle_promise`, `propose`, `take_accepts` and `advance` are needed.

    Args:
        node: This node's ID. Its rounds are `node + k * stride`.
        nodes: The number of acceptors. Any majority of them is a quorum.
        adu: The last slot of the decided prefix.
        stride: The interval between this node's rounds. The default is `nodes`, as in the course lab. The engine uses
            `ROUND_STRIDE`, which is independent of the cluster size.
        alpha: The maximum number of in-flight slots after `adu`. A value of 1 disables pipelining.
        limits: Byte limits for a run and for the window.
    """

    def __init__(
        self,
        node: NodeId,
        nodes: int,
        adu: Slot = NO_SLOT,
        *,
        stride: int | None = None,
        alpha: int = 1,
        limits: Limits = LIMITS,
    ) -> None:
        self.node = node
        self.quorum_size = nodes // 2 + 1
        self.stride = nodes if stride is None else stride
        self.alpha = alpha
        self._limits = limits
        self.adu = adu
        """The last slot of the decided prefix. It never decreases."""
        self.crnd: Round = node
        """The current round, which no other node ever uses."""
        self.phase1_done = False
        self.bound_to: Slot = NO_SLOT
        """The last slot whose value was bound by phase 1."""
        self.noops_bound = 0
        """The number of bound slots that were filled with no-ops."""
        self.skipped_slots: frozenset[Slot] = frozenset()
        """Slots to skip so that the next leader finds gaps, for fault injection. Cleared after use."""
        self.promises: dict[NodeId, Promise] = {}
        """The promises counted in `crnd`. The engine clears them once the slots that they bound are decided."""
        self._bound_accepts: deque[Accept] = deque()
        self._queue = BatchQueue(alpha, limits.run_bytes)
        self._next_slot: Slot = NO_SLOT
        self.in_flight: RunMap[Accept] = RunMap()
        """Accepts that were sent but are not yet in the decided prefix."""
        self._in_flight_bytes = 0

    # Phase 1

    def increase_crnd(self, above: Round = NO_ROUND) -> None:
        """Advance to this node's lowest round that exceeds both `crnd` and `above` [rule 1]."""
        # A round must never be used twice, so after a restart the engine passes its stored promise in `above`. Suppose
        # that this node proposed A in round 7, crashed, and used round 7 again. Delayed promises from before the crash
        # do not mention A, so it could propose B in the same slot and round. Learners count votes by round, and would
        # add the votes for A to those for B [rule 2].
        steps = max((max(above, self.crnd) - self.node) // self.stride + 1, 1)
        self.crnd = self.node + steps * self.stride
        self.reset_phase1()

    def prepare(self) -> Prepare:
        """Start phase 1 of the current round for all slots after `adu`."""
        self.reset_phase1()
        return Prepare(self.node, self.adu + 1, self.crnd)

    def skip_phase1(self) -> None:
        """Enter phase 2 directly, in a round lower than any that `increase_crnd` produces.

        This is safe if no other node does the same, because there can then be no votes in a lower round. If nodes 1
        and 2 both skipped phase 1, node 1 could decide A in round 1. Node 2 would never ask for that vote, and would
        decide B in round 2 [rule 33].
        """
        assert self.crnd == self.node
        self._start_phase2([])

    def reset_phase1(self) -> None:
        """Discard the results of phase 1."""
        self.phase1_done = False
        self.promises.clear()
        self._bound_accepts.clear()

    def handle_promise(self, promise: Promise) -> list[Accept] | None:
        """Count a promise and, on reaching a quorum, return the Accepts that phase 1 requires [rules 6, 8, 56].

        Returns:
            Accepts for every slot from `adu + 1` to the highest slot with a vote, in order. Each slot has the value of
            its highest-round vote, or a no-op if it has none. The list is empty if there are no votes. None is returned
            unless this promise completes the first quorum of the current round.
        """
        if promise.rnd != self.crnd or self.phase1_done or promise.sender in self.promises:
            # A promise describes the acceptor's votes only at the time that it was made. Suppose that node 2 promises
            # round 4 with no votes, and then helps to decide A in round 5. If that promise arrived late and counted for
            # round 7, this node would find the slot empty and could decide B. A late promise for the current round is
            # ignored too, because a second phase 1 could bind another value to a slot that already has a proposal in
            # this round.
            return None
        if promise.first > self.adu + 1:
            # The acceptor has compacted slots that this node lacks. Suppose that nodes 2 and 3 decided A while this
            # node was down, and that node 2 has since replaced that slot with a snapshot. Its promise lists no vote
            # there. If it counted, this node would take the slot to be empty and could decide B with node 3. It must
            # catch up first, or get a promise from node 3 [rule 7].
            return None
        self.promises[promise.sender] = promise
        if len(self.promises) < self.quorum_size:
            # Only a quorum is certain to include a voter for every decided value. With fewer promises, this node could
            # miss both nodes that decided A, and propose B.
            return None
        accepts = self._bind_values()
        self._start_phase2(accepts)
        return accepts

    def _start_phase2(self, accepts: list[Accept]) -> None:
        """Queue the Accepts that phase 1 requires ahead of all client commands [rule 10]."""
        self.phase1_done = True
        self._bound_accepts = deque(accepts)
        self.bound_to = accepts[-1].slot + accepts[-1].count - 1 if accepts else self.adu
        # Starting at `adu + 1` would give a client command a slot that phase 1 has bound. The slot would have two
        # values in this round, and the command could replace a value that an earlier leader has acknowledged.
        self._next_slot = self.bound_to + 1
        self.in_flight.clear()
        self._in_flight_bytes = 0

    def _bind_values(self) -> list[Accept]:
        """Repropose the reported votes, and fill the gaps with no-ops [rule 9]."""
        highest_votes: RunMap[Vote] = RunMap()
        for promise in self.promises.values():
            for vote in promise.votes:
                self._merge_vote(highest_votes, vote)
        accepts: list[Accept] = []
        self.noops_bound = 0
        slot = self.adu + 1
        stop = highest_votes.stop
        while slot < stop:
            bound_vote = highest_votes.find(slot)
            if bound_vote is None:
                # No member of the quorum has voted here, so no earlier round can decide this slot, and any value is
                # safe. It cannot stay empty, because slots are applied in order. Suppose that the old leader's Accept
                # for slot 8 was lost, and that slot 9 was decided. Without a no-op in slot 8, slot 9 would never be
                # applied.
                end = highest_votes.gaps(slot, stop)[0][1]
                accepts.append(Accept(self.node, slot, self.crnd, NOOP * (end - slot), end - slot))
                self.noops_bound += end - slot
            else:
                # Even a single vote may belong to a decided value, because the other voter may be the node that has not
                # replied. This node cannot tell, so any other proposal might overwrite an acknowledged write.
                end = bound_vote.slot + bound_vote.count
                accepts.append(Accept(self.node, bound_vote.slot, self.crnd, bound_vote.vval, bound_vote.count))
            slot = end
        return accepts

    def _merge_vote(self, highest_votes: RunMap[Vote], vote: Vote) -> None:
        """Keep the highest-round vote for each slot after `adu`."""
        stop = vote.slot + vote.count
        start = max(vote.slot, self.adu + 1)
        if start >= stop:
            return
        segments = [
            (existing.slot, existing.slot + existing.count, existing.vrnd)
            for existing in highest_votes.slice(start, stop)
        ]
        segments += [(low, high, NO_ROUND) for low, high in highest_votes.gaps(start, stop)]
        for low, high, vrnd in segments:
            # Suppose that only node 1 votes for A in round 1, and that nodes 2 and 3 then decide B in round 2. A
            # candidate that hears from nodes 1 and 2 sees one vote for each value, and choosing A would overwrite B.
            # The highest round is always safe: once a value is decided, every later round proposes that value, by this
            # same rule [rule 8].
            if vote.vrnd > vrnd:
                highest_votes.put(
                    Vote(low, vote.vrnd, slice_run(vote.vval, vote.count, low - vote.slot, high - low), high - low)
                )

    # Phase 2

    @property
    def pending_count(self) -> int:
        """The number of client commands that are queued or in flight."""
        return self._queue.count + max(self._next_slot - 1 - max(self.adu, self.bound_to), 0)

    @property
    def gaps(self) -> list[Slot]:
        """The members of `skipped_slots` that have been skipped so far, in order."""
        return sorted(slot for slot in self.skipped_slots if self.adu < slot < self._next_slot)

    def propose(self, batch: Batch) -> None:
        """Queue client commands. `take_accepts` releases them after phase 1, as the window allows."""
        self._queue.add(batch)

    def advance(self, adu: Slot) -> None:
        """Advance the decided prefix to `adu` and free its window capacity."""
        if adu <= self.adu:
            return
        self.adu = adu
        while self.in_flight:
            accept = self.in_flight.find(self.in_flight.first)
            assert accept is not None
            if accept.slot > adu:
                break
            if accept.slot + accept.count > adu + 1:
                self.in_flight.slice(accept.slot, adu + 1)
                accept = self.in_flight.get(accept.slot)
                assert accept is not None
            self.in_flight.pop(accept)
            self._in_flight_bytes -= len(accept.values)

    def take_accepts(self) -> list[Accept]:
        """Return the Accepts to send now, in slot order: values bound by phase 1, then client commands [rule 15].

        Bound slots are merged and sent at once, even beyond the window, because no later slot can be applied before
        them [rule 19].

        This also applies with `alpha: 1`. A returning node lacks the slots that were decided while its Prepare was in
        flight, and one round trip for each would stall the clients for seconds on a slow link. Rejecting its Prepare
        would not help, because the higher round deposes the leader anyway. New commands still respect the window.
        """
        if not self.phase1_done or not (self._queue.count or self._bound_accepts):
            return []
        accepts: list[Accept] = []
        # Drop bound slots that have since been decided. `advance` has already passed them, so they would stay in flight
        # forever.
        while self._bound_accepts and self._bound_accepts[0].slot <= self.adu:
            accept = self._bound_accepts.popleft()
            if accept.slot + accept.count > self.adu + 1:
                self._bound_accepts.appendleft(accept.split(self.adu + 1)[1])
        if self._bound_accepts:
            accepts.extend(merge_accepts(self._bound_accepts, self._limits.run_bytes))
            self._bound_accepts.clear()
        self._take_commands(accepts)
        for accept in accepts:
            self.in_flight.put(accept)
            self._in_flight_bytes += len(accept.values)
        return accepts

    def _take_commands(self, accepts: list[Accept]) -> None:
        # Bound slots count toward the byte limit. Otherwise, each leader change could add a window of undecided votes
        # until a promise no longer fits in a frame.
        in_flight_bytes = self._in_flight_bytes + sum(len(accept.values) for accept in accepts)
        self._next_slot = max(self._next_slot, self.adu + 1)
        while self._queue.count:
            free_slots = self.adu + self.alpha + 1 - self._next_slot
            if self.skipped_slots:
                free_slots = self._skip_slots(free_slots)
            if free_slots <= 0 or in_flight_bytes >= self._limits.window_bytes:
                return
            run = self._queue.take(free_slots)
            assert run is not None
            accepts.append(Accept(self.node, self._next_slot, self.crnd, run.body, run.count))
            self._next_slot += run.count
            in_flight_bytes += len(run.body)

    def _skip_slots(self, free_slots: int) -> int:
        """Advance past `skipped_slots` and return the maximum length of the next run."""
        while self._next_slot in self.skipped_slots:
            self._next_slot += 1
            free_slots -= 1
        distances = [slot - self._next_slot for slot in self.skipped_slots if slot > self._next_slot]
        return min(free_slots, *distances) if distances else free_slots

    def depose(self) -> tuple[list[Batch], list[Batch]]:
        """Stop proposing, and return the client batches as `(unsent, in_flight)` [rule 21].

        Only the unsent batches are certain to have failed. A batch in flight may have a vote at some acceptor, where
        the next leader can find it and decide it. A client that was told of a failure would then see its command take
        effect.
        """
        if self.skipped_slots and self._next_slot > min(self.skipped_slots):
            self.skipped_slots = frozenset()
        unsent = self._queue.drain()
        # Exclude the slots bound by phase 1, since no local client is waiting for them.
        in_flight = [Batch(accept.values, accept.count) for accept in self.in_flight if accept.slot > self.bound_to]
        self.in_flight.clear()
        self._in_flight_bytes = 0
        self._next_slot = self.adu + 1
        self.reset_phase1()
        return unsent, in_flight
