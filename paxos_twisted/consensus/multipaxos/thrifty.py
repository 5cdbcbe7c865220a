"""Who gets an Accept at once, and who a moment later: the spares.

    take ─────────────────────────────────────────── take, five ticks later at the most ────
      run 1 ─> everybody                               runs 3 … 9, as one ─> spares
      run 2 ─> everybody  (nobody has answered yet)    run 10 ─> everybody
      run 3, 4, … 9 ─> those who answered run 1 first

A quorum decides; what the others do for the same run costs them a wake-up, a commit and an answer, and decides nothing.
Under load they therefore get the runs of some ticks in one piece; then it starts anew with everybody. A slow disk, a
lost link or a slow way costs a tick or two (`is_due`). Where commands are rare, or answers take longer than a tick, all
nodes get everything at once. Safety does not depend on who is asked. [Moraru et al., There Is More Consensus in
Egalitarian Parliaments, SOSP 2013, calls it "thrifty"; there the others are asked only when somebody is silent]
"""

from collections.abc import Iterable, Iterator
from typing import Final

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.multipaxos.messages import Accept

TICKS_MAX: Final = 5
"""The spares are told after so many ticks at the most …"""

HELD_BYTES_MAX: Final = 128 * 1024
"""… or commands: what they get at once must not keep them busy for long, nor make them look as if they lagged."""


class Spares:
    """The receivers of one leader's Accepts.

    Args:
        others: all nodes but the leader.
        needed: how many of them make a quorum with the leader.
    """

    def __init__(self, others: tuple[NodeId, ...], needed: int, run_bytes: int) -> None:
        self.others = others
        self.needed = needed
        self.receivers = others
        """Who gets the next Accept at once."""
        self.asked: Slot = NO_SLOT
        """First slot of the run whose answers tell who is quick; NO_SLOT while there is none."""
        self._ticks = 0  # since the spares were told last
        self._newest: Slot = NO_SLOT  # proposed
        self._newest_at_tick: Slot = NO_SLOT  # the same at the last tick
        self._quick: list[NodeId] = []
        self._held: list[Accept] = []
        self._held_bytes = 0
        self._run_bytes = run_bytes

    def propose(self, accept: Accept) -> bool:
        """`accept` goes to `receivers` now. Returns whether the spares should be told at once, see `take`."""
        self._newest = accept.slot + accept.count - 1
        if self.receivers is not self.others:
            self._held.append(accept)
            self._held_bytes += len(accept.values)
            return self._held_bytes >= HELD_BYTES_MAX
        if self.asked == NO_SLOT:
            self.asked = accept.slot
        return False

    def on_vote(self, node: NodeId) -> None:
        """`node` has voted for the run that begins at `asked`."""
        if node not in self._quick:
            self._quick.append(node)
            if len(self._quick) == self.needed < len(self.others):
                self.receivers = tuple(self._quick)
                self.asked = NO_SLOT

    def is_due(self, adu: Slot) -> bool:
        """To be asked at each tick: whether the spares should be told now.

        They are when it was long ago, when something is open since the last tick (whoever was asked hangs, or is far
        away), and when nothing has been proposed since: then they are not behind for longer than they must.
        """
        before, self._newest_at_tick = self._newest_at_tick, self._newest
        self._ticks += 1
        return self._ticks >= TICKS_MAX or adu < before or before == self._newest

    def take(self, adu: Slot) -> tuple[tuple[NodeId, ...], list[Accept]]:
        """(the spares, what they have not got, in fewer runs); from now on everybody gets everything again.

        What is decided, up to `adu`, is not joined with what is open: it would have to be cut there at once.
        """
        spares = tuple(node for node in self.others if node not in self.receivers)
        decided = [accept for accept in self._held if accept.slot <= adu]
        accepts = [*joined(decided, self._run_bytes), *joined(self._held[len(decided) :], self._run_bytes)]
        self._held.clear()
        self._held_bytes = self._ticks = 0
        self.receivers = self.others
        self.asked = NO_SLOT
        self._quick.clear()
        return spares, accepts


def joined(accepts: Iterable[Accept], run_bytes: int) -> Iterator[Accept]:
    """The same proposals of one round in fewer runs, each of `run_bytes` at most (or a single proposal)."""
    bodies: list[bytes] = []
    first: Accept | None = None
    size = count = 0
    for accept in accepts:
        if first is not None and (size + len(accept.values) > run_bytes or accept.slot != first.slot + count):
            yield Accept(first.sender, first.slot, first.rnd, b"".join(bodies), count)
            first = None
        if first is None:
            first, bodies, size, count = accept, [], 0, 0
        bodies.append(accept.values)
        size += len(accept.values)
        count += accept.count
    if first is not None:
        yield Accept(first.sender, first.slot, first.rnd, b"".join(bodies), count)
