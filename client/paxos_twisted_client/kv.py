"""Client for the key-value store."""

from collections.abc import AsyncIterator
from typing import cast

from paxos_twisted.apps.kv.error_messages import format_kv_error
from paxos_twisted.apps.kv.state_machine import (
    CompareAndSet,
    CompareFailed,
    Delete,
    Deleted,
    Get,
    Increment,
    Incremented,
    InvalidArgument,
    KvOp,
    KvResult,
    List,
    Page,
    Put,
    Value,
)
from paxos_twisted_client.client import BaseClient
from paxos_twisted_client.exceptions import RejectedError, make_rejection
from paxos_twisted_client.runners import AnyRunner, runner_iterator, runner_method


class KVClient[Runner: AnyRunner](BaseClient[Runner]):
    """A client for the key-value store. Keys are strings and values are bytes; string values are encoded as UTF-8."""

    @runner_method
    async def get(self, key: str) -> bytes | None:
        """Get the value of a key.

        Args:
            key: The key to read.

        Returns:
            The value, or None if the key does not exist.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        return cast(Value, await self._execute(Get(key))).value

    @runner_method
    async def put(self, key: str, value: bytes | str, *, idempotency_key: str | None = None) -> None:
        """Set `key` to `value`, replacing any existing value.

        Args:
            key: The key, 1 to 512 bytes in UTF-8.
            value: The value, at most 64 KiB.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Raises:
            RejectedError: The key (reason "key") or the value ("value") has an invalid size.
            OutcomeUnknownError: No reply arrived in time. The write may still take effect.
        """
        await self._execute(Put(key, to_bytes(value)), idempotency_key)

    @runner_method
    async def create(self, key: str, value: bytes | str, *, idempotency_key: str | None = None) -> None:
        """Atomically set `key` to `value` if the key does not exist.

        Args:
            key: The key to create.
            value: The initial value.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Raises:
            KeyExistsError: The key already exists.
            OutcomeUnknownError: No reply arrived in time. The write may still take effect.
        """
        await self._execute(CompareAndSet(key, None, to_bytes(value)), idempotency_key)

    @runner_method
    async def compare_and_set(
        self, key: str, expected: bytes | str, value: bytes | str, *, idempotency_key: str | None = None
    ) -> None:
        """Atomically set `key` to `value` if its current value equals `expected`.

        Args:
            key: The key to update.
            expected: The value to compare with, byte for byte.
            value: The new value.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Raises:
            CompareFailedError: The key is missing or has a different value.
            OutcomeUnknownError: No reply arrived in time. The write may still take effect.
        """
        await self._execute(CompareAndSet(key, to_bytes(expected), to_bytes(value)), idempotency_key)

    @runner_method
    async def delete(self, key: str, *, idempotency_key: str | None = None) -> bool:
        """Delete a key if it exists.

        Args:
            key: The key to delete.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            Whether the key existed.

        Raises:
            OutcomeUnknownError: No reply arrived in time. The deletion may still take effect.
        """
        return cast(Deleted, await self._execute(Delete(key), idempotency_key)).existed

    @runner_iterator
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
        after = ""
        more = True
        while more:
            page: Page = await self._execute(List(prefix, after))
            for key, value in page.pairs:
                yield key, value
                after = key
            more = page.more

    @runner_method
    async def increment(self, key: str, amount: int = 1, *, idempotency_key: str | None = None) -> int:
        """Atomically add to a signed 64-bit integer that is stored as decimal text.

        Args:
            key: The counter's key. A missing key counts as 0.
            amount: The amount to add, which may be negative.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            The new value.

        Raises:
            TypeError: `amount` is not an integer.
            RejectedError: The current value is not an integer (reason "number"), or the sum is too large ("overflow").
            OutcomeUnknownError: No reply arrived in time. The increment may still take effect.
        """
        if type(amount) is not int:
            raise TypeError(f"amount must be an integer, got {amount!r}")

        return cast(Incremented, await self._execute(Increment(key, amount), idempotency_key)).total

    def _get_rejection(self, op: KvOp, result: KvResult) -> RejectedError | None:
        if isinstance(result, InvalidArgument):
            return make_rejection(result.error, format_kv_error(op, result))
        if isinstance(result, CompareFailed):
            assert isinstance(op, CompareAndSet)
            key = op.key
            if op.expected is None:
                return make_rejection("exists", f"{key} already exists")
            return make_rejection(
                "different", f"{key} {'has a different value' if result.existed else 'does not exist'}"
            )
        return None


def to_bytes(value: bytes | str) -> bytes:
    """Encode a string as UTF-8, and return bytes unchanged."""
    return value.encode() if isinstance(value, str) else value
