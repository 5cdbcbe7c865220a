"""The simulator adapter and invariant checker for Multi-Paxos.

* Agreement: at most one value per slot gets a durable quorum of votes in a round, and only that value is applied.
* Unique proposals: each `(slot, round)` has one value, and each round is used by one boot of its owner.
* Promise integrity: a durable round never decreases, messages report only durable state, and promises omit no vote.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.detectors.failure import DELAY_GROWTH_MAX
from paxos_twisted.consensus.multipaxos.messages import (
    Accept,
    CatchUpReply,
    CatchUpRequest,
    Decided,
    HeartbeatReply,
    HeartbeatRequest,
    Learn,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Reject,
    Resign,
)
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.records import PromiseRecord, Record, VoteRecord
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.protocol.command import split_run
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted_lab.simulator.adapters.base import EngineAdapter
from paxos_twisted_lab.simulator.checks.invariants import (
    ROUND,
    AnyCommand,
    InvariantError,
    Invariants,
    LogInvariants,
    NodeView,
    Strength,
    Subject,
    encode_command,
)
from paxos_twisted_lab.simulator.checks.model import ReferenceModel

SETTINGS = Settings(
    alpha=64,
    heartbeat_ms=60,
    delay_ms=300,
    delta_ms=60,
    phase1_ms=100,
    phase2_ms=100,
    catch_up_ms=60,
    disk_slow_ms=300,
)
"""Simulation settings, with proportionally shorter timeouts so that a short run exercises many of them."""


class AcceptorView(NodeView):
    """The checker's record of an acceptor's durable state."""

    def __init__(self) -> None:
        super().__init__()
        self.durable_rnd: Round = NO_ROUND
        self.latest_vote_rounds: dict[Slot, Round] = {}
        """The round of the latest durable vote for each slot."""


class MultiPaxosInvariants(LogInvariants):
    """Checker for the votes, rounds and promises of a Multi-Paxos cluster."""

    exempt_messages = frozenset({CatchUpRequest, Resign})

    def __init__(self, nodes: Sequence[NodeId], model: ReferenceModel) -> None:
        super().__init__(nodes, model)
        self.acceptor_views: dict[NodeId, AcceptorView] = {node: AcceptorView() for node in nodes}
        self.views.update(self.acceptor_views)
        self.proposed: dict[tuple[Slot, Round], bytes] = {}
        self.voters: dict[tuple[Slot, Round], int] = {}
        """For each `(slot, round)`, a bitmask of the nodes with a durable vote."""
        self.chosen: dict[Slot, tuple[Round, bytes]] = {}
        """For each chosen slot, the lowest round with a durable quorum and its value."""
        self.round_boots: dict[Round, int] = {}
        """The boot that used each round."""
        self.leader_rounds: set[Round] = set()
        """The rounds in which a node has announced itself as the leader."""
        self.prepare_slots: dict[Round, Slot] = {}
        self._checked_runs: set[tuple[Slot, Round, bytes]] = set()
        self._rounds_by_slot: dict[Slot, list[Round]] = {}
        self._verified_adu: Slot = NO_SLOT
        self.message_checks |= {
            Prepare: self._on_prepare,
            Promise: self._on_promise,
            Accept: self._on_accept,
            Learn: self._on_learn,
            CatchUpReply: self._on_catch_up,
            HeartbeatRequest: self._on_heartbeat,
            **dict.fromkeys((Decided, HeartbeatReply, PreVote, PreVoteReply, Reject), self._check_adu),
        }

    def inherit_from(self, previous: Invariants) -> None:
        """Continue the log of the previous epoch, with no votes or rounds."""
        super().inherit_from(previous)
        self._verified_adu = len(self.commands) - 1

    @property
    def leader_changes(self) -> int:
        """The number of rounds that had a leader, excluding the first."""
        return max(len(self.leader_rounds) - 1, 0)

    # Messages

    def _on_heartbeat(self, node: NodeId, heartbeat: HeartbeatRequest) -> None:
        self._check_adu(node, heartbeat)
        if heartbeat.leader_rnd != NO_ROUND:
            self.leader_rounds.add(heartbeat.leader_rnd)

    def _check_round_owner(self, node: NodeId, rnd: Round) -> None:
        if rnd % ROUND_STRIDE != node:
            raise InvariantError(
                "uniqueness", f"node {node} uses round {rnd}, which belongs to another node", rounds=[rnd]
            )
        boot = self.views[node].boot
        if self.round_boots.setdefault(rnd, boot) != boot:
            self.report_rule_breach("uniqueness", f"node {node} reuses round {rnd} after a restart", rounds=[rnd])

    def _on_prepare(self, node: NodeId, prepare: Prepare) -> None:
        self._check_round_owner(node, prepare.crnd)
        if self.acceptor_views[node].durable_rnd < prepare.crnd:
            self.report_rule_breach(
                "promise-integrity",
                f"node {node} prepares round {prepare.crnd} before persisting it",
                rounds=[prepare.crnd],
            )
        previous_slot = self.prepare_slots.get(prepare.crnd)
        if previous_slot is None or prepare.slot > previous_slot:
            self.prepare_slots[prepare.crnd] = prepare.slot

    def _on_accept(self, node: NodeId, accept: Accept) -> None:
        self._check_round_owner(node, accept.rnd)
        self.propose(accept.slot, accept.rnd, accept.values, accept.count)
        self._check_adu(node, accept)

    def propose(self, slot: Slot, rnd: Round, values: bytes, count: int) -> None:
        """Record a proposal seen in a message or local vote, and check that it is unique, valid and safe."""
        key = (slot, rnd, values)
        if key in self._checked_runs:
            return
        self._checked_runs.add(key)
        for value in split_run(values, count):
            if self.proposed.setdefault((slot, rnd), value) != value:
                raise InvariantError(
                    "uniqueness", f"two values proposed in slot {slot}, round {rnd}", slots=[slot], rounds=[rnd]
                )
            self.check_validity(value, f"slot {slot}, round {rnd}")
            chosen = self.chosen.get(slot)
            if chosen is not None and chosen[0] < rnd and chosen[1] != value:
                raise InvariantError(
                    "agreement",
                    f"slot {slot} was chosen in round {chosen[0]}, but round {rnd} proposes a different value",
                    slots=[slot],
                    rounds=[chosen[0], rnd],
                )
            rounds = self._rounds_by_slot.setdefault(slot, [])
            if rnd not in rounds:
                rounds.append(rnd)
            slot += 1

    def _check_adu(self, node: NodeId, message: Any) -> None:
        """Check that the slots which a message reports as decided have a durable quorum."""
        while self._verified_adu < message.adu:
            if self._verified_adu + 1 not in self.chosen:
                raise InvariantError(
                    "agreement",
                    f"node {node} reports undecided slot {self._verified_adu + 1} as decided",
                    slots=[self._verified_adu + 1],
                )
            self._verified_adu += 1

    def _on_learn(self, node: NodeId, learn: Learn) -> None:
        bit = 1 << node
        rnd = learn.rnd
        voters = self.voters
        for slot in range(learn.slot, learn.slot + learn.count):
            if not voters.get((slot, rnd), 0) & bit:
                self.report_rule_breach(
                    "promise-integrity",
                    f"node {node} reports a vote in slot {slot}, round {rnd}, that is not durable",
                    slots=[slot],
                    rounds=[rnd],
                )

    def _on_catch_up(self, node: NodeId, reply: CatchUpReply) -> None:
        if reply.count:
            for slot, value in enumerate(split_run(reply.values, reply.count), reply.slot):
                chosen = self.chosen.get(slot)
                if chosen is None or chosen[1] != value:
                    raise InvariantError(
                        "agreement",
                        f"node {node} sends a catch-up value for slot {slot} that was not chosen",
                        slots=[slot],
                    )
        self._check_adu(node, reply)

    def _on_promise(self, node: NodeId, promise: Promise) -> None:
        view = self.acceptor_views[node]
        rnd = promise.rnd
        if view.durable_rnd < rnd:
            self.report_rule_breach(
                "promise-integrity",
                f"node {node} promises round {rnd}, but has only persisted {view.durable_rnd}",
                rounds=[rnd],
            )
        if promise.first > max(view.snapshot, view.applied) + 1:
            self.report_rule_breach(
                "promise-integrity", f"node {node} has truncated below {promise.first} but applied only {view.applied}"
            )
        reported: dict[Slot, Round] = {}
        for vote in promise.votes:
            for slot, value in enumerate(split_run(vote.vval, vote.count), vote.slot):
                if slot in reported:
                    self.report_rule_breach(
                        "promise-integrity",
                        f"the promise of node {node} in round {rnd} lists slot {slot} twice",
                        slots=[slot],
                        rounds=[rnd],
                    )
                reported[slot] = vote.vrnd
                if not self.voters.get((slot, vote.vrnd), 0) >> node & 1:
                    self.report_rule_breach(
                        "promise-integrity",
                        f"node {node} reports a vote for slot {slot} that is not durable",
                        slots=[slot],
                    )
                if self.proposed.get((slot, vote.vrnd)) != value:
                    self.report_rule_breach(
                        "promise-integrity",
                        f"node {node} reports a wrong value in slot {slot}, round {vote.vrnd}",
                        slots=[slot],
                        rounds=[vote.vrnd],
                    )
        start = max(self.prepare_slots.get(rnd, 0), promise.first)
        for slot, vrnd in view.latest_vote_rounds.items():
            if start <= slot and vrnd < rnd and reported.get(slot, NO_ROUND) < vrnd:
                self.report_rule_breach(
                    "promise-integrity",
                    f"node {node} promises round {rnd} but omits its vote for slot {slot}, round {vrnd}",
                    slots=[slot],
                    rounds=[rnd, vrnd],
                )

    # Log records

    def list_promises(self, record: Record) -> Iterator[tuple[Subject, Strength]]:
        if type(record) is PromiseRecord or type(record) is VoteRecord:
            yield ROUND, (record.rnd,)
        if type(record) is VoteRecord:
            for slot in range(record.slot, record.slot + record.count):
                yield ("vote in slot", slot), (record.rnd,)

    def on_record(self, node: NodeId, record: Record) -> None:
        """Check a record that has become durable."""
        view = self.acceptor_views[node]
        kind = type(record)
        if kind is VoteRecord:
            assert isinstance(record, VoteRecord)
            self._raise_round(node, view, record.rnd)
            self._on_vote(node, view, record)
        elif kind is PromiseRecord:
            assert isinstance(record, PromiseRecord)
            self._raise_round(node, view, record.rnd)
        else:
            super().on_record(node, record)

    def _raise_round(self, node: NodeId, view: AcceptorView, rnd: Round) -> None:
        if rnd < view.durable_rnd:
            self.report_rule_breach(
                "promise-integrity",
                f"the durable round of node {node} drops from {view.durable_rnd} to {rnd}",
                rounds=[view.durable_rnd, rnd],
            )
        view.durable_rnd = rnd

    def _on_vote(self, node: NodeId, view: AcceptorView, vote: VoteRecord) -> None:
        rnd, slot = vote.rnd, vote.slot
        if rnd % ROUND_STRIDE == node:
            self.propose(slot, rnd, vote.values, vote.count)  # A local vote can precede the Accept.
        for value in split_run(vote.values, vote.count):
            key = (slot, rnd)
            if self.proposed.get(key) != value:
                raise InvariantError(
                    "validity",
                    f"node {node} votes in slot {slot}, round {rnd} for an unproposed value",
                    slots=[slot],
                    rounds=[rnd],
                )
            old_mask = self.voters.get(key, 0)
            new_mask = old_mask | 1 << node
            if new_mask != old_mask:
                self.voters[key] = new_mask
                if new_mask.bit_count() == self.quorum_size:
                    self._choose(slot, rnd, value)
            if view.latest_vote_rounds.get(slot, NO_ROUND) < rnd:
                view.latest_vote_rounds[slot] = rnd
            slot += 1

    def _choose(self, slot: Slot, rnd: Round, value: bytes) -> None:
        chosen = self.chosen.get(slot)
        if chosen is not None and chosen[1] != value:
            raise InvariantError(
                "agreement",
                f"slot {slot} has one value chosen in round {chosen[0]} and another in round {rnd}",
                slots=[slot],
                rounds=[chosen[0], rnd],
            )
        if chosen is None or rnd < chosen[0]:
            self.chosen[slot] = (rnd, value)
            for other_rnd in self._rounds_by_slot[slot]:
                if other_rnd > rnd and self.proposed[slot, other_rnd] != value:
                    raise InvariantError(
                        "agreement",
                        f"slot {slot} is chosen in round {rnd}, but round {other_rnd} proposed a different value",
                        slots=[slot],
                        rounds=[rnd, other_rnd],
                    )

    # Applied commands

    def check_decided(self, node: NodeId, slot: Slot, command: AnyCommand) -> None:
        """Check that a quorum durably voted for the command in one round."""
        chosen = self.chosen.get(slot)
        if chosen is None:
            raise InvariantError(
                "agreement",
                f"node {node} applies slot {slot}, for which no quorum has a durable vote in one round",
                slots=[slot],
            )
        if chosen[1] != encode_command(command):
            raise InvariantError(
                "agreement", f"node {node} applies a command in slot {slot} that was not chosen", slots=[slot]
            )


class MultiPaxosAdapter(EngineAdapter[MultiPaxos, Settings]):
    """The simulator adapter for Multi-Paxos."""

    name = "multipaxos"
    settings = SETTINGS
    message_kinds = (("Prepare",), ("Promise",), ("Accept",), ("Learn",), ("HeartbeatRequest",), ("CatchUpReply",))
    proposal_kinds = ("Accept",)
    vote_kinds = ("Learn",)

    def make_invariants(
        self, nodes: Sequence[NodeId], model: ReferenceModel, application: StateMachine, settings: Settings
    ) -> MultiPaxosInvariants:
        """Create the Multi-Paxos invariant checker."""
        return MultiPaxosInvariants(nodes, model)

    def find_leader(self, engines: Mapping[NodeId, MultiPaxos]) -> NodeId | None:
        """Return the self-declared leader with the highest round, or None."""
        leaders = [(engine.round, node) for node, engine in engines.items() if engine.role == "leader"]
        return max(leaders)[1] if leaders else None

    def term(self, engine: MultiPaxos) -> int:
        """Return the engine's round."""
        return engine.round

    def describe(self, engine: MultiPaxos) -> str:
        """Summarize the replica's role, leader, round and `adu`."""
        return f"{engine.role} follows {engine.leader} round {engine.round} adu {engine.adu}"

    def retained_bytes(self, engine: MultiPaxos) -> tuple[int, int]:
        """Return the sizes of the unapplied votes and of the decided log."""
        return engine.unapplied_bytes, sum(len(run.body) for run in engine.runs)

    def recovery_bound_ms(self, settings: Settings) -> int:
        """Return the sum of the worst-case failure detection, phase 1 timeout and backoff."""
        return DELAY_GROWTH_MAX * settings.delay_ms + 10 * settings.phase1_ms + settings.delay_ms

    def generate_settings(self, rand: Callable[[], float]) -> Settings:
        """Randomize the window, election policy, heartbeat interval and thrifty mode."""
        alpha = (1, 3, 8, 64, 64, 1024)[int(rand() * 6)]
        policy = "monarchical" if rand() < 0.12 else "sticky"
        heartbeat_ms = 50 + int(rand() * 50)
        return msgspec.structs.replace(
            SETTINGS, alpha=alpha, policy=policy, heartbeat_ms=heartbeat_ms, thrifty=heartbeat_ms % 4 > 0
        )

    def window_size(self, settings: Settings) -> int:
        """Return the pipeline window, `alpha`."""
        return settings.alpha
