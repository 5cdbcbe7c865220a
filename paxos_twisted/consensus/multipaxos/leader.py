"""Who leads: how a node comes to it, what it does then, and how it stops.

    nobody leads ── campaign, won ──> phase 1 ── a majority promises ──> leader
         ^                               │                                  │
         └──── silence, another leads ───┴──────────── step down ───────────┘

The first leader of an epoch is named by the seal, and needs neither a campaign nor phase 1.

Two policies say who should try: `sticky` (the default) and the lab's `monarch`, see
`paxos_twisted.consensus.detectors`.
"""

from random import Random
from typing import TYPE_CHECKING

from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.detectors.monarchical import MonarchicalDetector
from paxos_twisted.consensus.engine import DiskState, LinkState, Returned
from paxos_twisted.consensus.events import (
    CampaignStarted,
    FillEnded,
    LeaderChanged,
    Phase1Ended,
    Phase1Started,
    SteppedDown,
)
from paxos_twisted.consensus.multipaxos.election import Sticky
from paxos_twisted.consensus.multipaxos.messages import (
    Accept,
    AskFollow,
    Decided,
    Prepare,
    Promise,
    Reject,
    Resign,
    WouldFollow,
)
from paxos_twisted.consensus.multipaxos.thrifty import Spares
from paxos_twisted.consensus.records import Promised
from paxos_twisted.protocol.command import is_run

if TYPE_CHECKING:
    from paxos_twisted.consensus.multipaxos.replica import MultiPaxos

BEHIND_SLOTS = 256
"""A node that knows of more decided slots than this beyond its own lets others campaign first."""

FOLLOWER, CANDIDATE, LEADER = "follower", "candidate", "leader"


class Leading:
    """The part of one replica that leads, or would."""

    def __init__(self, replica: "MultiPaxos", rng: Random) -> None:
        settings, others = replica.settings, replica.others
        self.replica = replica
        self.outbox = replica.outbox
        self.proposer = replica.proposer
        self.role = FOLLOWER
        self.sticky = Sticky(replica.node, len(replica.members), settings.phase1_ms, rng)
        self.monarch = MonarchicalDetector(replica.members) if settings.policy == "lab" else None
        if self.monarch is not None:
            self.monarch.subscribe(self._trust)
        is_thrifty = settings.thrifty and self.monarch is None
        needed = replica.quorum_size - 1 if is_thrifty else len(others)
        self.spares = Spares(others, needed, settings.limits.run_bytes)
        self._rng = rng
        self._phase1_deadline_ms = 0
        self._phase1_failures = 0
        self._progress_ms = 0  # the last decision or first proposal, for re-sending
        self._resend_ms = settings.phase2_ms
        self._filling = False
        self._electable_from_ms = 0
        self._patient_until_ms = 0
        self._round_hint: Round = NO_ROUND
        self._is_named = False  # as the first leader
        self._told = NO_SLOT  # the peers were told that every slot up to here is decided

    @property
    def leader(self) -> NodeId:
        """Whom this node follows, itself included."""
        if self.role == LEADER:
            return self.replica.node
        return self.sticky.leader if self.monarch is None else self.monarch.leader

    # What happens around us

    def start(self) -> None:
        """The clock runs."""
        if self.monarch is None:
            self.sticky.lose(0, self.replica.members)
        elif self.monarch.leader == self.replica.node:
            self._start_phase1()

    def begin_under(self, leader: NodeId) -> None:
        """The seal has named `leader`. It may be silent as long as any leader; then there is an election."""
        if self.monarch is not None:
            return
        self._is_named = leader == self.replica.node
        if self._is_named:
            self._lead_if_named()
        else:
            self.sticky.make_way(self.replica.now_ms, self.replica.settings.delay_ms)

    def _lead_if_named(self) -> None:
        """Lead in the lowest round of all, once a majority listens. Nothing is written: after a restart this node is
        not told again that it was named, so it uses this round once. [rule 33]"""
        replica = self.replica
        if not self._is_named or len(replica.links_up) + 1 < replica.quorum_size:
            return
        self._is_named = False
        if replica.acceptor.rnd == self.sticky.leader_rnd == NO_ROUND and replica.disk is not DiskState.FULL:
            self.proposer.skip_phase1()
            replica.acceptor.rnd = self.proposer.crnd
            self.outbox.out.events.append(Phase1Started(self.proposer.crnd, replica.adu + 1))
            self._lead()

    def on_tick(self) -> None:
        """Lead on, or see whether somebody does."""
        now_ms = self.replica.now_ms
        if self.role == LEADER:
            self._lead_on()
        elif self.role == CANDIDATE:
            if now_ms >= self._phase1_deadline_ms:
                self._phase1_failed("timeout")
        elif self.monarch is None:
            if self.sticky.leader not in (NO_NODE, self.replica.node) and (
                now_ms - self.sticky.heard_ms > self.replica.failure_detector.delay_ms
            ):
                self._lose_leader("suspect")
            self._campaign_if_due()
        elif self.monarch.leader == self.replica.node and now_ms >= self._electable_from_ms:
            self._start_phase1()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """The connection to `node` has changed, and the replica knows it."""
        if state is LinkState.UP:
            self._lead_if_named()
            connected = len(self.replica.links_up) + 1
            if connected == self.replica.quorum_size and self.leader == NO_NODE and self.role == FOLLOWER:
                # A campaign makes sense only now. For the first leader of a log nobody waits for those who are away.
                is_first = self.sticky.leader_rnd == NO_ROUND
                rivals = self.replica.failure_detector.connected() if is_first else self.replica.members
                self.sticky.lose(self.replica.now_ms, rivals)
            if node == self.sticky.leader:
                self.sticky.link_lost = False
            return
        self.tell_spares()
        if node != self.sticky.leader:
            return
        if state is LinkState.LOST:
            self.sticky.link_lost = True
            self._answer_again()
        elif self.monarch is None:
            self._replace_leader("suspect")

    def on_disk(self) -> None:
        """The disk has become full, or has room again."""
        # A leader first hears whether the others have space: all may share one disk, or be filled by the same load.
        self._patient_until_ms = self.replica.now_ms + 2 * self.replica.settings.heartbeat_ms
        if self.replica.disk is DiskState.FULL and (self.role != LEADER or self.monarch is not None):
            self.step_down("disk-full")

    def resign(self, cause: str) -> None:
        """Give up leadership, if held, and do not seek it for two detector delays."""
        self._electable_from_ms = self.replica.now_ms + 2 * self.replica.failure_detector.delay_ms
        if self.role != FOLLOWER:
            self.step_down(cause)

    # Campaigns: sticky policy

    def follow(self, leader: NodeId, rnd: Round) -> None:
        """`leader` was heard leading in `rnd`."""
        if self.sticky.follow(leader, rnd, self.replica.now_ms):
            self.outbox.out.events.append(LeaderChanged(leader, rnd, "round"))

    def _lose_leader(self, cause: str) -> None:
        replica = self.replica
        is_behind = replica.catch_up.target > replica.adu + BEHIND_SLOTS
        silent_ms = replica.now_ms - self.sticky.heard_ms
        self.sticky.lose(replica.now_ms, replica.failure_detector.connected(), is_behind)
        self.outbox.out.events.append(LeaderChanged(NO_NODE, self.sticky.leader_rnd, cause, silent_ms))

    def _replace_leader(self, cause: str) -> None:
        self._lose_leader(cause)
        self._answer_again()
        self._campaign_if_due()

    def _answer_again(self) -> None:
        if (ask := self.sticky.take_refused(self.replica.now_ms)) is not None:
            self.on_ask_follow(ask)

    def _campaign_if_due(self) -> None:
        replica = self.replica
        if (
            self.role == FOLLOWER
            and replica.now_ms >= self._electable_from_ms
            and replica.disk is not DiskState.FULL
            and not replica.acceptor.silent
            and self.proposer.must_reach <= replica.adu
            and len(replica.links_up) + 1 >= replica.quorum_size
            and self.sticky.is_due(replica.now_ms)
        ):
            self.outbox.out.events.append(CampaignStarted())
            self.outbox.send(replica.others, self.sticky.ask(replica.now_ms, replica.adu))
            if self.sticky.is_won():
                self._start_phase1()  # a cluster of one

    def on_ask_follow(self, ask: AskFollow) -> None:
        """Somebody campaigns."""
        replica = self.replica
        replica.catch_up.note(ask.sender, ask.adu)
        busy = self.role != FOLLOWER or self._hears_other_than(ask.sender)
        behind = ask.adu + 1 < replica.acceptor.first or self._is_far_behind(ask.adu + 1)
        granted = not (busy or behind) and replica.disk is not DiskState.FULL and not replica.acceptor.silent
        if granted:
            self.sticky.make_way(replica.now_ms)
        elif self._hears_other_than(ask.sender):
            self.sticky.refuse(ask, replica.now_ms)
        answer = WouldFollow(replica.node, ask.campaign, granted, self.leader, replica.acceptor.rnd, replica.adu)
        self.outbox.send((ask.sender,), answer)

    def on_would_follow(self, answer: WouldFollow) -> None:
        """An answer to our campaign."""
        self.replica.catch_up.note(answer.sender, answer.adu)
        if self.role != FOLLOWER or self.monarch is not None:
            return
        if self.sticky.is_won(answer):
            self._start_phase1()
        elif self.sticky.is_lost(len(self.replica.members)):
            self.sticky.fail(self.replica.now_ms, self.replica.settings.delay_ms)

    def on_resign(self, resign: Resign) -> None:
        """A leader has stepped down."""
        if self.monarch is None and resign.sender == self.sticky.leader and resign.rnd >= self.sticky.leader_rnd:
            self._replace_leader("handover")

    def on_prepare(self, prepare: Prepare) -> None:
        """Promise, unless it is better to ignore it, which an acceptor may always do: because this node hears a working
        leader, or would have to list what the candidate can learn more cheaply by catching up."""
        replica, acceptor = self.replica, self.replica.acceptor
        if replica.disk is DiskState.FULL:
            return
        is_ignored = self._is_far_behind(prepare.slot) or (
            self.monarch is None and self._hears_other_than(prepare.sender)
        )
        promise = None if is_ignored else acceptor.handle_prepare(prepare)
        if promise is None:
            if is_ignored or prepare.crnd <= acceptor.rnd:
                self.outbox.send((prepare.sender,), Reject(replica.node, acceptor.rnd, replica.adu))
            return
        self.defer_to(prepare.crnd)
        self.outbox.persist(Promised(prepare.crnd))
        self.outbox.send_after((prepare.sender,), promise)

    def _hears_other_than(self, candidate: NodeId) -> bool:
        """This node hears a working leader, which is not `candidate`."""
        return self.sticky.leader != candidate and self.sticky.is_working(
            self.replica.now_ms, self.replica.failure_detector.delay_ms
        )

    def _is_far_behind(self, slot: Slot) -> bool:
        """Whether the decided slots from `slot` on are too many, or too many bytes, for a promise: catch up first."""
        adu, runs = self.replica.adu, self.replica.runs
        if slot + self.replica.limits.slots_behind < adu:
            return True
        size = 0
        while slot <= adu and (run := runs.at(slot)) is not None:
            slot = run.slot + run.count
            size += len(run.body)
            if size > self.replica.limits.catch_up_bytes:
                return True
        return False

    # Lab policy

    def _trust(self, leader: NodeId) -> None:
        """The monarchical detector has a new leader, which has not won a round yet. [Lab: trust event]"""
        if self.sticky.leader != NO_NODE:
            self._lose_leader("suspect" if leader < self.sticky.leader else "restore")
        if leader == self.replica.node:
            if self.role == FOLLOWER and self.replica.has_started:
                self._start_phase1()
        elif self.role != FOLLOWER:
            self.step_down("round")

    # Phase 1

    def _start_phase1(self) -> None:
        """Raise the round, promise it durably to ourselves, and only then ask the others."""
        replica, acceptor, settings = self.replica, self.replica.acceptor, self.replica.settings
        if replica.disk is DiskState.FULL or acceptor.silent:  # an unreadable vote must be healed first
            return
        self.proposer.increase_crnd(max(acceptor.rnd, self.sticky.leader_rnd, self._round_hint))
        prepare: Prepare = self.proposer.prepare()
        promise = acceptor.handle_prepare(prepare)
        assert promise is not None
        self.role = CANDIDATE
        self.outbox.persist(Promised(prepare.crnd))
        self.outbox.out.events.append(Phase1Started(prepare.crnd, prepare.slot))
        self.outbox.send_after(replica.others, prepare)
        self.outbox.when_durable(self.on_promise, promise)
        wait = settings.phase1_ms << min(self._phase1_failures, 3)
        self._phase1_deadline_ms = replica.now_ms + wait + self._rng.randrange(wait // 4 + 1)

    def on_promise(self, promise: Promise) -> None:
        """With the last one that is needed this node leads."""
        replica, proposer = self.replica, self.proposer
        if promise.to != replica.node or self.role != CANDIDATE:
            return
        if not all(is_run(vote.vval, vote.count) for vote in promise.votes):
            return
        accepts = proposer.handle_promise(promise)
        if promise.first - 1 == proposer.must_reach > replica.adu:
            replica.catch_up.note(promise.sender, proposer.must_reach)
        if accepts is not None:
            self._lead()

    def _lead(self) -> None:
        replica, proposer = self.replica, self.proposer
        self.role = LEADER
        self._phase1_failures = 0
        self._progress_ms = 0
        self._resend_ms = replica.settings.phase2_ms
        bound_to, rnd = proposer.bound_to, proposer.crnd
        self.outbox.out.events.append(Phase1Ended(rnd, "quorum", bound_to, proposer.noops_bound))
        self._filling = bound_to > replica.adu
        if not self._filling:
            self.outbox.out.events.append(FillEnded(rnd))
        self.follow(replica.node, rnd)
        self.outbox.send(replica.others, replica.heartbeat())  # so that everybody knows where to send clients
        self.pump()

    def _phase1_failed(self, outcome: str) -> None:
        settings, now_ms = self.replica.settings, self.replica.now_ms
        self.outbox.out.events.append(Phase1Ended(self.proposer.crnd, outcome, NO_SLOT, 0))
        self._phase1_failures += 1
        self._end_phase1()
        self._return_commands("not-leader")
        self.sticky.fail(now_ms, settings.delay_ms)
        if self.monarch is not None:
            self._electable_from_ms = now_ms + (self._rng.randrange(settings.phase1_ms) if outcome != "timeout" else 0)

    def _end_phase1(self) -> None:
        self.role = FOLLOWER
        self.proposer.forget_phase1()

    # The leader's part

    def pump(self) -> None:
        """Propose what the window has room for."""
        accepts = self.proposer.take_accepts()
        if accepts and not self._progress_ms:
            self._progress_ms = self.replica.now_ms
        for accept in accepts:
            self._propose(accept)

    def _propose(self, accept: Accept) -> None:
        """Send an Accept, and with it how far everything is decided. Our own vote comes when it is on its way."""
        self._told = self.replica.adu
        is_much = self.spares.propose(accept)
        self._send_accept(self.spares.receivers, accept)
        if is_much:
            self.tell_spares()
        self.replica.put_off.append(accept)

    def tell_spares(self) -> None:
        """Send the spares what the others had at once."""
        spares, accepts = self.spares.take(self.replica.adu)
        for accept in accepts:
            self._send_accept(spares, accept)

    def _send_accept(self, receivers: tuple[NodeId, ...], accept: Accept) -> None:
        told = Accept(accept.sender, accept.slot, accept.rnd, accept.values, accept.count, self.replica.adu)
        self.outbox.send(receivers, told)

    def on_decided(self, adu_before: Slot) -> None:
        """A leader goes on when something was decided."""
        adu = self.replica.adu
        if adu > adu_before:  # decisions above a hole are no progress: what is missing must be sent again
            self._progress_ms = self.replica.now_ms if self.proposer.open else 0
            self._resend_ms = self.replica.settings.phase2_ms
        if self._filling and adu >= self.proposer.bound_to:
            self._filling = False
            self.outbox.out.events.append(FillEnded(self.proposer.crnd))
        self.pump()

    def _lead_on(self) -> None:
        """A leader's duties at each tick: hear a majority, have a working disk, repeat what was not answered, and say
        how far everything is decided if no Accept has said it since."""
        replica = self.replica
        if not replica.hears_majority() and self.monarch is None:
            self.step_down("quorum")
        elif self.monarch is None and self._is_disk_slower_than_others():
            self._electable_from_ms = replica.now_ms + 4 * replica.failure_detector.delay_ms
            self.step_down("disk-full" if replica.disk is DiskState.FULL else "disk-slow")
        elif self.proposer.open and replica.now_ms - self._progress_ms >= self._resend_ms:
            self._resend()
        else:
            self.sticky.follow(replica.node, self.proposer.crnd, replica.now_ms)
        if self._told < replica.adu and self.role == LEADER:
            self._told = replica.adu
            self.outbox.send(replica.others, Decided(replica.node, self.proposer.crnd, replica.adu))

    def _resend(self) -> None:
        """Unanswered accepts are sent again, unchanged: same slots, same round, same values."""
        self._progress_ms = self.replica.now_ms
        self._resend_ms = min(self._resend_ms * 2, self.replica.settings.delay_ms)
        size = 0
        for accept in list(self.proposer.open):
            self._propose(accept)
            size += len(accept.values)
            if size > self.replica.limits.catch_up_bytes:
                break

    def _is_disk_slower_than_others(self) -> bool:
        """Our oldest write is late, and a majority could go on without us: then somebody else should lead."""
        replica = self.replica
        if replica.disk_lag_ms <= replica.settings.disk_slow_ms:
            return False
        if replica.disk is DiskState.FULL and replica.now_ms < self._patient_until_ms:
            return False
        return replica.with_quick_disk(replica.others) >= replica.quorum_size

    # The end of it

    def on_reject(self, reject: Reject) -> None:
        """A hint: give up a round that cannot win, and aim above the one that stands in its way."""
        self.replica.catch_up.note(reject.sender, reject.adu)
        if reject.rnd > self.proposer.crnd:
            self._round_hint = max(self._round_hint, reject.rnd)
            self.defer_to(reject.rnd)

    def defer_to(self, rnd: Round) -> None:
        """A round higher than ours is about: stop proposing at once."""
        if rnd <= self.proposer.crnd:
            return
        if self.role == LEADER:
            self.step_down("round")
        elif self.role == CANDIDATE:
            self._phase1_failed("preempted")

    def step_down(self, cause: str) -> None:
        """Stop leading. Clients are answered from applied slots only, so nothing said so far becomes untrue."""
        replica, rnd, was_leader = self.replica, self.proposer.crnd, self.role == LEADER
        self.tell_spares()
        self._end_phase1()
        self._filling = False
        self._return_commands("disk-full" if cause == "disk-full" else "not-leader")
        if not was_leader:
            return
        self.outbox.out.events.append(SteppedDown(rnd, cause))
        if cause not in ("round", "sealed"):
            self.outbox.send(replica.others, Resign(replica.node, rnd))
        if self.monarch is None and self.sticky.leader == replica.node:
            self._lose_leader("handover" if cause in ("asked", "stopping", "sealed") else cause)
            if (
                cause != "round"
            ):  # else it may be that nobody leads in the higher round: the pre-vote will tell, at once
                self.sticky.postpone(replica.now_ms + replica.settings.phase1_ms)

    def _return_commands(self, reason: str) -> None:
        never, opened = self.proposer.depose()
        self.outbox.out.returned.extend(Returned(batch, False, reason) for batch in never)
        self.outbox.out.returned.extend(Returned(batch, True, reason) for batch in opened)

    def check_invariants(self) -> None:
        """What must hold between any two inputs."""
        if self.role == LEADER:
            assert self.proposer.phase1_done
            assert self.replica.acceptor.rnd == self.proposer.crnd
        if not self.proposer.phase1_done:
            assert not self.proposer.open
