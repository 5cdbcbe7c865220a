"""Events of a topic, one after the other, for whoever takes them in their own time."""

from collections.abc import AsyncIterator, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from paxos_twisted_client.pool import Pool


async def follow(pool: Pool, topic: str, start: int) -> AsyncIterator[tuple[int, Any]]:
    """Positions and events, without end. The next ones are asked for when all are taken, so none pile up here.

    Raises:
        ValueError: this client follows the topic already.
    """
    while True:
        if topic in pool.feeds:
            raise ValueError(f"this client follows {topic!r} already; open another one")
        first, events = await _next(pool, topic, start)
        for position, event in enumerate(events, first):
            yield position, event
        start = first + len(events)


async def _next(pool: Pool, topic: str, start: int) -> tuple[int, Sequence[Any]]:
    some: Deferred[tuple[int, Sequence[Any]]] = Deferred()

    def take(first: int, events: Sequence[Any]) -> None:
        if events and not some.called:
            some.callback((first, events))

    feed = pool.follow(topic, start, take)
    try:
        return await some
    finally:
        feed.close()
