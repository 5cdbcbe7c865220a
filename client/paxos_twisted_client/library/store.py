"""The key-value store for programs, and what such stores are used for: counters, locks, waiting for a change."""

import os
from collections.abc import AsyncIterator, Mapping
from secrets import token_hex
from socket import gethostname
from typing import Any, Final, cast

from paxos_twisted.apps.kv.refusals import condition, kv_refusal, named_keys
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
    Look,
    Otherwise,
    Page,
    Pair,
    Put,
    Update,
    Value,
    Values,
)
from paxos_twisted_client.library.bells import Bells
from paxos_twisted_client.library.client import Client, IsSame
from paxos_twisted_client.library.lock import Lock
from paxos_twisted_client.library.outcomes import TIMEOUT, Refused
from paxos_twisted_client.library.owner import Owner
from paxos_twisted_client.library.ways import Way, call, stream

Contents = Mapping[str, bytes | str | None]
"""Keys, and what they hold or are to hold; None: nothing, they do not exist."""


class Store(Client[Way]):
    """Keys are text, values are bytes; text is stored as UTF-8."""

    def _begin(self) -> None:
        self._bells = Bells(self._asking.pool)
        self._owner = Owner(self._asking, self._bells)
        self._asking.on_close = self._owner.close

    @call
    async def get(self, key: str) -> bytes | None:
        """What the key holds; None: it does not exist."""
        return await self._get(key)

    @call
    async def put(self, key: str, value: bytes | str, *, temporary: bool = False) -> None:
        """Set the key. A temporary one ends with this client: when that is closed, or some time after it has died."""
        if temporary:
            await self._owner.hold(key, _bytes(value))
        else:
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

    @call
    async def get_many(self, *keys: str) -> dict[str, bytes | None]:
        """What several keys hold at one moment; None: it does not exist."""
        look = Look(tuple(dict.fromkeys(keys)))
        return dict(zip(look.keys, cast(Values, await self._ask(look)).values, strict=True))

    @call
    async def update(self, values: Contents, when: Contents | None = None, otherwise: Contents | None = None) -> bool:
        """Set several keys at one moment; None deletes one. With `when`: only if all of these hold what it says, else
        refuse: different. With `otherwise`: set these instead then, and return False."""
        op = Update(_pairs(values), _pairs(when or {}), _pairs(otherwise or {}))
        return not isinstance(await self._ask(op), Otherwise)

    @stream
    async def changes(self, key: str) -> AsyncIterator[bytes | None]:
        """What the key holds now, and again whenever it holds something else, without end. Of values that follow each
        other quickly some may be left out, never the last one."""
        held: Any = ...
        while True:
            try:
                now = await self._get(key)
            except Refused as refused:
                if refused.reason != TIMEOUT:
                    raise
                continue  # no node answers: it can only become better
            if now != held:
                yield now
                held = now
            await self._bells.wait(key, held)

    def lock(self, key: str, wait_s: float | None = None, name: str = "") -> Lock[Way]:
        """A lock, to be used by `with` or `async with`. It is free again behind that, or some time after this client
        has died.

        Args:
            wait_s: wait so long at most, and then refuse: held. None: until it is free.
            name: who we are, for people who look what the key holds; else machine and process.
        """
        value = f"{name or f'{gethostname()}:{os.getpid()}'} {token_hex(4)}"
        return Lock(self.way, self._owner, key, value, wait_s)

    async def _get(self, key: str) -> bytes | None:
        return cast(Value, await self._ask(Get(key))).value

    async def _ask_any(self, op: KvOp, is_same: IsSame | None = None) -> tuple[KvOp, KvResult]:
        done = await super()._ask_any(op, is_same)
        if not self._asking.pool.codec.is_read(op):
            for key in named_keys(op):
                self._owner.kept.pop(key, None)  # no temporary one any more
        return done

    def _refusal(self, op: KvOp, result: KvResult) -> Refused | None:
        if isinstance(result, Denied):
            return Refused(result.error, kv_refusal(op, result))
        if isinstance(result, Different):
            key, expected = condition(op, result)
            if expected is None:
                return Refused("exists" if isinstance(op, CompareAndSet) else "different", f"{key} exists")
            return Refused("different", f"{key} {'holds something else' if result.was_there else 'does not exist'}")
        return None


_MOVED: Final = frozenset({"exists", "different"})
"""Somebody else was faster."""


def _bytes(value: bytes | str) -> bytes:
    return value.encode() if isinstance(value, str) else value


def _pairs(contents: Contents) -> tuple[Pair, ...]:
    return tuple(Pair(key, None if value is None else _bytes(value)) for key, value in contents.items())
