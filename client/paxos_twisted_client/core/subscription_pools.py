"""Further connections for a client that follows more topics than a node allows on one."""

from collections.abc import Callable
from functools import partial
from typing import Final

from paxos_twisted.common.limits import SUBSCRIPTIONS_PER_CONNECTION_MAX
from paxos_twisted_client.core.interfaces import Timer
from paxos_twisted_client.core.pool import Pool

IDLE_CHECK_INTERVAL_S: Final = 10.0
"""Interval at which extra pools without subscriptions are closed. Each event leaves a place free for a moment."""


class SubscriptionPools:
    """A client's main pool, and the extra pools for the subscriptions that do not fit in it."""

    def __init__(self, main: Pool) -> None:
        self.main = main
        self._extras: list[Pool] = []
        self._closing: set[Pool] = set()
        self._close_waiters: list[Callable[[], object]] = []
        self._idle_timer: Timer | None = None

    @property
    def has_spare_room(self) -> bool:
        """Whether the main pool is far from its limit."""
        return len(self.main.subscriptions) < SUBSCRIPTIONS_PER_CONNECTION_MAX // 2

    def choose(self) -> Pool:
        """Return the first pool that has room for a subscription, so that the last ones drain."""
        for pool in self.main, *self._extras:
            if len(pool.subscriptions) < SUBSCRIPTIONS_PER_CONNECTION_MAX:
                return pool
        self._extras.append(pool := self.main.create_sibling())
        self._schedule_idle_check()
        return pool

    def close(self, on_closed: Callable[[], object]) -> None:
        """Close all pools, and call `on_closed` when every socket is closed."""
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None
        self._close_waiters.append(on_closed)
        extras = self._extras
        self._extras = []
        self._close_pools([self.main, *extras])

    def _schedule_idle_check(self) -> None:
        if self._extras and self._idle_timer is None:
            self._idle_timer = self.main.call_later(IDLE_CHECK_INTERVAL_S, self._close_idle_pools)

    def _close_idle_pools(self) -> None:
        self._idle_timer = None
        idle = [pool for pool in self._extras if not pool.subscriptions]
        self._extras = [pool for pool in self._extras if pool.subscriptions]
        self._schedule_idle_check()
        self._close_pools(idle)

    def _close_pools(self, pools: list[Pool]) -> None:
        pools = [pool for pool in pools if pool not in self._closing]
        self._closing.update(pools)
        for pool in pools:
            pool.close(partial(self._on_pool_closed, pool))

    def _on_pool_closed(self, pool: Pool) -> None:
        self._closing.remove(pool)
        while self._close_waiters and not self._closing:
            self._close_waiters.pop(0)()
