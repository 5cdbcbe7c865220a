"""Reduced limits, with which a few hundred commands exercise code that real nodes reach only after millions."""

from typing import Any, Final

import msgspec

from paxos_twisted.common.limits import Limits

REDUCED_LIMITS: Final = Limits(
    shards=8,
    shard_rows=8,
    shards_per_sweep=1,
    sessions_per_shard=64,
    session_window=256,
    log_retention_slots=40,
    decisions_buffered=100_000,
    chunk_bytes=400,
    truncate_rows=16,
    apply_cost_per_turn=1024,
    inflight_cost=4096,
    min_transfer_bytes=100,
    throttled_cost_per_tick=0,  # At this scale, even one command per tick would be too much.
    snapshot_backoff_ms=50,
)
"""The default limits for simulations: small, but rarely reached."""


def make_reduced_limits(**overrides: Any) -> Limits:
    """Return `REDUCED_LIMITS` with the given fields replaced."""
    return msgspec.structs.replace(REDUCED_LIMITS, **overrides)
