"""Client timeout and backoff settings."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Timeouts:
    """A client's timeouts and retry backoff, in seconds."""

    dial_s: float = 0.5
    """The time limit for connecting, including the handshake."""
    read_s: float = 1.0
    """The maximum time without data from a node while a request is in flight."""
    write_s: float = 1.0
    """The maximum time that writes may stay blocked on a node that sends nothing."""
    request_s: float = 10.0
    """The time limit for a request, including all retries."""
    backoff_min_s: float = 0.010
    """The initial delay between leader discovery rounds. An election takes a small multiple of this."""
    backoff_max_s: float = 0.200
    """The maximum delay between leader discovery rounds."""
    backoff_factor: float = 1.5
    """The multiplier for successive delays. At 1.5, backoff prolongs an outage by at most about half."""

    def __post_init__(self) -> None:
        assert self.dial_s > 0
        assert self.read_s > 0
        assert self.write_s > 0
        assert self.request_s > 0
        assert 0 < self.backoff_min_s <= self.backoff_max_s
        assert self.backoff_factor > 1
