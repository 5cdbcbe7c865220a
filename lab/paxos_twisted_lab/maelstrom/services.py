"""Maelstrom's built-in services: key-value stores and a timestamp oracle [Maelstrom, doc/services.md]."""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import quote_value

KEY_DOES_NOT_EXIST, PRECONDITION_FAILED, MALFORMED_REQUEST, NOT_SUPPORTED = 20, 22, 12, 10

STALE_VERSIONS_MAX: Final = 32
"""Maximum number of writes by which a read from the sequential store may lag."""

Json = dict[str, Any]


class KvService:
    """A linearizable or sequentially consistent key-value store.

    In sequential mode, reads may be stale, but each client's view only moves forward.
    """

    def __init__(self, rng: Random, *, is_sequential: bool = False) -> None:
        self._rng = rng
        self._is_sequential = is_sequential
        self._version = 0
        """Version number of the latest write."""
        self._client_versions: dict[str, int] = {}
        """The latest version that each client has observed."""
        self._versions_by_key: dict[bytes, deque[tuple[int, Any]]] = {}
        """Recent `(version, value)` pairs for each key."""

    def handle(self, src: str, body: Json) -> Json:
        """Execute a request and return the reply body."""
        kind, required = body.get("type"), REQUIRED_FIELDS.get(str(body.get("type")))
        if required is None:
            return _error(
                NOT_SUPPORTED,
                f"unsupported request type {quote_value(kind)}; expected one of {', '.join(REQUIRED_FIELDS)}",
            )
        if missing := [name for name in required if name not in body]:
            return _error(MALFORMED_REQUEST, f"{kind} requires {', '.join(missing)}")
        versions = self._versions_by_key.setdefault(
            msgspec.json.encode(body["key"], order="deterministic"), deque(maxlen=STALE_VERSIONS_MAX + 1)
        )
        if kind == "read":
            if self._is_sequential:
                oldest = max(self._client_versions.get(src, 0), self._version - STALE_VERSIONS_MAX)
                self._client_versions[src] = self._rng.randint(oldest, self._version)
            values = [value for version, value in versions if version <= self._client_versions.get(src, self._version)]
            return (
                {"type": "read_ok", "value": values[-1]} if values else _error(KEY_DOES_NOT_EXIST, "key does not exist")
            )
        if self._is_sequential:
            self._client_versions[src] = self._version  # Writes always operate on the latest state.
        if kind == "cas" and not (not versions and body.get("create_if_not_exists")):
            if not versions:
                return _error(KEY_DOES_NOT_EXIST, "key does not exist")
            if versions[-1][1] != body["from"]:
                return _error(
                    PRECONDITION_FAILED, f"the value is {quote_value(versions[-1][1])}, not {quote_value(body['from'])}"
                )
        self._version += 1
        if self._is_sequential:
            self._client_versions[src] = self._version
        versions.append((self._version, body["to" if kind == "cas" else "value"]))
        return {"type": f"{kind}_ok"}


REQUIRED_FIELDS: Final = {"read": ("key",), "write": ("key", "value"), "cas": ("key", "from", "to")}
"""Required fields by request type."""


class TimestampOracle:
    """A source of strictly increasing timestamps."""

    def __init__(self) -> None:
        self._next = 0

    def handle(self, _src: str, _body: Json) -> Json:
        """Return a reply with the next timestamp."""
        self._next += 1
        return {"type": "ts_ok", "ts": self._next - 1}


def create_services(rng: Random) -> dict[str, Callable[[str, Json], Json]]:
    """Create the request handlers by service name. `lww-kv` is linearizable, which is stronger than required."""
    return {
        "lin-kv": KvService(rng).handle,
        "seq-kv": KvService(rng, is_sequential=True).handle,
        "lww-kv": KvService(rng).handle,
        "lin-tso": TimestampOracle().handle,
    }


def _error(code: int, text: str) -> Json:
    return {"type": "error", "code": code, "text": text}
