"""The services that nodes may call, as the protocol names them: stores and a clock that never fail.
[Maelstrom, doc/services.md]"""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import shown

MISSING, DIFFERENT, MALFORMED, UNSUPPORTED = 20, 22, 12, 10

STATES_BEHIND: Final = 32
"""So old may be what a sequential store tells to one who has seen nothing newer."""

Json = dict[str, Any]


class Store:
    """A key-value store. Linearizable; or sequential: then reads may be old, but nobody goes back in time."""

    def __init__(self, rng: Random, *, is_sequential: bool = False) -> None:
        self._rng = rng
        self._is_sequential = is_sequential
        self._now = 0
        """Number of the last write."""
        self._seen: dict[str, int] = {}
        """Client -> number of the newest write that it can know."""
        self._rows: dict[bytes, deque[tuple[int, Any]]] = {}
        """Key -> its last values, each with the number of its write."""

    def answer(self, src: str, body: Json) -> Json:
        """Do what is asked."""
        kind, needed = body.get("type"), FIELDS.get(str(body.get("type")))
        if needed is None:
            return _error(UNSUPPORTED, f"there is no {shown(kind)} here, only {', '.join(FIELDS)}")
        if lacking := [name for name in needed if name not in body]:
            return _error(MALFORMED, f"{kind} needs {', '.join(lacking)}")
        row = self._rows.setdefault(
            msgspec.json.encode(body["key"], order="deterministic"), deque(maxlen=STATES_BEHIND + 1)
        )
        if kind == "read":
            if self._is_sequential:
                oldest = max(self._seen.get(src, 0), self._now - STATES_BEHIND)
                self._seen[src] = self._rng.randint(oldest, self._now)
            values = [value for number, value in row if number <= self._seen.get(src, self._now)]
            return {"type": "read_ok", "value": values[-1]} if values else _error(MISSING, "key does not exist")
        if self._is_sequential:
            self._seen[src] = self._now  # whoever writes sees the newest state
        if kind == "cas" and not (not row and body.get("create_if_not_exists")):
            if not row:
                return _error(MISSING, "key does not exist")
            if row[-1][1] != body["from"]:
                return _error(DIFFERENT, f"the value is {shown(row[-1][1])}, not {shown(body['from'])}")
        self._now += 1
        if self._is_sequential:
            self._seen[src] = self._now
        row.append((self._now, body["to" if kind == "cas" else "value"]))
        return {"type": f"{kind}_ok"}


FIELDS: Final = {"read": ("key",), "write": ("key", "value"), "cas": ("key", "from", "to")}
"""What each request needs."""


class Clock:
    """Numbers that grow."""

    def __init__(self) -> None:
        self._next = 0

    def answer(self, _src: str, _body: Json) -> Json:
        """The next one."""
        self._next += 1
        return {"type": "ts_ok", "ts": self._next - 1}


def services(rng: Random) -> dict[str, Callable[[str, Json], Json]]:
    """All of them, new. What the last-write-wins store may do wrong it does not: it is a linearizable one."""
    return {
        "lin-kv": Store(rng).answer,
        "seq-kv": Store(rng, is_sequential=True).answer,
        "lww-kv": Store(rng).answer,
        "lin-tso": Clock().answer,
    }


def _error(code: int, text: str) -> Json:
    return {"type": "error", "code": code, "text": text}
