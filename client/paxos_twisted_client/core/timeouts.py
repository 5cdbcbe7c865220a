"""Client timeout and backoff settings."""

from collections import deque
from dataclasses import dataclass

from paxos_twisted.common.address import Address
from paxos_twisted_client.limits import HOPS_MAX


@dataclass(frozen=True, slots=True)
class Timeouts:
    """A client's timeouts and retry backoff, in seconds. `AdaptiveTimeouts` extends the first three on slow links."""

    dial_s: float = 0.5
    """The time for connecting, including the handshake, after which the client tries another node."""
    read_s: float = 1.0
    """The maximum time without data from a node while a request is in flight."""
    write_s: float = 1.0
    """The maximum time that writes may stay blocked on a node that sends nothing."""
    request_s: float = 10.0
    """The time limit for a request, including all retries."""
    backoff_min_s: float = 0.010
    """The initial delay between leader discovery rounds. An election takes a small multiple of this."""
    backoff_max_s: float = 0.200
    """The maximum delay between leader discovery rounds, unless nodes close handshakes; see `DialBackoff`."""
    backoff_factor: float = 1.5
    """The multiplier for successive delays. At 1.5, backoff prolongs an outage by at most about half."""

    def __post_init__(self) -> None:
        assert self.dial_s > 0
        assert self.read_s > 0
        assert self.write_s > 0
        assert self.request_s > 0
        assert 0 < self.backoff_min_s <= self.backoff_max_s
        assert self.backoff_factor > 1


class AdaptiveTimeouts:
    """The dial, read and write timeouts in effect, which exceed the configured ones on a slow link.

    Short timeouts make failover fast, so one unresponsive node does not raise them. They double when retrying has not
    helped, up to half of the request timeout, and fall back to what the link needs once a node serves the client.
    """

    def __init__(self, configured: Timeouts) -> None:
        self.configured = configured
        self.dial_s = configured.dial_s
        self.read_s = configured.read_s
        self._has_dial_timed_out = False  # In the current discovery round.
        self._has_seen_election = False  # In the current discovery round.
        self._timed_out_dials: deque[Address] = deque(maxlen=HOPS_MAX)  # Since the latest handshake.
        self._first_silence_ns: int | None = None  # The first read or write timeout since the latest result.

    @property
    def write_s(self) -> float:
        """The write timeout, which grows in proportion to the read timeout."""
        return self.configured.write_s * (self.read_s / self.configured.read_s)

    def record_dial_timeout(self, address: Address) -> None:
        """Record that a dial of the current discovery round timed out."""
        self._has_dial_timed_out = True
        self._timed_out_dials.append(address)

    def record_election(self) -> None:
        """Record that a node knows no leader, in which case waiting longer for other nodes would not help."""
        self._has_seen_election = True

    def record_failed_round(self) -> None:
        """Raise the dial timeout if it may be the reason that a discovery round found no leader.

        One timeout is not enough, because a load balancer's single address may have led to a dead node.
        """
        if self._has_dial_timed_out and len(self._timed_out_dials) > 1 and not self._has_seen_election:
            self.dial_s = self._double(self.dial_s)
        self._has_dial_timed_out = self._has_seen_election = False

    def record_silence(self, dial_started_ns: int, now_ns: int) -> None:
        """Record a read or write timeout. The second one without a result in between suggests a slow link.

        Connections that were dialed before the first timeout may all lead to dead nodes, so they double it only once.
        """
        if self._first_silence_ns is None:
            self._first_silence_ns = now_ns
        elif dial_started_ns >= self._first_silence_ns or self.read_s < 2 * self.configured.read_s:
            self.read_s = self._double(self.read_s)

    def record_handshake(self, duration_s: float) -> None:
        """Fit the timeouts to the time that it took to connect to the node that is now in use."""
        self.dial_s = max(self.configured.dial_s, 2 * duration_s)
        self.read_s = max(self.read_s, duration_s)  # A handshake takes at least two round trips.
        self._timed_out_dials.clear()
        self._has_dial_timed_out = self._has_seen_election = False

    def record_redirect(self, address: Address, duration_s: float) -> None:
        """Fit the timeouts to a handshake that ended in a redirect, if a dial of `address` has timed out.

        A load balancer may have picked a live node this time. Any other follower may just be nearer than the leader.
        """
        if address in self._timed_out_dials:
            self.record_handshake(duration_s)

    def record_result(self, latency_s: float) -> None:
        """Lower the read timeout as far as the latency of a node's first result allows."""
        self.read_s = max(self.configured.read_s, min(self.read_s, 2 * latency_s))
        self._first_silence_ns = None

    def _double(self, timeout_s: float) -> float:
        return max(timeout_s, min(2 * timeout_s, self.configured.request_s / 2))
