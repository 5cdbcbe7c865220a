"""Ways to let nodes vote that have forgotten something. The rules hold for all engines; these runs use Multi-Paxos."""

from typing import Any

import msgspec

from paxos_twisted.consensus.node_metadata import Introduction, PeerSeen, Standing
from paxos_twisted.replica import join_guard
from paxos_twisted.replica.join_guard import Participation, Peer
from paxos_twisted_lab.simulator.mutation import mutant


@mutant(
    "another-disk-welcome",
    "A node that comes back with another or an older data directory is refused.",
    60,
    "forgetful disks",
    harm="The node with another disk is never told that it may not take part. It waits for ever.",
)
def _another_disk_welcome(put: Any) -> None:
    """A node with an empty or older disk has forgotten its votes. Here the others do not notice that."""

    def mutated(self: Participation, peer: Peer, told: Introduction) -> None:
        if told.takes_part and self.takes_part:
            self._accept(peer, told)
        else:
            peer.accepted = told.life

    put(Participation, "_judge", mutated)


@mutant("majority-begins", "A new cluster begins when all its nodes are there.", scenario="two-lost-disks")
def _majority_begins(put: Any) -> None:
    """Here a majority of nodes with empty disks begins a new cluster, without asking the rest."""

    def mutated(self: Participation) -> None:
        told = [peer.told for peer in self._peers.values() if peer.told is not None]
        if 2 * len(told) >= len(self._peers):
            self._join()
            for one in told:
                self._judge(self._peers[one.sender], one)

    put(Participation, "_ask", mutated)


@mutant(
    "begins-before-all-have-noted",
    "A new cluster begins when all its nodes have noted down the same data directories.",
    400,
    scenario="lost-while-beginning",
)
def _begins_before_all_have_noted(put: Any) -> None:
    """Here a new cluster begins before each node has written down which disks belong to it."""

    def mutated(self: Participation) -> None:
        told = [peer.told for peer in self._peers.values() if peer.told is not None]
        if len(told) == len(self._peers):
            founders = {one.sender: one.identity for one in told} | {self._node: self.identity}
            self.standing = msgspec.structs.replace(self.standing, founders=tuple(sorted(founders.items())))
            self._join()
            for one in told:
                self._judge(self._peers[one.sender], one)

    put(Participation, "_ask", mutated)


@mutant(
    "copy-takes-part-at-once",
    "A copied data directory takes part when all others have answered.",
    scenario="copy-and-who-was-away",
)
def _copy_takes_part_at_once(put: Any) -> None:
    """An older copy of a disk lacks the last votes. Here a node starts from one without asking all others."""
    init = Participation.__init__

    def mutated(self: Participation, *, standing: Standing, place: str, **others: Any) -> None:
        init(self, standing=standing, place=standing.place or place, **others)

    put(Participation, "__init__", mutated)


@mutant(
    "one-word-for-everybody",
    "Only who has never taken part needs no more than one member's word.",
    scenario="copy-and-who-was-away",
)
def _one_word_for_everybody(put: Any) -> None:
    """An older copy of a disk lacks the last votes. Here one other node may let it in, even one that was away."""
    put(Participation, "_has_promised_nothing", lambda self: True)


@mutant(
    "refusal-not-written-down",
    "Who is told that it has forgotten something writes that down.",
    scenario="refused-for-good",
)
def _refusal_not_written_down(put: Any) -> None:
    """A node with an older copy of its disk is shut out. Here it forgets that when it starts again."""
    save = Participation._save

    def mutated(self: Participation, standing: Standing) -> int:
        return save(self, msgspec.structs.replace(standing, forgotten=""))

    put(Participation, "_save", mutated)


@mutant(
    "only-records-are-counted",
    "A peer must remember its starts, and not only have as many records as before.",
    scenario="young-copy",
    harm="Nobody refuses the older copy. It takes part, although it has forgotten its last votes.",
)
def _only_records_are_counted(put: Any) -> None:
    """An older copy of a disk lacks the last votes. Here the others only look whether it has enough records."""

    def mutated(seen: PeerSeen | None, peer: Introduction) -> str:
        return "" if seen is None or peer.progress >= seen.progress else "it has fewer records"

    put(join_guard, "what_is_missing", mutated)
