"""The client library and command-line clients. Call `connect` to create a client."""

from paxos_twisted_client.exceptions import (
    ClientClosedError,
    ClusterRecoveredError,
    CompactedError,
    CompareFailedError,
    ConfigurationError,
    DeclinedError,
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

# A program needs at most one framework, and the command lines need none.
lazy from paxos_twisted_client.adapters.asyncio import AsyncioRunner
lazy from paxos_twisted_client.adapters.blocking import BlockingRunner
lazy from paxos_twisted_client.adapters.twisted import TwistedRunner
lazy from paxos_twisted_client.auctions import AuctionClient
lazy from paxos_twisted_client.bank import BankClient
lazy from paxos_twisted_client.chat import ChatClient
lazy from paxos_twisted_client.client import Client
lazy from paxos_twisted_client.etcd import EtcdClient
lazy from paxos_twisted_client.factory import connect
lazy from paxos_twisted_client.kv import KVClient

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
    "DeclinedError",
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
