"""The custom application whose commands, timers and rows are timed."""

from paxos_twisted.api import Application, Record, Table, command, query


class Item(Record):
    """A row with a secondary index."""

    shelf: int
    name: str


class Stock(Application):
    """Items on shelves."""

    def __init__(self) -> None:
        self.items = Table("items", int, Item)
        self.by_shelf = self.items.add_index("shelf")
        self.offers = Table("offers", int, bool)

    @command
    def store(self, first: int, count: int) -> None:
        """Store consecutive items."""
        for number in range(first, first + count):
            self.items[number] = Item(number % 100, f"item {number}")

    @query
    def list_items(self, count: int) -> list[Item]:
        """Return the first items."""
        return [item for _, item in self.items.scan(limit=count)]

    @command
    def offer(self, count: int) -> None:
        """Start offers that end at once."""
        for number in range(count):
            self.offers[number] = True
            self.context.schedule(self.context.now_ms, Stock.end_offer, number)

    @command(internal=True)
    def end_offer(self, number: int) -> None:
        """End an offer."""
        del self.offers[number]

    @query
    def count_offers(self) -> int:
        """Return the number of offers that have not ended."""
        return len(self.offers)
