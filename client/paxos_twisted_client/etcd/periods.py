"""The background work of a job that runs at most once per period.

A lock alone does not provide that. If cron starts a short job on three hosts a moment apart, each finds the lock free.
The holder therefore records its period in the key NAME.last-run before the job starts, and whoever finds the current
period there does nothing.

A run belongs to the period that the host's own clock shows when it writes that record. That is the clock by which cron
has started it. By any other clock, a start at the beginning of a period could fall into the previous one.
"""

import time
import uuid
from typing import Final

import msgspec

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.core.tasks import perform
from paxos_twisted_client.etcd.queue import RECORD_SUFFIX, LockKeeper
from paxos_twisted_client.etcd.requests import RETRY_DELAY_S, decode_key, encode_key, sleep
from paxos_twisted_client.exceptions import RejectedError

CLOCK_TOLERANCE_MS: Final = 60_000
"""Time by which a recorded period may lie in the future."""


def read_wall_clock_ms() -> int:
    """Return the Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


class PeriodTakenError(Exception):
    """Another run has started in the current period."""


class LastRun(msgspec.Struct):
    """The value of the key NAME.last-run, as JSON."""

    period_start_ms: int
    holder: str
    id: str
    """A random string by which a run recognizes its own record, if the reply to the write was lost."""


class PeriodKeeper(LockKeeper):
    """A lock that is acquired only together with the current period. Otherwise, the error is `PeriodTakenError`."""

    def __init__(
        self, name: str, value: bytes, ttl: int, timeout_s: float | None, *, may_wait: bool, period_ms: int
    ) -> None:
        super().__init__(name, value, ttl, timeout_s, may_wait=may_wait)
        self.period_start_ms = 0
        """The Unix time at which the period of this run has started."""
        self._period_ms = period_ms
        self._record_key = encode_key(name + RECORD_SUFFIX)
        self._run_id = uuid.uuid4().hex

    async def _prepare(self) -> None:
        await self._read_record()
        await super()._prepare()

    async def _wait_for_turn(self) -> None:
        follower = self._spawn(self._follow_record())
        await super()._wait_for_turn()
        follower.cancel()
        while not await self._write_record():
            await self._find_predecessor()  # This raises an error if the lock has been lost.
            await sleep(perform, RETRY_DELAY_S)  # The read was stale.

    async def _follow_record(self) -> None:
        """Stop waiting as soon as another host starts the job, instead of when that job ends."""
        while True:
            await self._wait_for_change(self._record_key, (await self._read_record()).revision)

    async def _write_record(self) -> bool:
        kvs = (await self._read_record()).kvs
        is_unchanged = ops.Compare(
            self._record_key, b"", ops.CompareTarget.MOD, number=kvs[0].mod_revision if kvs else 0
        )
        record = LastRun(self.period_start_ms, self._value.decode(errors="replace"), self._run_id)
        put = ops.Put(self._record_key, msgspec.json.encode(record))
        return bool((await self._execute(ops.Txn((self._is_queued, is_unchanged), (put,)))).result.succeeded)

    async def _read_record(self) -> ops.RangeResult:
        """Read the record and the clock, and raise an error unless the current period is still available."""
        result: ops.RangeResult = (await self._execute(ops.Range(self._record_key))).result
        now_ms = read_wall_clock_ms()
        self.period_start_ms = now_ms - now_ms % self._period_ms
        if not result.kvs:
            return result
        key = decode_key(self._record_key)
        try:
            record = msgspec.json.decode(result.kvs[0].value, type=LastRun)
        except msgspec.DecodeError, UnicodeError:
            raise RejectedError("foreign-key", f"the key {key!r} is not the record of a run; delete it") from None
        # One run on a host whose clock is a year ahead would otherwise disable the job for a year, without a message.
        if (ahead_ms := record.period_start_ms - now_ms) > CLOCK_TOLERANCE_MS:
            raise RejectedError(
                "clock-skew",
                f"{record.holder!r} has recorded a run {ahead_ms // 1000} s in the future; correct its clock and "
                f"delete the key {key!r}, or correct the clock of this host",
            )
        if record.period_start_ms >= self.period_start_ms and record.id != self._run_id:
            raise PeriodTakenError(f"{record.holder!r} has started the job in this period")
        return result
