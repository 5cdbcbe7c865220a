"""Cluster incarnations, which tell apart the histories that have existed under one cluster name.

Acknowledged writes are never lost within an incarnation. A bootstrap, a restore and a forced recovery each found a
cluster on new storage IDs, and the incarnation ID is derived from those. The founding nodes therefore agree on it even
if they were restored separately, and restoring one backup twice yields two IDs. Later epochs inherit it.

An ID such as `1798591265123-9f2c41d07e58a3b6` consists of a Unix time in milliseconds and a hash. IDs sort by age.
"""

import hashlib
import re
from collections.abc import Collection


def format_storage_id(nonce: str, created_ms: int) -> str:
    """Return the ID of a data directory that was created at the given Unix time."""
    return f"{nonce}@{created_ms:013d}"


def derive_incarnation(storage_ids: Collection[str]) -> str:
    """Return the ID of the incarnation that the given data directories have founded."""
    text = " ".join(sorted(storage_ids))
    started_ms = max(map(int, re.findall(r"@([0-9]{13})", text)), default=0)
    return f"{started_ms:013d}-{hashlib.sha256(text.encode()).hexdigest()[:16]}"


def extract_start_ms(incarnation: str) -> int:
    """Return the Unix time in milliseconds at which an incarnation was created, or 0 if the ID is empty."""
    return int(incarnation.partition("-")[0] or 0)
