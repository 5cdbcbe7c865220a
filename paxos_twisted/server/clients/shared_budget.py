"""A limit that the users of a node share."""

from collections import Counter


class SharedBudget:
    """A node-wide limit that one user cannot exhaust. Above half of the capacity, only light users get more."""

    def __init__(self, capacity: int) -> None:
        self.used = 0
        self._capacity = capacity
        self._shares: Counter[object] = Counter()

    def allows(self, owner: object, amount: int) -> bool:
        """Return whether `owner` may use an additional `amount`."""
        total = self.used + amount
        capacity = self._capacity
        return 2 * total <= capacity or (total <= capacity and self._shares[owner] + amount <= capacity // 32)

    def charge(self, owner: object, amount: int) -> None:
        """Add to the usage of `owner`, or release usage if `amount` is negative."""
        self.used += amount
        if share := self._shares.get(owner, 0) + amount:
            self._shares[owner] = share
        else:
            self._shares.pop(owner, None)
