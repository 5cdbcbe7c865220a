"""Message IDs for posts that have an idempotency key."""

import json
from hashlib import blake2b


def derive_message_id(idempotency_key: str, author: str, body: str) -> bytes:
    """Return an ID that is the same for every retry, but differs between authors who choose the same key."""
    return blake2b(json.dumps([idempotency_key, author, body]).encode(), digest_size=16).digest()
