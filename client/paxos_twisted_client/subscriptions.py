"""A pull-based iterator over a topic's events."""

from collections.abc import AsyncIterator, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from paxos_twisted_client.core.pool import Pool


async def iter_events(pool: Pool, topic: str, start: int) -> AsyncIterator[tuple[int, Any]]:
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
        if topic in pool.subscriptions:
            raise ValueError(f"already subscribed to {topic!r}; open another client for a second subscription")
        first, events = await _fetch_events(pool, topic, start)
        for position, event in enumerate(events, first):
            yield position, event
        start = first + len(events)


async def _fetch_events(pool: Pool, topic: str, start: int) -> tuple[int, Sequence[Any]]:
    received: Deferred[tuple[int, Sequence[Any]]] = Deferred()

    def on_events(first: int, events: Sequence[Any]) -> None:
        if events and not received.called:
            received.callback((first, events))

    subscription = pool.subscribe(topic, start, on_events)
    try:
        return await received
    finally:
        subscription.close()
