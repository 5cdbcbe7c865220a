"""The keys by which all clients of etcd represent locks and elections. The state machine gives them no meaning.

Each contender for the lock NAME has a key NAME/LEASE, where LEASE is the hexadecimal ID of the key's own lease.
"""

from paxos_twisted.apps.etcd.operations import KeyValue


def make_lock_key(name: bytes, lease_id: int) -> bytes:
    """Return the key of the contender that has a lease."""
    return b"%s/%x" % (name, lease_id)


def find_lock_name(key: bytes, lease_id: int) -> bytes | None:
    """Return the name of the lock for which a key with that lease contends, or None if it is an ordinary key."""
    name = key.rpartition(b"/")[0]
    return name if lease_id and key == make_lock_key(name, lease_id) else None


def describe_contender(kv: KeyValue) -> str:
    """Return the value of a contender's key as text. For `etcdctl lock`, which stores none, return the key."""
    return (kv.value or kv.key).decode(errors="replace")
