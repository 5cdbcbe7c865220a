"""Size limits of the key-value store."""

from typing import Final

from paxos_twisted.common.limits import (
    CLIENT_FRAME_BYTES_MAX,
    LIMITS,
    NATIVE_COMMAND_BYTES_MAX,
    ROW_OVERHEAD_BYTES,
    STATE_QUOTA_OVERSHOOT_MIB,
)

KV_KEY_BYTES_MAX: Final = 512
"""Maximum size of a key in UTF-8. Keys are compared often and appear in listings, logs and reports."""

KV_VALUE_BYTES_MAX: Final = 64 * 1024
"""Maximum size of a value. Larger objects should be stored elsewhere and referenced by name."""

KV_PAGE_KEYS_MAX: Final = 1000
"""Maximum number of keys in one page of a listing."""

KV_PAGE_BYTES_MAX: Final = 128 * 1024
"""Size limit for the keys and values in one page. The first pair is included regardless of its size.

JSON escaping can make a page six times larger, and the result must still fit in one line of a history.
"""

KV_COUNTER_MIN: Final = -(2**63)
KV_COUNTER_MAX: Final = 2**63 - 1
"""Range of an increment's amount, and of the value before and after it."""

assert 2 * KV_VALUE_BYTES_MAX + KV_KEY_BYTES_MAX < NATIVE_COMMAND_BYTES_MAX
assert KV_KEY_BYTES_MAX + KV_VALUE_BYTES_MAX <= KV_PAGE_BYTES_MAX
assert LIMITS.shards * (KV_KEY_BYTES_MAX + KV_VALUE_BYTES_MAX + ROW_OVERHEAD_BYTES) <= STATE_QUOTA_OVERSHOOT_MIB * 2**20
assert 6 * KV_PAGE_BYTES_MAX < CLIENT_FRAME_BYTES_MAX
