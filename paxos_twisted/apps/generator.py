"""Random operation generators for the simulator, crash tests and soak tests."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any

import msgspec


class WorkloadProfile(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters that control a test client's behavior."""

    requests: int = 40
    outstanding: int = 1
    """Maximum number of requests in flight."""
    think_ms: int = 40
    """Maximum think time between requests."""
    timeout_ms: int = 700
    """Time to wait for a reply before trying the next node."""
    accounts: int = 8
    """Number of keys (accounts, rooms or auctions) shared by all clients."""
    transfer_share: float = 0.1
    """Fraction of operations that touch multiple keys."""
    restart_share: float = 0.03
    """Probability that a client restarts with a new session instead of retrying on another node."""
    short_timeout_share: float = 0.0
    """Probability that a client abandons its requests within a second."""
    reads: bool | None = None
    """True for only reads, which bypass the log; False for only writes; None for both."""
    allow_stale_reads: bool = False
    """Whether some clients read from any node. Some of those accept stale results, and some never write."""
    private_key_share: float = 0.0
    """Fraction of operations on a key that no other client uses, and that therefore cannot conflict."""
    proxy_to: tuple[int, ...] = ()
    """If set, a simulated client can reach only a round-robin TCP proxy in front of these nodes."""
    preserves_data: bool = False
    """Whether the cluster may hold real data, which the operations must neither change nor read."""


class OpGenerator(ABC):
    """A source of random operations for one application."""

    @abstractmethod
    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> Any:
        """Generate one operation.

        Args:
            rand: The client's source of random numbers in [0, 1).
            profile: The workload. Honor `accounts`, `transfer_share` and `private_key_share` where they apply.
            client: The client's index.

        Returns:
            An instance of the application's `op_type`.
        """

    def make_final_reads(self, keys: int) -> Sequence[Any]:
        """Return operations that together read all shared state written by `generate`.

        A long test runs them while the cluster is quiescent, so that the checker can discard the earlier history.

        Args:
            keys: The number of shared keys.
        """
        return ()

    def make_reserved_reads(self, keys: int) -> Sequence[Any]:
        """Return the final reads of a workload with `preserves_data`. By default, they are the same as without it.

        Args:
            keys: The number of shared keys.
        """
        return self.make_final_reads(keys)
