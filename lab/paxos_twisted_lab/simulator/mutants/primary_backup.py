"""Ways to break primary-backup, one rule each. [rules 80-83]"""

from functools import partial
from typing import Any

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.catch_up import CatchUpReply
from paxos_twisted.consensus.primary_backup import replica
from paxos_twisted.consensus.primary_backup.backup import Backup
from paxos_twisted.consensus.primary_backup.log import HeldLog
from paxos_twisted.consensus.primary_backup.messages import Ack, Update
from paxos_twisted.consensus.primary_backup.primary_role import Serving
from paxos_twisted.consensus.primary_backup.progress import Primary
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.primary_backup.view import View, ViewChange
from paxos_twisted.consensus.primary_backup.view_change import Asking
from paxos_twisted.consensus.primary_backup.view_service import VotedViews
from paxos_twisted.consensus.records import Held
from paxos_twisted_lab.simulator.mutation import mutant

primary_backup = partial(mutant, engine="primary-backup")


@primary_backup("pb-ack-before-durable", "A backup acknowledges what is durable.")
def _ack_before_durable(put: Any) -> None:
    def mutated(self: Backup, primary: NodeId) -> None:
        epoch = self.replica.entered.epoch
        self.outbox.send((primary,), Ack(self.replica.node, epoch, self.log.good(epoch)))

    put(Backup, "_acknowledge", mutated)


@primary_backup("pb-own-before-durable", "The primary counts itself only when it has the update durably.")
def _own_before_durable(put: Any) -> None:
    put(Primary, "committed", lambda self: _least(self, [self.end]))


def _least(primary: Primary, own: list[Slot]) -> Slot:
    return min([*own, primary.end, *(primary.followers[node].acked for node in primary.required)])


@primary_backup("pb-one-backup-enough", "The primary answers when all backups of its view have the update.")
def _one_backup_enough(put: Any) -> None:
    def mutated(self: Primary) -> Slot:
        acked = [self.followers[node].acked for node in self.required]
        return min(self.acked, self.end, max(acked, default=self.end))

    put(Primary, "committed", mutated)


@primary_backup(
    "pb-joins-too-early",
    "A view gets a new member only when that one has everything that is committed.",
    scenario="primary-dies-joining",
)
def _joins_too_early(put: Any) -> None:
    def mutated(self: Asking, primary: Primary) -> tuple[NodeId, ...]:
        replica = self.replica
        others = [node for node in replica.others if replica.peers.is_there(node)]
        primary.joining |= set(others) - set(primary.view.members)
        return (replica.node, *others)

    put(Asking, "wanted_members", mutated)


@primary_backup(
    "pb-primary-alone",
    "A view is never smaller than a majority.",
    scenario="primary-loses-disk",
    harm="The primary has answered commands that only its own disk had. They are lost, and no node can take over.",
)
def _primary_alone(put: Any) -> None:
    put(Asking, "_at_least_a_majority", lambda self, members: members)


@primary_backup("pb-old-epoch-taken", "A backup refuses the updates of older epochs.", seeds_max=150)
def _old_epoch_taken(put: Any) -> None:
    on_update = Backup.on_update

    def mutated(self: Backup, update: Update) -> None:
        replica = self.replica
        if update.epoch < replica.entered.epoch and update.sender != replica.node:
            entered, view = replica.entered, replica.view
            replica.entered = replica.view = View(update.epoch, (update.sender, replica.node))
            on_update(self, update)
            replica.entered, replica.view = entered, view
        else:
            on_update(self, update)

    put(Backup, "on_update", mutated)


@primary_backup("pb-views-assumed", "Who is primary a majority decides.", stress="limp")
def _views_assumed(put: Any) -> None:
    want = VotedViews.want

    def mutated(self: VotedViews, change: ViewChange) -> None:
        want(self, change)
        if change.epoch == self.register.view.epoch:
            self.register.view = View(change.epoch + 1, change.members, change.nonce)
            self._told.append(self.register.view)

    put(VotedViews, "want", mutated)


@primary_backup("pb-serves-after-restart", "A primary that comes back does not go on in its old epoch.", 80, "crashes")
def _serves_after_restart(put: Any) -> None:
    init = PrimaryBackup.__init__

    def mutated(self: PrimaryBackup, *arguments: Any, **more: Any) -> None:
        init(self, *arguments, **more)
        self.nonce = int(self.node)
        if self.view.primary == self.node and self.view.nonce == self.nonce:
            self.serving.open(self.view)

    put(PrimaryBackup, "__init__", mutated)


@primary_backup("pb-successor-starts-afresh", "A new primary goes on with all that it holds: it may be committed.")
def _successor_starts_afresh(put: Any) -> None:
    opened = Serving.open

    def mutated(self: Serving, view: View) -> None:
        self.log.void_from(self.log.adu + 1)
        opened(self, view)

    put(Serving, "open", mutated)


@primary_backup(
    "pb-leftovers-kept", "What a backup holds from older epochs, and the new primary has not, is void.", 120
)
def _leftovers_kept(put: Any) -> None:
    put(HeldLog, "good", lambda self, epoch: self.end)


@primary_backup("pb-fetch-tells-all", "What a node tells as committed is committed.")
def _fetch_tells_all(put: Any) -> None:
    on_fetch = PrimaryBackup.on_catch_up_request

    def mutated(self: PrimaryBackup, fetch: Any) -> None:
        if fetch.slot < self.log.first or self.log.end <= self.log.adu:
            on_fetch(self, fetch)
            return
        entries = list(self.log.between(fetch.slot, self.log.end + 1, 10**6))
        body, count = b"".join(entry.body for entry in entries), sum(entry.count for entry in entries)
        self.outbox.send((fetch.sender,), CatchUpReply(self.node, fetch.slot, count, body, self.log.adu))

    put(PrimaryBackup, "on_catch_up_request", mutated)


@primary_backup("pb-restart-forgets-log", "A restart reads back what was acknowledged.", stress="crashes")
def _restart_forgets_log(put: Any) -> None:
    restore = replica.restore  # type: ignore[attr-defined]

    def mutated(entries: Any, *rest: Any) -> Any:
        return restore([entry for entry in entries if not isinstance(entry, Held)], *rest)

    put(replica, "restore", mutated)


@primary_backup("pb-answers-before-commit", "Clients are answered when their command is committed.")
def _answers_before_commit(put: Any) -> None:
    put(Primary, "committed", lambda self: self.end)


@primary_backup(
    "pb-epochs-not-told",
    "Who speaks for an old epoch is told so, and stops.",
    5,
    scenario="pb-false-suspicion",
    harm="The old primary knows of a newer epoch, and still serves in its own.",
)
def _epochs_not_told(put: Any) -> None:
    on_view = PrimaryBackup.on_view

    def mutated(self: PrimaryBackup, view: View) -> None:
        if self.primary is None or view.primary == self.node:
            on_view(self, view)

    put(PrimaryBackup, "on_view", mutated)
