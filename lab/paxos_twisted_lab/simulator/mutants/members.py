"""Ways to change the members, or the version, wrongly."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.epaxos import interference
from paxos_twisted.consensus.multipaxos.leader import Leading
from paxos_twisted.consensus.node_metadata import Standing, standing_in
from paxos_twisted.consensus.primary_backup.view import FIRST_EPOCH, first_view
from paxos_twisted.consensus.primary_backup.view_service import VotedViews
from paxos_twisted.protocol.command import Seal, Seat
from paxos_twisted.replica import join_guard
from paxos_twisted.replica.driver import Driver
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.directory import FirstState, first_state
from paxos_twisted.storage.truncation import Prefix
from paxos_twisted_lab.simulator import epochs, membership
from paxos_twisted_lab.simulator.disk import SimDisk
from paxos_twisted_lab.simulator.epochs import SimEpochs
from paxos_twisted_lab.simulator.mutation import mutant
from paxos_twisted_lab.simulator.node import SimNode


@mutant(
    "epaxos-behind-a-seal",
    "With EPaxos nothing is executed behind a seal.",
    scenario="members-change-epaxos",
    engine="epaxos",
)
@mutant(
    "behind-a-seal",
    "Whatever is decided behind a seal is void.",
    scenario="lost-disk-replaced-multipaxos",
    harm="A node applies commands that stand behind the seal. They do not fit its state, and it stops.",
)
def _behind_a_seal(put: Any) -> None:
    """A seal is the command that ends a log when the members change. Here nodes also apply what stands behind it."""
    on_sealed = SimNode.on_sealed

    def mutated(self: SimNode, seal: Seal) -> None:
        driver = self.driver
        assert driver is not None
        on_sealed(self, seal)
        self.driver, driver.state.seal = driver, None  # it goes on until the next log is there

    put(SimNode, "on_sealed", mutated)


@mutant(
    "seal-ends-no-run",
    "A seal ends the log also in the middle of commands that were decided together.",
    200,
    scenario="members-change-multipaxos",
    harm="A node applies commands that stand behind the seal. Others stop before them, and have another state.",
)
def _seal_ends_no_run(put: Any) -> None:
    """A seal is the command that ends a log when the members change. Here a node first applies all that it has."""
    apply = ReplicatedState.apply

    def mutated(self: ReplicatedState, slot: Slot, commands: Any) -> list[Any]:
        results, seal = apply(self, slot, commands), self.seal
        while len(results) < len(commands):
            self.seal = None
            results += apply(self, Slot(self.applied + 1), commands[len(results) :])
        self.seal = seal
        return results

    put(ReplicatedState, "apply", mutated)


@mutant(
    "epaxos-second-seal",
    "Of two seals only the first one counts, also for the node that has proposed the second.",
    scenario="two-operators-epaxos",
    engine="epaxos",
)
def _epaxos_second_seal(put: Any) -> None:
    propose, on_sealed = Driver.seal, SimNode.on_sealed
    own: dict[Driver | None, tuple[Seat, ...]] = {}

    def proposing(self: Driver, seats: tuple[Seat, ...]) -> None:
        own[self] = seats
        propose(self, seats)

    def mutated(self: SimNode, seal: Seal) -> None:
        on_sealed(self, msgspec.structs.replace(seal, members=own.get(self.driver, seal.members)))

    put(Driver, "seal", proposing)
    put(SimNode, "on_sealed", mutated)


@mutant("new-set-seals", "A seal needs a majority of the old members.", scenario="leavers-erased-multipaxos")
def _new_set_seals(put: Any) -> None:
    """Three members become one, by a command: the seal. Here one vote decides it, as if that were so already."""
    propose = Driver.seal

    def mutated(self: Any, seats: tuple[Seat, ...], format_no: int) -> None:
        self.engine.learner.quorum_size = len(seats) // 2 + 1
        propose(self, seats, format_no)

    put(Driver, "seal", mutated)


@mutant(
    "learner-votes",
    "A learner has no vote before a seal names it.",
    scenario="learner-joins-multipaxos",
    harm="The learner counts as the member whose disk was lost. It knows nothing of what that one has promised.",
)
def _learner_votes(put: Any) -> None:
    """A node with an empty disk fetches the state. Here it takes part as soon as it has that, and the others let it."""
    learn = SimEpochs._learn

    def mutated(self: SimEpochs, driver: Driver) -> bool:
        has_followed = learn(self, driver)
        if self.learner is not None and (state := self.learner._state) is not None:
            founders = max(machine.disk.standing().founders for machine in self._cluster.nodes.values())
            self._later(0, self._fetched, Standing(founders=founders, is_member=True), first_state(state))
        return has_followed

    put(SimEpochs, "_learn", mutated)
    put(join_guard, "what_is_missing", lambda seen, peer: "")


@mutant(
    "members-not-kept",
    "Who the members are stands in the data directory.",
    scenario="shrink-and-grow",
    harm="Two of three members run: a majority. But they count five members. Nothing is decided any more.",
)
def _members_not_kept(put: Any) -> None:
    """Five members become three. Here a node that starts takes the members from its configuration."""
    put(epochs, "standing_in", lambda *given: msgspec.structs.replace(standing_in(*given), seats=()))


@mutant(
    "epaxos-old-index-stays",
    "An epoch begins without what the old engine has put into snapshots.",
    scenario="lost-disk-replaced-epaxos",
    engine="epaxos",
)
def _epaxos_old_index_stays(put: Any) -> None:
    parts: dict[object, bytes] = {}
    on_sealed, take_over = SimNode.on_sealed, ReplicatedState.take_over

    def noting(self: Any, seal: Seal) -> None:
        parts[self.node] = self.engine.snapshot_part()
        on_sealed(self, seal)

    def mutated(self: Any, assembly: Any) -> None:
        take_over(self, assembly)
        self.engine_part = self.engine_part or parts.get(getattr(self, "_node", None), b"")

    put(SimNode, "on_sealed", noting)
    put(ReplicatedState, "take_over", mutated)


@mutant(
    "epochs-mixed",
    "Nodes of different epochs refuse each other.",
    60,
    scenario="members-change-multipaxos",
    harm="Nodes that are still in the old epoch take a healthy node for one with an old disk, and shut it out.",
)
@mutant(
    "epaxos-epochs-mixed",
    "With EPaxos, too, nodes of different epochs refuse each other.",
    60,
    scenario="members-change-epaxos",
    engine="epaxos",
)
def _epochs_mixed(put: Any) -> None:
    """Each change of members begins a new epoch. Here nodes of different epochs speak with each other."""
    put(SimNode, "welcomes", lambda self, peer: self.driver is not None and peer.node in self.driver.addresses)


@mutant(
    "epaxos-seal-out-of-order",
    "With EPaxos a seal conflicts with every command, so all replicas stop at the same state.",
    60,
    scenario="members-change-epaxos",
    engine="epaxos",
)
def _epaxos_seal_out_of_order(put: Any) -> None:
    put(interference, "EVERYTHING", interference.NOTHING)


def _counts_as_before(put: Any, role: Callable[[Any], Any]) -> None:
    """One role of Multi-Paxos keeps the size of a majority of the epoch before."""
    restore = SimNode._restore

    def mutated(self: SimNode, *given: Any) -> Any:
        state, engine = restore(self, *given)
        if self.epoch:
            role(engine).quorum_size = self._cluster.membership.epochs[self.epoch - 1].quorum_size
        return state, engine

    put(SimNode, "_restore", mutated)


@mutant(
    "learner-counts-old-members",
    "A decision needs a majority of the new members.",
    scenario="shrink-and-grow",
    harm="Two of three members run: a majority. But the leader waits for three votes, as with five members. Nothing"
    " is decided any more.",
)
def _learner_counts_old_members(put: Any) -> None:
    """Five members become three. Here the leader still counts votes as if there were five."""
    _counts_as_before(put, lambda engine: engine.learner)


@mutant(
    "proposer-counts-old-members",
    "Phase 1 needs a majority of the new members.",
    scenario="shrink-and-grow",
    harm="Two of three members promise: a majority. But candidates wait for three promises, as with five members. "
    "Nobody leads any more.",
)
def _proposer_counts_old_members(put: Any) -> None:
    """Five members become three. Here nodes still count promises as if there were five."""
    _counts_as_before(put, lambda engine: engine.proposer)


@mutant(
    "election-counts-old-members",
    "An election needs a majority of the new members.",
    scenario="shrink-and-grow",
    harm="Two of three members run: a majority. But each waits for three supporters, as with five members. Nobody "
    "leads any more.",
)
def _election_counts_old_members(put: Any) -> None:
    """Five members become three. Here nodes still count who would follow them as if there were five."""
    _counts_as_before(put, lambda engine: engine.leading.sticky)


def _without_bridges(put: Any) -> None:
    put(epochs, "cross", lambda driver, standing: None)


@mutant(
    "epaxos-old-votes-stay", "An epoch begins without instances.", scenario="lost-disk-replaced-epaxos", engine="epaxos"
)
@mutant(
    "old-votes-stay",
    "An epoch begins without votes.",
    scenario="lost-disk-replaced-multipaxos",
    harm="A node tells of votes of the old epoch as if they were of the new one. Void commands would come back.",
)
def _old_votes_stay(put: Any) -> None:
    """Each change of members begins a new epoch, with a new log. Here nodes keep the votes of the old one."""
    put(Prefix, "clear", lambda self, last: None)


@mutant(
    "epoch-not-durable", "The new log is on the disk before a node speaks in its epoch.", scenario="shrink-and-grow"
)
def _epoch_not_durable(put: Any) -> None:
    """Each change of members begins a new epoch, with a new log. Here a loss of power brings the old log back."""
    _without_bridges(put)
    enter, cut_power = SimDisk.enter_epoch, SimDisk.cut_power
    before: dict[SimDisk, Any] = {}

    def entering(self: SimDisk, standing: Standing, first: FirstState) -> None:
        before[self] = self.backup(), self.place
        enter(self, standing, first)

    def cutting(self: SimDisk) -> None:
        cut_power(self)
        if self in before:
            self.image, self.place = before.pop(self)

    put(SimDisk, "enter_epoch", entering)
    put(SimDisk, "cut_power", cutting)


@mutant(
    "all-skip-phase1",
    "Only the node that the seal names may lead without phase 1.",
    60,
    scenario="members-change-multipaxos",
    harm="Two nodes lead without asking what was voted before. One overwrites what the other has decided.",
)
def _all_skip_phase1(put: Any) -> None:
    """The first leader after a change of members need not ask what was voted before. Here no node does."""
    begin_under = Leading.begin_under
    put(Leading, "begin_under", lambda self, leader: begin_under(self, self.replica.node))


@mutant(
    "pb-first-view-of-all",
    "All nodes have the same first view, also those that have missed the seal.",
    200,
    scenario="first-primary-falls",
    engine="primary-backup",
)
def _first_view_of_all(put: Any) -> None:
    """The seal names the members of the first view. Here a node takes itself for one of them, although it is none."""
    make = VotedViews.__init__

    def mutated(self: VotedViews, node: NodeId, members: Sequence[NodeId], *more: Any) -> None:
        make(self, node, members, *more)
        if self.view.epoch == FIRST_EPOCH and node not in self.view.members:
            self.register.view = first_view(members)

    put(VotedViews, "__init__", mutated)


@mutant(
    "pb-first-view-again",
    "The first primary of an epoch needs another view after a restart.",
    scenario="first-primary-falls",
    engine="primary-backup",
)
@mutant(
    "first-round-again",
    "The first leader of an epoch needs phase 1 after a restart.",
    60,
    scenario="first-leader-falls",
    harm="The leader has forgotten what it proposed, and uses the same round again.",
)
def _first_round_again(put: Any) -> None:
    """The first leader after a change of members need not ask what was voted before. Here it never does."""
    start = SimNode.start

    def mutated(self: SimNode, what: str = "starts", *, goes_on: bool = False) -> bool:
        has_started = start(self, what, goes_on=goes_on)
        if self.engine is not None and self.epoch and not goes_on:
            self.engine.begin_under(self._cluster.membership.seals[self.epoch - 1].leader)
        return has_started

    put(SimNode, "start", mutated)


@mutant("sessions-end-with-epoch", "Sessions go on in the next epoch.", scenario="members-change-multipaxos")
def _sessions_end_with_epoch(put: Any) -> None:
    """A client without an answer asks again. Here the nodes forget what they have done for it when the members
    change."""

    def mutated(self: ReplicatedState, seal: Seal) -> None:
        self.sessions.table.take_over(self.sessions.table.like())

    put(ReplicatedState, "pass_seal", mutated)


@mutant(
    "leaves-at-once",
    "A node that has left is erased only when a majority of the new members has the state.",
    scenario="leavers-erased-multipaxos",
    harm="The only disks with the last commands are erased. Clients were answered for them. The new member waits for "
    "ever.",
)
def _leaves_at_once(put: Any) -> None:
    """New members get the state from the old ones. Here those are erased as soon as the change is decided."""
    put(membership, "has_taken_over", lambda members, arrived: True)


@mutant(
    "leaver-keeps-nothing",
    "A node that leaves keeps the state for the next members.",
    scenario="leavers-erased-multipaxos",
    harm="The new members begin without the old state, and decide the first slots a second time.",
)
def _leaver_keeps_nothing(put: Any) -> None:
    """New members get the state from the old ones. Here a node that leaves throws its state away at once."""
    _without_bridges(put)
    enter = SimDisk.enter_epoch
    put(
        SimDisk,
        "enter_epoch",
        lambda self, standing, first: enter(self, standing, None if standing.forgotten else first),
    )


@mutant(
    "id-is-enough",
    "A seal lets in a data directory, not whoever has its id.",
    scenario="same-id-other-disk",
    harm="A node has joined the new members with a disk that no seal has let in.",
)
def _id_is_enough(put: Any) -> None:
    """A change of members, a seal, names each member's disk. Here any disk will do, if the node has the right
    number."""
    look = SimEpochs.look

    def mutated(self: SimEpochs) -> None:
        machine, other = self._machine, self._ahead()
        if machine.driver is not None and other is not None:
            named = {seat.node: seat.identity for seat in other.seats}
            machine.driver.participation.identity = named.get(machine.node, "")
        look(self)

    put(SimEpochs, "look", mutated)


@mutant(
    "removed-node-stays",
    "A node that the seal does not name takes part no more.",
    scenario="shrink-and-grow",
    harm="A node that is no member any more goes on as if it were one.",
)
def _removed_node_stays(put: Any) -> None:
    """A change of members, a seal, names who stays. Here a node does not look whether it is named."""

    def mutated(*given: Any) -> Standing:
        return msgspec.structs.replace(standing_in(*given), is_member=True, forgotten="")

    put(epochs, "standing_in", mutated)


@mutant(
    "newer-epoch-ignored",
    "A node that has missed a seal asks those that are ahead.",
    scenario="shrink-and-grow",
    harm="A member that has missed the seal stays in the old epoch for ever.",
)
def _newer_epoch_ignored(put: Any) -> None:
    """Each change of members, a seal, begins a new epoch. Here a node that was down meanwhile never asks about it."""
    put(SimEpochs, "look", lambda self: None)


@mutant(
    "new-at-once",
    "A new version goes on in the old format until a seal says otherwise.",
    scenario="versions-change-multipaxos",
    harm="The node with the next version applies its log again, and gets other balances than before. So the nodes are "
    "no longer copies of each other.",
)
def _new_at_once(put: Any) -> None:
    """The next version of the bank counts money in another way, its format. Here a node uses that without waiting for
    the others."""

    def mutated(self: SimNode) -> Application:
        application = self._cluster.workload.application(self.version)
        application.format = self.version
        return application

    put(SimNode, "_application", mutated)


@mutant(
    "old-version-goes-on",
    "A version stops at a seal whose format it does not know.",
    scenario="versions-change-multipaxos",
    harm="The node with the old version applies the same command, and gets another balance. So the nodes are no longer "
    "copies of each other.",
)
def _old_version_goes_on(put: Any) -> None:
    """The next version of the bank counts money in another way, its format. Here the old version goes on when the
    cluster has switched to it."""
    start = SimNode.start

    def starting(self: SimNode, *given: Any, **named: Any) -> bool:
        if self.disk.image is not None:
            self.disk.image.format = min(self.disk.format_no, self.version)
        return start(self, *given, **named)

    put(SimEpochs, "_knows", lambda self, format_no: True)
    put(SimNode, "start", starting)
