"""Maelstrom's built-in services: key-value stores and a timestamp oracle [Maelstrom, doc/services.md]."""

import time
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Final

import msgspec

from paxos_twisted.common.sanitize import quote_value
from paxos_twisted_lab.maelstrom.history import Json

KEY_DOES_NOT_EXIST, PRECONDITION_FAILED, NOT_SUPPORTED = 20, 22, 10

SERVICES: Final = ("lin-kv", "seq-kv", "lww-kv", "lin-tso")

STALE_VERSIONS_MAX: Final = 32
"""Maximum number of writes by which a client of the sequential store may lag."""

LWW_REPLICAS: Final = 5
LWW_CLOCK_SKEW_NS: Final = 5_000_000
LWW_CONVERGENCE_NS: Final = 1_000_000_000
"""Time after the last write to a key at which all replicas agree on it."""

ABSENT: Final = b""
"""The state of a key that does not exist. Other states are encoded JSON values."""


class LinearizableKv:
    """A key-value store in which every request sees the latest state."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}

    def handle(self, _src: str, body: Json) -> Json:
        """Execute a request and return the reply body."""
        key = _encode_field(body, "key")
        self._values[key], reply = _execute(self._values.get(key, ABSENT), body)
        return reply


class SequentialKv:
    """A key-value store in which any request that changes nothing may execute in the past.

    This includes a failed compare-and-set and a write of the same value. Each client's view only moves forward.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._version = 0
        self._client_versions: dict[str, int] = {}
        self._versions_by_key: dict[bytes, deque[tuple[int, bytes]]] = {}
        """Recent `(version, value)` pairs for each key."""

    def handle(self, src: str, body: Json) -> Json:
        """Execute a request and return the reply body."""
        versions = self._versions_by_key.setdefault(
            _encode_field(body, "key"), deque([(0, ABSENT)], maxlen=STALE_VERSIONS_MAX + 1)
        )
        oldest = max(self._client_versions.get(src, 0), self._version - STALE_VERSIONS_MAX)
        view = self._rng.randint(oldest, self._version)
        past_value = next(value for version, value in reversed(versions) if version <= view)
        value, reply = _execute(past_value, body)
        if value != past_value:
            value, reply = _execute(versions[-1][1], body)
            view = self._version = self._version + 1
            versions.append((view, value))
        self._client_versions[src] = view
        return reply


class LastWriteWinsKv:
    """An eventually consistent key-value store. A random replica serves each request, and higher timestamps win."""

    def __init__(self, rng: Random, now_ns: Callable[[], int] = time.monotonic_ns) -> None:
        self._rng = rng
        self._now_ns = now_ns
        self._skews_ns = [rng.randrange(LWW_CLOCK_SKEW_NS) for _ in range(LWW_REPLICAS)]
        self._replicas_by_key: dict[bytes, list[tuple[int, bytes]]] = {}
        """The `(timestamp, value)` pair of each replica, for each key."""

    def handle(self, _src: str, body: Json) -> Json:
        """Gossip the key between two replicas, execute the request and return the reply body."""
        replicas = self._replicas_by_key.setdefault(_encode_field(body, "key"), [(0, ABSENT)] * LWW_REPLICAS)
        now_ns, newest = self._now_ns(), max(replicas)
        if now_ns - newest[0] > LWW_CONVERGENCE_NS:
            replicas[:] = [newest] * LWW_REPLICAS
        first, second = self._rng.sample(range(LWW_REPLICAS), 2)
        replicas[first] = replicas[second] = max(replicas[first], replicas[second])
        index = self._rng.randrange(LWW_REPLICAS)
        value, reply = _execute(replicas[index][1], body)
        if reply["type"] in ("write_ok", "cas_ok"):
            replicas[index] = max(now_ns + self._skews_ns[index], replicas[index][0] + 1), value
        return reply


class TimestampOracle:
    """A source of strictly increasing timestamps."""

    def __init__(self) -> None:
        self._next = 0

    def handle(self, _src: str, body: Json) -> Json:
        """Return a reply with the next timestamp."""
        if body.get("type") != "ts":
            return _reject_type(body, "ts")
        self._next += 1
        return {"type": "ts_ok", "ts": self._next - 1}


def create_services(rng: Random) -> dict[str, Callable[[str, Json], Json]]:
    """Create the request handlers by service name."""
    return {
        "lin-kv": LinearizableKv().handle,
        "seq-kv": SequentialKv(rng).handle,
        "lww-kv": LastWriteWinsKv(rng).handle,
        "lin-tso": TimestampOracle().handle,
    }


def _execute(value: bytes, body: Json) -> tuple[bytes, Json]:
    """Apply a request to the value of its key, and return the new value and the reply."""
    match body.get("type"):
        case "write":
            return _encode_field(body, "value"), {"type": "write_ok"}
        case "cas" if value == _encode_field(body, "from") or (value == ABSENT and body.get("create_if_not_exists")):
            return _encode_field(body, "to"), {"type": "cas_ok"}
        case "read" | "cas" if value == ABSENT:
            return value, _error(KEY_DOES_NOT_EXIST, "key does not exist")
        case "read":
            return value, {"type": "read_ok", "value": msgspec.json.decode(value)}
        case "cas":
            text = f"current value {quote_value(msgspec.json.decode(value))} is not {quote_value(body.get('from'))}"
            return value, _error(PRECONDITION_FAILED, text)
    return value, _reject_type(body, "read, write or cas")


def _encode_field(body: Json, name: str) -> bytes:
    """Encode a field canonically. As in Maelstrom, an omitted field is null."""
    return msgspec.json.encode(body.get(name), order="deterministic")


def _reject_type(body: Json, expected: str) -> Json:
    return _error(NOT_SUPPORTED, f"unsupported request type {quote_value(body.get('type'))}; expected {expected}")


def _error(code: int, text: str) -> Json:
    return {"type": "error", "code": code, "text": text}
