"""Limits of the key-value store."""

from typing import Final

from paxos_twisted.common.limits import CLIENT_FRAME_BYTES_MAX, COMMAND_BYTES_MAX, LIMITS, ROW_BYTES, STATE_EXCESS_MIB

KV_KEY_BYTES_MAX: Final = 512
"""A key, as UTF-8. Keys are looked at often, and stand in every page, log line and explanation."""

KV_VALUE_BYTES_MAX: Final = 64 * 1024
"""A value. Larger things belong into files, with their names in the store."""

KV_PAGE_KEYS_MAX: Final = 1000
"""Keys in one page of a list; the rest is asked for with further requests."""

KV_PAGE_BYTES_MAX: Final = 128 * 1024
"""Keys and values in one page (a single pair is let through whatever its size): what it looks like as JSON, up to six
times as long, still fits a line of a history."""

assert 2 * KV_VALUE_BYTES_MAX + KV_KEY_BYTES_MAX < COMMAND_BYTES_MAX
assert KV_KEY_BYTES_MAX + KV_VALUE_BYTES_MAX <= KV_PAGE_BYTES_MAX
assert LIMITS.shards * (KV_KEY_BYTES_MAX + KV_VALUE_BYTES_MAX + ROW_BYTES) <= STATE_EXCESS_MIB * 2**20
assert 6 * KV_PAGE_BYTES_MAX < CLIENT_FRAME_BYTES_MAX
