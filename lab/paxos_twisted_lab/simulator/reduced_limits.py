"""Reduced limits, with which a few hundred commands exercise code that real nodes reach only after millions."""

from typing import Any, Final

import msgspec

from paxos_twisted.common.limits import Limits

SMALL: Final = Limits(
    shards=8,
    part_rows=8,
    shards_at_once=1,
    sessions_per_shard=64,
    session_window=256,
    slots_kept=40,
    decisions_buffered=100_000,
    piece_bytes=400,
    truncate_rows=16,
    price_at_once=1024,
    price_open=4096,
    slowest_bytes=100,
    price_slowed=0,  # At this scale, even one command per tick would be too much.
    snapshot_pause_ms=50,
)
"""The default limits for simulations: small, but rarely reached."""


def small(**changes: Any) -> Limits:
    """Return `REDUCED_LIMITS` with the given fields replaced."""
    return msgspec.structs.replace(SMALL, **changes)
