"""Small limits: so that runs of a few hundred commands reach the code that real nodes reach after millions."""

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
    price_slowed=0,  # a single command in each tick would be more than that
    snapshot_pause_ms=50,
)
"""Small, but they bite seldom."""


def small(**changes: Any) -> Limits:
    """These with some changes."""
    return msgspec.structs.replace(SMALL, **changes)
