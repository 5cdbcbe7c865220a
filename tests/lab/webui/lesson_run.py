"""A lesson attempt that compares the lesson's text with what happens in its simulation."""

import re
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.recording.instance_recorder import RecordedInstance
from paxos_twisted.observability.recording.page import RecordedEvent, RecordedMessage
from paxos_twisted.observability.recording.protocol_state import PaxosState, Phase1State
from paxos_twisted_lab.webui.lesson_attempt import LessonAttempt
from paxos_twisted_lab.webui.lesson_schema import Lesson

type Facts = Callable[[LessonRun], Iterator[None]]
"""A generator function that checks a lesson's introduction, and then the explanation of one task after each `yield`."""


class LessonRun(LessonAttempt):
    """An attempt that fails if a clause of the introduction or of an explanation is false, or has not been checked.

    Unless their docstrings say otherwise, the queries describe the moment at which the latest task was completed.
    """

    def __init__(self, lesson: Lesson, facts: Facts) -> None:
        self._facts = facts
        super().__init__(lesson)

    def _start(self) -> None:
        super()._start()
        self.task_start_ms = self.recording.end_ms
        self._steps = self._facts(self)
        self._check(self.lesson.text, optional=list(self.lesson.terms.values()))

    def perform(self, action: str) -> None:
        completed = self.completed
        super().perform(action)
        if self.completed > completed:
            task = self.lesson.tasks[completed]
            self._check([task.explanation], optional=[task.instruction])
            self.task_start_ms = self.recording.end_ms

    def _check(self, paragraphs: list[str], optional: list[str]) -> None:
        """Run the next step of the facts, which must quote every clause of `paragraphs` and may quote `optional`."""
        self._text = " ".join(paragraphs + optional)
        self._unchecked = [
            (sentence, clause)
            for sentence in re.split(r"(?<=[.?]) ", " ".join(paragraphs))
            for clause in re.split(r"[,:] ", sentence.removesuffix("."))
            if not sentence.endswith("?")
        ]
        next(self._steps, None)
        assert not self._unchecked, f"nothing checks {[clause for _, clause in self._unchecked]}"

    def says(self, quote: str, is_true: object) -> None:
        """Assert that the current text contains `quote`, and that the clauses which it is part of are true."""
        assert quote in self._text, f"the lesson no longer says {quote!r}"
        assert is_true, f"the lesson says {quote!r}, which is false in its run"
        self._unchecked = [
            (sentence, clause)
            for sentence, clause in self._unchecked
            if not (quote in sentence and any(part in clause for part in re.split(r"[,:] ", quote)))
        ]

    def reasons(self, quote: str) -> None:
        """Mark a clause as theory, in a sentence that also has statements about the run."""
        self.says(quote, True)

    def teaches(self, *quotes: str) -> None:
        """Mark the sentences that contain `quotes` as theory or as guidance, which no single run can confirm."""
        for quote in quotes:
            self.reasons(quote)
            self._unchecked = [(sentence, clause) for sentence, clause in self._unchecked if quote not in sentence]

    # Nodes

    @property
    def nodes(self) -> set[int]:
        return set(self.recording.nodes)

    def with_role(self, role: str) -> set[int]:
        roles = {state.node: state.role for state in self.recording.states}
        return {node for node in roles if roles[node] == role}

    @property
    def leader(self) -> int:
        """The only node that acts as leader."""
        (leader,) = self.with_role("leader")
        return leader

    @property
    def running(self) -> set[int]:
        return self.nodes - self.with_role("down") - self.with_role("paused")

    def engine(self, node: int) -> Any:
        return self.game.cluster.nodes[NodeId(node)].engine

    def rnd(self, node: int) -> int:
        """Return the highest round that an acceptor has promised."""
        return self._get_latest_sample(node, PaxosState).rnd

    def reported_votes(self, proposer: int, slot: int) -> dict[int, int | None]:
        """Return the vrnd that each promise of the proposer's latest phase 1 reported for a slot."""
        promises = self._get_latest_sample(proposer, Phase1State).promises
        return {
            acceptor: next((vrnd for voted_slot, vrnd, _ in votes if voted_slot == slot), None)
            for acceptor, votes in promises.items()
        }

    def _get_latest_sample(self, node: int, kind: type) -> Any:
        return [state for _, sampled, state in self.recording.protocol if sampled == node and type(state) is kind][-1]

    # The log

    def voters(self, slot: int, rnd: int | None = None, *, before_ms: float = float("inf")) -> set[int]:
        """Return the nodes that have ever voted in a slot, optionally in one round only."""
        return {
            vote.node
            for vote in self.recording.votes
            if vote.slot <= slot < vote.slot + vote.count and rnd in (None, vote.rnd) and vote.time_ms <= before_ms
        }

    def proposals(self, slot: int) -> dict[int, str]:
        """Return the value, such as "deposit 10" or "no-op", of each round that has proposed one for a slot."""
        return {rnd: text.partition(" (")[0] for other, rnd, text in self.game.get_proposals() if other == slot}

    def chosen(self, slot: int) -> set[str]:
        """Return the values for which a majority has voted in one round."""
        proposals = self.proposals(slot)
        return {proposals[rnd] for rnd in proposals if 2 * len(self.voters(slot, rnd)) > len(self.nodes)}

    def instances(self, node: int) -> list[RecordedInstance]:
        """Return the changes to a node's EPaxos instances during the latest task."""
        return [
            change.instance
            for change in self.recording.instances
            if change.node == node and change.instance is not None and change.t >= self.task_start_ms
        ]

    # Messages and events

    def held(self, kind: str) -> list[RecordedMessage]:
        return [held.message for held in self.game.held.values() if held.message.kind == kind]

    def delivered(self, kind: str) -> list[RecordedMessage]:
        """Return the messages of a type that arrived during the latest task."""
        return [
            message
            for message in self.recording.messages
            if message.kind == kind
            and not message.is_lost
            and message.sent_ms + message.latency_ms >= self.task_start_ms
        ]

    def routes(self, kind: str) -> set[tuple[int, int]]:
        """Return the sender and receiver of each message of a type that arrived during the latest task."""
        return {(message.src, message.dst) for message in self.delivered(kind)}

    def events(self, pattern: str) -> list[RecordedEvent]:
        """Return the events of the latest task whose text matches a regular expression."""
        return [
            event for event in self.recording.events if event.t >= self.task_start_ms and re.search(pattern, event.text)
        ]

    # Clients

    @property
    def balances(self) -> list[int | None]:
        """The balance in the reply to each of the player's deposits, or None while it waits."""
        return [client.replies[0][2].balance if client.replies else None for client in self.game.cluster.clients]

    @property
    def outage_ms(self) -> int:
        """The longest time without a reply that ended during the latest task."""
        replies = sorted(call.ended_ms for call in self.recording.calls if call.ended_ms is not None)
        return max(end - start for start, end in pairwise(replies) if end >= self.task_start_ms)

    def watch_requests(self) -> Callable[[int], set[int]]:
        """Return a function that lists the nodes to which a deposit of a given amount has been sent from now on."""
        lines: list[str] = []
        self.game.cluster.env.tracer.on_text = lines.append
        return lambda amount: {
            int(match[1]) for line in lines if (match := re.search(rf"client \d+ -> node (\d+): .*, {amount}\b", line))
        }
