"""Client for the key-value store."""

from collections.abc import AsyncIterator
from typing import Final, cast

from paxos_twisted.apps.kv.error_messages import kv_refusal
from paxos_twisted.apps.kv.state_machine import (
    CompareAndSet,
    Delete,
    Deleted,
    Denied,
    Different,
    Get,
    KvOp,
    KvResult,
    List,
    Page,
    Put,
    Value,
)
from paxos_twisted_client.client import Client
from paxos_twisted_client.exceptions import Refused
from paxos_twisted_client.runners import Way, call, stream


class Store(Client[Way]):
    """Keys are text, values are bytes; text is stored as UTF-8."""

    @call
    async def get(self, key: str) -> bytes | None:
        """What the key holds; None: it does not exist."""
        return await self._get(key)

    @call
    async def put(self, key: str, value: bytes | str) -> None:
        """Set `key` to `value`, replacing any existing value."""
        await self._ask(Put(key, _bytes(value)))

    @call
    async def create(self, key: str, value: bytes | str) -> None:
        """Set the key if it does not exist, else refuse: exists."""
        await self._ask(CompareAndSet(key, None, _bytes(value)))

    @call
    async def compare_and_set(self, key: str, expected: bytes | str, value: bytes | str) -> None:
        """Set the key if it holds what is expected, else refuse: different."""
        await self._ask(CompareAndSet(key, _bytes(expected), _bytes(value)))

    @call
    async def delete(self, key: str) -> bool:
        """Delete the key. Returns whether it existed."""
        return cast(Deleted, await self._ask(Delete(key))).was_there

    @stream
    async def items(self, prefix: str = "") -> AsyncIterator[tuple[str, bytes]]:
        """All keys that begin with `prefix`, in order, with their values. They are read in pages, each at one
        moment."""
        after, more = "", True
        while more:
            page: Page = await self._ask(List(prefix, after))
            for key, value in page.pairs:
                yield key, value
                after = key
            more = page.more

    @call
    async def add(self, key: str, amount: int = 1) -> int:
        """Add to a whole number, 0 if the key does not exist, and return the sum. Nobody's addition is lost."""
        if type(amount) is not int:
            raise TypeError(f"add takes a whole number, not {amount!r}")

        def is_same(op: KvOp) -> bool:
            try:
                return type(op) is CompareAndSet and (op.key, int(op.value) - int(op.expected or b"0")) == (key, amount)
            except ValueError:
                return False

        while True:
            held = await self._get(key)
            try:
                total = int(held or b"0") + amount
            except ValueError:
                raise Refused("number", f"{key} holds no whole number") from None
            try:
                done, _ = await self._ask_any(CompareAndSet(key, held, str(total).encode()), is_same)
            except Refused as refused:
                if refused.reason not in _MOVED:
                    raise
            else:
                return int(cast(CompareAndSet, done).value)

    async def _get(self, key: str) -> bytes | None:
        return cast(Value, await self._ask(Get(key))).value

    def _refusal(self, op: KvOp, result: KvResult) -> Refused | None:
        if isinstance(result, Denied):
            return Refused(result.error, kv_refusal(op, result))
        if isinstance(result, Different):
            assert isinstance(op, CompareAndSet)
            key = op.key
            if op.expected is None:
                return Refused("exists", f"{key} exists")
            return Refused("different", f"{key} {'holds something else' if result.was_there else 'does not exist'}")
        return None


_MOVED: Final = frozenset({"exists", "different"})
"""Somebody else was faster."""


def _bytes(value: bytes | str) -> bytes:
    return value.encode() if isinstance(value, str) else value
