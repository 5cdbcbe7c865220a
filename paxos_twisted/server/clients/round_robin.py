"""A queue in which users take turns, regardless of how many items each has."""

from collections import OrderedDict, deque
from collections.abc import Iterator
from itertools import islice
from typing import Protocol


class Owned(Protocol):
    """An item of a `RoundRobinQueue`."""

    owner: object
    """The user's ID, or the connection if there is none. It must not change."""


class RoundRobinQueue[ItemT: Owned]:
    """A FIFO queue of owners, each with a FIFO queue of distinct items."""

    def __init__(self) -> None:
        self._queues: OrderedDict[object, OrderedDict[ItemT, None]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._queues)

    def __contains__(self, item: ItemT) -> bool:
        return item in self._queues.get(item.owner, ())

    def add(self, item: ItemT) -> None:
        """Append an item, unless it is already queued."""
        if (queue := self._queues.get(item.owner)) is None:
            queue = self._queues[item.owner] = OrderedDict()
        queue[item] = None

    def discard(self, item: ItemT) -> None:
        """Remove an item, if it is queued."""
        if (queue := self._queues.get(item.owner)) is not None:
            queue.pop(item, None)
            if not queue:
                del self._queues[item.owner]

    def rotate(self, owner: object) -> None:
        """Move an owner that has items behind all other owners."""
        self._queues.move_to_end(owner)

    def peek(self, count: int) -> list[ItemT]:
        """Return up to `count` items: the first of each owner, then the second of each, and so on."""
        items: list[ItemT] = []
        iterators = deque(iter(queue) for queue in islice(self._queues.values(), count))
        while iterators and len(items) < count:
            if (item := next(iterator := iterators.popleft(), None)) is not None:
                items.append(item)
                iterators.append(iterator)
        return items

    def pop_next_owner(self) -> Iterator[ItemT]:
        """Rotate the first owner, and remove and yield at most as many of its items as it has now.

        The queue must not be empty. The caller may change it between items, and may stop early.
        """
        owner, queue = next(iter(self._queues.items()))
        self.rotate(owner)
        for _ in range(len(queue)):
            if not queue:
                return
            self.discard(item := next(iter(queue)))
            yield item
