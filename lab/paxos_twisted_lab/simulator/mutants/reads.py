"""Ways to answer reads too early. The rules hold for all engines with a leader."""

from typing import Any

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.read_index import Confirm, Confirmed, Lead, ReadingMessage
from paxos_twisted.replica.reads import Asked, Reads
from paxos_twisted_lab.simulator.mutation import mutant


def _alone(self: Any) -> Lead | None:
    lead = _LEAD[type(self)](self)
    return None if lead is None else lead._replace(voters=(), needed=0)


_LEAD: dict[type, Any] = {kind: kind.__dict__["lead"].fget for kind in (MultiPaxos, PrimaryBackup)}


@mutant(
    "read-unconfirmed",
    "A leader answers no read before a majority has said that it still leads.",
    scenario="old-leader-read",
)
def _read_unconfirmed(put: Any) -> None:
    """A leader may have been replaced without knowing it. Here it answers a read without asking the others."""
    put(MultiPaxos, "lead", property(_alone))


@mutant(
    "read-unconfirmed-primary",
    "A primary answers no read before those have confirmed it that confirm writes.",
    scenario="old-primary-read",
    engine="primary-backup",
)
def _read_unconfirmed_primary(put: Any) -> None:
    put(PrimaryBackup, "lead", property(_alone))


@mutant(
    "read-confirmed-by-deposers",
    "Who follows a later leader does not confirm an earlier one.",
    scenario="old-leader-read",
)
def _read_confirmed_by_deposers(put: Any) -> None:
    """Before a read, a leader asks whether it still leads. Here the others always say yes."""
    on_message = Reads.on_message

    def mutated(self: Reads, message: ReadingMessage) -> None:
        if isinstance(message, Confirm):
            self._network.send((message.sender,), Confirmed(self._node, message.number))
        else:
            on_message(self, message)

    put(Reads, "on_message", mutated)


@mutant("read-before-applied", "A read waits until this replica has applied what the leader has named.", stress="reads")
def _read_before_applied(put: Any) -> None:
    """Here a node answers a read at once, although it has not applied all that is decided."""
    locate = Reads._locate
    put(Reads, "_locate", lambda self, slot: locate(self, Slot(-1)))


@mutant(
    "read-shares-old-question",
    "A question serves only reads that came before it was asked.",
    scenario="old-leader-read",
)
def _read_shares_old_question(put: Any) -> None:
    """Before a read, a leader asks whether it still leads. Here it uses the answers to an earlier question."""
    take = Reads.take

    def mutated(self: Reads, asked: Asked) -> None:
        if self._open is not None and not asked.age_ms:
            self.price += asked.price
            self._open.reads.append(asked)
        else:
            take(self, asked)

    put(Reads, "take", mutated)


@mutant(
    "read-below-phase-1",
    "A new leader reads behind all that phase 1 has bound: the one before may have answered it.",
    scenario="new-leader-read",
)
def _read_below_phase_1(put: Any) -> None:
    """Here a new leader answers reads before it has finished the slots of the leader before."""

    def mutated(self: Any) -> Lead | None:
        lead = _LEAD[MultiPaxos](self)
        return None if lead is None else lead._replace(slot=self.adu)

    put(MultiPaxos, "lead", property(mutated))


@mutant(
    "read-as-old-as-it-is",
    "A read that may be old has what was answered before that time.",
    300,
    "reads",
    harm="A client allows an answer to be a little old, and gets one that is older than that.",
)
def _read_as_old_as_it_is(put: Any) -> None:
    """A client may allow an answer to be a little old. Here a node does not look how old its state is."""
    put(Reads, "_is_fresh", lambda self, age_ms: True)
