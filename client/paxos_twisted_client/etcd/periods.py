"""The background work of a job that runs at most once per period.

A lock alone does not provide that. If cron starts a short job on three hosts a moment apart, each finds the lock free.
The holder therefore records its period in the key NAME.last-run before the job starts, and whoever finds the current
period there does nothing.

The record is provisional until the job has started, and is withdrawn if it could not. The other hosts keep waiting for
the lock meanwhile, because cron would not start them again. If they get the lock and the record is still provisional,
its host has died, perhaps after starting the job, so the period counts as used.

A run belongs to the period that the host's own clock shows when it writes that record. That is the clock by which cron
has started it. By any other clock, a start at the beginning of a period could fall into the previous one.
"""

import time
import uuid
from collections.abc import Callable
from typing import Final

import msgspec

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.core.tasks import BackgroundExecutor, perform
from paxos_twisted_client.etcd.queue import RECORD_SUFFIX, LockKeeper
from paxos_twisted_client.etcd.requests import RETRY_DELAY_S, decode_key, encode_key, execute_until_done, sleep
from paxos_twisted_client.exceptions import RejectedError

CLOCK_TOLERANCE_MS: Final = 60_000
"""Time by which a recorded period may lie in the future."""


def read_wall_clock_ms() -> int:
    """Return the Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


class PeriodTakenError(Exception):
    """Another run has started in the current period."""


class LastRun(msgspec.Struct, omit_defaults=True):
    """The value of the key NAME.last-run, as JSON."""

    period_start_ms: int
    holder: str
    id: str
    """A random string by which a run recognizes its own record, if the reply to the write was lost."""
    is_provisional: bool = False


class PeriodKeeper(LockKeeper):
    """A lock that is acquired only together with the current period. Otherwise, the error is `PeriodTakenError`."""

    def __init__(
        self, name: str, value: bytes, ttl: int, timeout_s: float | None, *, may_wait: bool, period_ms: int
    ) -> None:
        super().__init__(name, value, ttl, timeout_s, may_wait=may_wait)
        self.period_start_ms = 0
        """The Unix time at which the period of this run has started."""
        self.may_have_started = False
        """Whether the job may have started. The program sets this beforehand, and posts `confirm` afterward."""
        self._period_ms = period_ms
        self._record_key = encode_key(name + RECORD_SUFFIX)
        self._run_id = uuid.uuid4().hex
        self._provisional: LastRun | None = None  # The record of this run, from its first write until it is confirmed.
        self._withdrawal: ops.Step = ops.DeleteRange(self._record_key)

    def confirm(self, _: BackgroundExecutor, notify: Callable[[], object]) -> None:
        """Tell the other hosts that the job has started. This is a background job."""
        if self.error is None and not self.has_started_release:
            self._spawn(self._settle())
        notify()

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
        kvs = (await self._read_record(has_lock=True)).kvs
        if not kvs:
            self._withdrawal = ops.DeleteRange(self._record_key)
        elif msgspec.json.decode(kvs[0].value, type=LastRun).id != self._run_id:
            self._withdrawal = ops.Put(self._record_key, kvs[0].value)  # A host whose clock is behind still needs it.
        is_unchanged = ops.Compare(
            self._record_key, b"", ops.CompareTarget.MOD, number=kvs[0].mod_revision if kvs else 0
        )
        holder = self._value.decode(errors="replace")
        self._provisional = LastRun(self.period_start_ms, holder, self._run_id, is_provisional=True)
        put = ops.Put(self._record_key, msgspec.json.encode(self._provisional))
        return bool((await self._execute(ops.Txn((self._is_queued, is_unchanged), (put,)))).result.succeeded)

    async def _settle(self) -> None:
        """Confirm or withdraw the provisional record, unless another run has replaced it."""
        if self._provisional is None:
            return
        is_own = ops.Compare(
            self._record_key, b"", ops.CompareTarget.VALUE, value=msgspec.json.encode(self._provisional)
        )
        if self.may_have_started:
            record = msgspec.structs.replace(self._provisional, is_provisional=False)
            txn = ops.Txn((is_own,), (ops.Put(self._record_key, msgspec.json.encode(record)),))
        else:
            leave = ops.DeleteRange(self.key)  # This invalidates a write of the record that is still in transit.
            txn = ops.Txn((is_own,), (self._withdrawal, leave), (leave,))
        await execute_until_done(perform, txn)
        self._provisional = None

    async def _read_record(self, *, has_lock: bool = False) -> ops.RangeResult:
        """Read the record and the clock, and raise an error unless the current period may still be available."""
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
        is_final = has_lock or not record.is_provisional
        if is_final and record.period_start_ms >= self.period_start_ms and record.id != self._run_id:
            raise PeriodTakenError(f"{record.holder!r} has started the job in this period")
        return result
