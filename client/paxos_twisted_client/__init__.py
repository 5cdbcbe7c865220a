"""The client library and command-line clients. Call `connect` to create a client."""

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
from paxos_twisted_client.factory import connect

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
