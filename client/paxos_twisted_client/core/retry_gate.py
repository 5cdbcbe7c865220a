"""The rule that keeps retries from multiplying a client's load.

Requests pile up during an outage. If every attempt to reach the cluster resent all of them, a client that offers 100
requests per second would send 5,000 per second after ten seconds, just when the nodes need their processors to recover.

A request that fails in the same way twice therefore stops retrying on its own. The first such request becomes the
*pilot*, and keeps retrying. The others are *held*, and the pilot represents them:

- When the pilot gets a result, all held requests are resent.
- When the pilot gets an answer for the first time, the held requests that have not had that answer yet are resent.
  For example, a redirect to a new leader releases all of them at once. Likewise, "disk-full" releases the reads that
  were held while there was no leader, because a full cluster can serve them.

An *answer* is anything that makes a request retry: a redirect to a certain node, "no leader", an unknown outcome, a
rejection with a certain reason, or a lost connection. Without a leader, each request is thus sent about twice for
each distinct answer, however long the outage lasts. A new request is never held, so reads, deletions and lease renewals
pass rejected writes.

The pilot may have a problem that the others do not have, so the sessions, which own the timers, also end holds; see
`Session._limit_hold`:

- When a node has kept the pilot for a read timeout without turning it away, all held requests are resent.
- A rejection can depend on the request. A held request is therefore resent after one to two read timeouts if it has
  been rejected, or while the pilot is being rejected. A rejected request is also resent shortly before its deadline.

Waiting for the pilot's result would make an ordinary failover slower by one commit. An outage therefore begins with a
grace period in which no request is held. It is limited both in time and in the number of retries.

Requests that are pending at the same time may be applied in any order, so holding some of them affects no guarantee.
"""

from collections.abc import Callable
from typing import Final, Protocol

from paxos_twisted.protocol.client import NoLeader, OutcomeUnknown, Redirect, RequestRejected
from paxos_twisted_client.core.connection import NS_PER_S

GRACE_PERIOD_NS: Final = NS_PER_S // 2
"""The time from the first repeated answer during which no request is held. It covers an election between regions."""

GRACE_RETRIES_MAX: Final = 512
"""The number of repeated answers that ends the grace period early. More would slow the election down."""

OUTAGE_GAP_NS: Final = 2 * NS_PER_S
"""The time without a repeated answer after which the next one begins a new outage.

A result does not end an outage, because an overloaded node serves some requests all the time.
"""

CONNECTION_LOST: Final = "connection lost"
"""The answer to a request whose connection ended while it was in flight."""


class GatedRequest(Protocol):
    """The part of a request that the gate uses."""

    answers: frozenset[str]
    deadline_ns: int


class Sender[RequestT](Protocol):
    """The part of a session that the gate uses."""

    def requeue(self, request: RequestT, /) -> None:
        """Queue a request for the next `send_pending`."""
        ...

    def retry_later(self, request: RequestT, /) -> None:
        """Resend a request after a backoff."""
        ...

    def send_pending(self) -> None:
        """Send the queued requests."""
        ...


def classify_reply(reply: RequestRejected | Redirect | NoLeader | OutcomeUnknown) -> str:
    """Return the answer that a reply represents. It does not depend on the node that sent the reply."""
    if isinstance(reply, Redirect):
        return f"redirect to node {reply.leader}"
    if isinstance(reply, RequestRejected):
        return f"rejected as {reply.reason}"
    return "no leader" if isinstance(reply, NoLeader) else "outcome unknown"


class RetryGate[RequestT: GatedRequest]:
    """The pilot and the held requests of all sessions of one pool.

    Releasing a request only queues it in its session, because the pool may be about to leave the current node.
    `admit_retry`, `on_announcement`, `on_completed`, `open` and `release` can all release requests of any session.
    The handler of the event that led to such a call must therefore end with `send_released`, as `Pool.on_reply`,
    `Session.end` and the session's timer do. When a connection opens or ends, the pool instead sends the queues of all
    sessions as soon as it has a node.

    Args:
        now_ns: A monotonic clock.
        pilot_lifetime_min_ns: The time that a request should have left until its deadline to take over as the pilot.
    """

    def __init__(self, now_ns: Callable[[], int], pilot_lifetime_min_ns: int) -> None:
        self.pilot: RequestT | None = None
        """The request that retries for the held ones. It is set whenever any request is held."""
        self._now_ns = now_ns
        self._pilot_lifetime_min_ns = pilot_lifetime_min_ns
        self._held: dict[RequestT, Sender[RequestT]] = {}  # In the order in which they were held.
        self._senders_due: dict[Sender[RequestT], None] = {}  # The sessions whose released requests are still queued.
        self._known_answers: set[str] = set()  # Those that have released requests since the gate last opened.
        self._outage_ends_ns = 0  # Unless another answer is repeated before then.
        self._grace_ends_ns = 0
        self._grace_retries = 0

    def admit_retry(self, request: RequestT, sender: Sender[RequestT], answer: str) -> bool:
        """Record an answer to a request. Return True if the sender should retry it, or False if it is now held."""
        is_repeated = answer in request.answers
        if is_repeated:
            self._record_repeated_answer()
        is_free = not is_repeated or self._is_in_grace_period()
        request.answers |= {answer}
        if request is self.pilot:
            self._release_if_new(answer)
        elif not is_free and self.pilot is None:
            self.pilot = request
        elif not is_free:
            self._held[request] = sender
            return False
        return True

    def on_announcement(self, notice: Redirect) -> None:
        """Treat a node's notice of a leader as an answer to the pilot.

        The pilot may go straight to the winner of an election, and would then never be redirected.
        """
        self._release_if_new(classify_reply(notice))

    def on_completed(self, request: RequestT, *, has_result: bool) -> None:
        """Forget a request. If it was the pilot, open the gate after a result, and otherwise choose a successor."""
        self.discard(request)
        if request is not self.pilot:
            return
        if has_result or not self._held:
            self.open()
            return
        # Under a steady load, the oldest request is always about to time out, and would do so before it is answered.
        cutoff_ns = self._now_ns() + self._pilot_lifetime_min_ns
        self.pilot = next((held for held in self._held if held.deadline_ns >= cutoff_ns), None)
        if self.pilot is None:
            self.pilot = max(self._held, key=lambda held: held.deadline_ns)
        # The caller may be canceling many requests. Sending each in turn would make all of their outcomes unknown.
        self._held.pop(self.pilot).retry_later(self.pilot)

    def open(self) -> None:
        """Release all held requests, and make the pilot an ordinary request again."""
        self.pilot = None
        self._known_answers.clear()
        for request in list(self._held):
            self.release(request)

    def release(self, request: RequestT) -> None:
        """Give a request another attempt, if it is held."""
        sender = self._held.pop(request, None)
        if sender is not None:
            sender.requeue(request)
            self._senders_due[sender] = None

    def discard(self, request: RequestT) -> None:
        """Stop holding a request without resending it."""
        self._held.pop(request, None)

    def send_released(self) -> None:
        """Send the requests that have been released since the last call."""
        senders = list(self._senders_due)
        self._senders_due.clear()
        for sender in senders:
            sender.send_pending()

    def _record_repeated_answer(self) -> None:
        """Begin or extend an outage, and count a retry against its grace period."""
        now_ns = self._now_ns()
        if now_ns >= self._outage_ends_ns and self.pilot is None:
            self._grace_ends_ns = now_ns + GRACE_PERIOD_NS
            self._grace_retries = 0
        self._outage_ends_ns = now_ns + OUTAGE_GAP_NS
        self._grace_retries += 1

    def _is_in_grace_period(self) -> bool:
        return self._now_ns() < self._grace_ends_ns and self._grace_retries <= GRACE_RETRIES_MAX

    def _release_if_new(self, answer: str) -> None:
        """Release the held requests that have not had an answer, unless it has released requests before.

        The released requests may never get that answer themselves. Suppose that a follower redirects to a node that
        reports "no leader". The pool leaves that node at the pilot's reply, so it sends the others to the follower,
        which redirects them again. If each "no leader" released them, every round would resend the whole backlog.
        """
        if not self._held or answer in self._known_answers:
            return
        self._known_answers.add(answer)
        for request in [held for held in self._held if answer not in held.answers]:
            self.release(request)
