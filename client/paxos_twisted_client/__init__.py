"""The client library and command-line clients. Call `connect` to create a client."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from paxos_twisted_client.exceptions import (
    ClientClosedError,
    ClusterRecoveredError,
    CompactedError,
    CompareFailedError,
    ConfigurationError,
    IdempotencyKeyReusedError,
    InsufficientFundsError,
    KeyExistsError,
    LeaseLostError,
    LockCanceledError,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    PaxosError,
    RejectedError,
    UnavailableError,
)

if TYPE_CHECKING:
    from paxos_twisted_client.adapters.asyncio import AsyncioRunner
    from paxos_twisted_client.adapters.blocking import BlockingRunner
    from paxos_twisted_client.adapters.twisted import TwistedRunner
    from paxos_twisted_client.auctions import AuctionClient
    from paxos_twisted_client.bank import BankClient
    from paxos_twisted_client.chat import ChatClient
    from paxos_twisted_client.client import Client
    from paxos_twisted_client.etcd import EtcdClient
    from paxos_twisted_client.factory import connect
    from paxos_twisted_client.kv import KVClient
else:

    def __getattr__(name: str) -> Any:
        """Import a name on first use, because a program needs at most one framework, and the command lines none."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = f"adapters.{name.removesuffix('Runner').lower()}" if name.endswith("Runner") else "factory"
        return getattr(import_module(f"{__name__}.{module}"), name)


__all__ = [
    "AsyncioRunner",
    "AuctionClient",
    "BankClient",
    "BlockingRunner",
    "ChatClient",
    "Client",
    "ClientClosedError",
    "ClusterRecoveredError",
    "CompactedError",
    "CompareFailedError",
    "ConfigurationError",
    "EtcdClient",
    "IdempotencyKeyReusedError",
    "InsufficientFundsError",
    "KVClient",
    "KeyExistsError",
    "LeaseLostError",
    "LockCanceledError",
    "LockLostError",
    "LockTimeoutError",
    "OutcomeUnknownError",
    "PaxosError",
    "RejectedError",
    "TwistedRunner",
    "UnavailableError",
    "connect",
]
