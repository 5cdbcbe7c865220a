"""The client library and command-line clients. Call `connect` to create a client."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from paxos_twisted_client.exceptions import (
    ClientClosedError,
    ClusterRecoveredError,
    CompareFailedError,
    ConfigurationError,
    IdempotencyKeyReusedError,
    InsufficientFundsError,
    KeyExistsError,
    OutcomeUnknownError,
    PaxosError,
    RejectedError,
    UnavailableError,
)

if TYPE_CHECKING:
    from paxos_twisted_client.factory import connect
else:

    def __getattr__(name: str) -> Any:
        """Import `connect` on first use, because the command-line clients in this package do not need it."""
        if name == "connect":
            return import_module("paxos_twisted_client.factory").connect
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = [
    "ClientClosedError",
    "ClusterRecoveredError",
    "CompareFailedError",
    "ConfigurationError",
    "IdempotencyKeyReusedError",
    "InsufficientFundsError",
    "KeyExistsError",
    "OutcomeUnknownError",
    "PaxosError",
    "RejectedError",
    "UnavailableError",
    "connect",
]
