"""Ways to get the rights of users wrong."""

from collections.abc import Iterable
from typing import Any

from paxos_twisted.consensus.epaxos import interference
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.statemachine.replicated_state import USERS_PART, ReplicatedState
from paxos_twisted.statemachine.sessions import FORBIDDEN, Sessions
from paxos_twisted.statemachine.users import User, Users
from paxos_twisted_lab.simulator.mutation import mutant

ORDERED = "rights-change-multipaxos"


@mutant(
    "rights-at-the-leader",
    "Every replica checks rights, not only the leader.",
    scenario=ORDERED,
    harm="One node refuses a command for lack of rights, and another one applies it.",
)
def _rights_at_the_leader(put: Any) -> None:
    """Each user has rights, and a command without them is refused. Here only the leader checks that."""
    may = Users.may

    def mutated(self: Users, number: int, needed: Iterable[str]) -> bool:
        port = getattr(self.on_change, "__self__", None)
        return port is None or port.requests.leader != port.local.node or may(self, number, needed)

    put(Users, "may", mutated)


@mutant(
    "rights-number-again",
    "The number of a user who was removed is never used again.",
    scenario=ORDERED,
    harm="A new user gets the name and the number of a removed one. The cluster takes one for the other.",
)
def _rights_number_again(put: Any) -> None:
    """Commands name their user by a number. Here a new user gets the number of a removed one with the same name."""
    apply = Users._apply

    def mutated(self: Users, change: UserChange) -> Any:
        number = self._numbers.get(change.name)
        if number is None or change.kind != "set":
            return apply(self, change)
        self.table.writable(number)[number] = User(change.name, change.rights, self.table[number].since_ms)
        return "done"

    put(Users, "_apply", mutated)


@mutant(
    "rights-not-in-snapshots",
    "Snapshots hold the users, too.",
    scenario=ORDERED,
    harm="A node that starts from a snapshot knows other rights. So one node refuses a command that another one "
    "applies.",
)
def _rights_not_in_snapshots(put: Any) -> None:
    """A node starts from a snapshot, a copy of its state. Here that lacks the users and their rights."""
    tables = ReplicatedState.tables

    def mutated(self: ReplicatedState) -> Any:
        return {number: table for number, table in tables(self).items() if number != USERS_PART}

    put(ReplicatedState, "tables", mutated)


@mutant(
    "rights-refusal-forgotten",
    "What was forbidden stays so, if a copy is decided later.",
    scenario=ORDERED,
    harm="A request was forbidden. A copy of it is decided later, and takes effect.",
)
def _rights_refusal_forgotten(put: Any) -> None:
    """A client without an answer asks again. Here the nodes forget that they have refused it for lack of rights."""
    find = Sessions.find

    def mutated(self: Sessions, command: Any) -> Any:
        result = find(self, command)
        return None if result is FORBIDDEN else result

    put(Sessions, "find", mutated)


@mutant(
    "epaxos-rights-out-of-order",
    "A change of rights has its place among all commands, not only among those of its keys.",
    scenario="rights-change-epaxos",
    engine="epaxos",
)
def _epaxos_rights_out_of_order(put: Any) -> None:
    put(interference, "EVERYTHING", interference.NOTHING)
