"""The client for the etcd application: keys, transactions, watches, leases, locks and elections."""

from paxos_twisted_client.etcd.client import EtcdClient
from paxos_twisted_client.etcd.coordination import Acquisition, Lease, Lock, Mutex, Once, Run
from paxos_twisted_client.etcd.election import Election
from paxos_twisted_client.etcd.types import Compare, Delete, Entry, Event, Get, Put, TransactionResult

__all__ = [
    "Acquisition",
    "Compare",
    "Delete",
    "Election",
    "Entry",
    "EtcdClient",
    "Event",
    "Get",
    "Lease",
    "Lock",
    "Mutex",
    "Once",
    "Put",
    "Run",
    "TransactionResult",
]
