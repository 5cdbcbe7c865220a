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
    """A client for the key-value store. Keys are strings and values are bytes; string values are encoded as UTF-8."""

    @call
    async def get(self, key: str) -> bytes | None:
        """Get the value of a key.

        Args:
            key: The key to read.

        Returns:
            The value, or None if the key does not exist.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        return await self._get(key)

    @call
    async def put(self, key: str, value: bytes | str) -> None:
        """Set `key` to `value`, replacing any existing value.

        Args:
            key: The key, 1 to 512 bytes in UTF-8.
            value: The value, at most 64 KiB.

        Raises:
            RejectedError: The key (reason "key") or the value ("value") has an invalid size.
            OutcomeUnknownError: No reply arrived in time. The write may still take effect.
        """
        await self._ask(Put(key, _bytes(value)))

    @call
    async def create(self, key: str, value: bytes | str) -> None:
        """Atomically set `key` to `value` if the key does not exist.

        Args:
            key: The key to create.
            value: The initial value.

        Raises:
            KeyExistsError: The key already exists.
            OutcomeUnknownError: No reply arrived in time. The write may still take effect.
        """
        await self._ask(CompareAndSet(key, None, _bytes(value)))

    @call
    async def compare_and_set(self, key: str, expected: bytes | str, value: bytes | str) -> None:
        """Atomically set `key` to `value` if its current value equals `expected`.

        Args:
            key: The key to update.
            expected: The value to compare with, byte for byte.
            value: The new value.

        Raises:
            CompareFailedError: The key is missing or has a different value.
            OutcomeUnknownError: No reply arrived in time. The write may still take effect.
        """
        await self._ask(CompareAndSet(key, _bytes(expected), _bytes(value)))

    @call
    async def delete(self, key: str) -> bool:
        """Delete a key if it exists.

        Args:
            key: The key to delete.

        Returns:
            Whether the key existed.

        Raises:
            OutcomeUnknownError: No reply arrived in time. The deletion may still take effect.
        """
        return cast(Deleted, await self._ask(Delete(key))).was_there

    @stream
    async def items(self, prefix: str = "") -> AsyncIterator[tuple[str, bytes]]:
        """Iterate over the keys that start with `prefix`, in order.

        Keys are fetched in pages. Each page is read atomically, but writes can occur between pages.

        Args:
            prefix: The key prefix. The default matches all keys.

        Yields:
            (key, value) pairs.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        after, more = "", True
        while more:
            page: Page = await self._ask(List(prefix, after))
            for key, value in page.pairs:
                yield key, value
                after = key
            more = page.more

    @call
    async def add(self, key: str, amount: int = 1) -> int:
        """Atomically add to an integer stored as decimal text, retrying a compare-and-set until it succeeds.

        Args:
            key: The counter's key. A missing key counts as 0.
            amount: The amount to add, which may be negative.

        Returns:
            The new value.

        Raises:
            TypeError: `amount` is not an integer.
            RejectedError: The current value is not an integer (reason "number").
            OutcomeUnknownError: No reply arrived in time. The increment may still take effect.
        """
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
"""Rejection reasons that indicate a concurrent write to the key."""


def _bytes(value: bytes | str) -> bytes:
    return value.encode() if isinstance(value, str) else value
