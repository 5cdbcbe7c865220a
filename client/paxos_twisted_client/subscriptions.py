"""A pull-based iterator over a topic's events."""

from collections.abc import AsyncIterator, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from paxos_twisted_client.pool import Pool


async def follow(pool: Pool, topic: str, start: int) -> AsyncIterator[tuple[int, Any]]:
    """Iterate over a topic indefinitely, fetching more events only after the previous ones are consumed.

    Args:
        pool: The connection pool.
        topic: The topic to read.
        start: The position of the first event. Negative values count from the end.

    Yields:
        (position, event) pairs, in order.

    Raises:
        ValueError: The pool is already subscribed to the topic.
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
