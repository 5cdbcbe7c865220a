"""Steps that make a real node of the key-value store install a snapshot, so that a fault can interrupt it."""

from collections.abc import Iterable
from pathlib import Path

from paxos_twisted.admin.admin_client import AdminClient, NodeError
from paxos_twisted.apps.kv.limits import KV_VALUE_BYTES_MAX
from paxos_twisted.common.limits import LIMITS
from paxos_twisted_client import connect

TIMEOUT_S = 120

FILLER_KEYS = 16
"""Number of large rows. Each takes a chunk, so that the snapshot is downloaded and loaded in several steps."""


def outrun_log_retention(config: Path) -> None:
    """Write more than a node retains for a lagging peer after a snapshot."""
    with connect(config, timeout=TIMEOUT_S) as kv:
        for number in range(LIMITS.log_retention_bytes // 8 // KV_VALUE_BYTES_MAX + FILLER_KEYS):
            kv.put(f"filler-{number % FILLER_KEYS}", bytes(KV_VALUE_BYTES_MAX))


def request_snapshots(apis: Iterable[AdminClient]) -> int:
    """Ask nodes for a snapshot, and return a slot that all of those snapshots will include."""
    return min(api.post("snapshot", {})["slot"] for api in apis)


def has_snapshot(api: AdminClient, slot: int) -> bool:
    """Return whether a node has a durable snapshot that includes `slot`. It may not have loaded it yet."""
    try:
        snapshot = api.status().snapshot
    except NodeError:
        return False
    return snapshot is not None and snapshot.slot >= slot
