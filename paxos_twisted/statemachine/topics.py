"""Topics: replicated, bounded lists of events to which clients can subscribe."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, TypeForm

import msgspec

from paxos_twisted.common.limits import EVENT_BYTES_MAX, TOPIC_CHARACTERS_MAX
from paxos_twisted.statemachine.failures import LimitError
from paxos_twisted.statemachine.tables.row_validation import InvalidRow, are_valid_counters
from paxos_twisted.statemachine.tables.scope import constructing, register
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.statemachine.tables.table_schema import describe_method, get_row_type
from paxos_twisted.statemachine.users import ALL_PERMISSIONS

_encode = msgspec.msgpack.Encoder().encode

_HORIZON: Final = 0
"""The key of the only row in the table of the first unused position."""


class Topics[Event]:
    """A family of topics, such as one for each user. `family[name]` is a `Topic`, which needs no creation.

    Args:
        name: A name that is unique among the application's tables and topics.
        event_type: The type of the events, with the same restrictions as a table's rows.
        keep: The number of events that each topic retains.
        permissions: What a subscriber needs, as for `command`. "{topic}" stands for the topic's full name.
        prefix: What clients put before a topic's name. The default is `name` and a slash.
    """

    def __init__(
        self,
        name: str,
        event_type: TypeForm[Event],
        *,
        keep: int = 1000,
        permissions: str | Sequence[str] = ALL_PERMISSIONS,
        prefix: str | None = None,
    ) -> None:
        if type(keep) is not int or keep < 1:
            raise TypeError(f"topic {name!r} must keep at least one event, got {keep!r}")
        self.value_type = get_row_type(f"topic {name!r}", event_type, "event")
        self.prefix = f"{name}/" if prefix is None else prefix
        self.keep = keep
        self.permissions = (permissions,) if isinstance(permissions, str) else tuple(permissions)
        self._decode = msgspec.msgpack.Decoder(self.value_type.wire_type).decode
        self.event_type = event_type
        self.on_publish: Callable[[str], object] = lambda topic: None
        with constructing(None):  # The family is registered as a whole.
            self.events: Table[tuple[str, int], Event] = Table(name, tuple[str, int], event_type, validate=False)
            self.ranges = Table(f"{name}.ranges", str, tuple[int, int], validate=False)
            """The positions of the oldest and of the next event of each topic."""
            self.horizon = Table(f"{name}.horizon", int, int, shared=True, validate=False)
            """The first position of a new topic."""
        self.events.scope = self.ranges.scope = self.horizon.scope = register(self)
        self.events.set_encoding(self.value_type)

    def decode_event(self, encoded: Any) -> Event:
        """Decode an event for a subscriber.

        :meta private:
        """
        return self.value_type.unpack(self._decode(encoded))  # type: ignore[no-any-return]

    def validate(self, topic: str, event: Event) -> tuple[Event, int]:
        """Return an event as a snapshot would restore it, and its size.

        :meta private:
        """
        scope = self.events.scope
        value_type = self.value_type
        try:
            if scope.rules.keeps_classes or not value_type.is_native:  # Only the declared classes have stand-ins.
                value_type.check(event)
            normalize = value_type.normalize_strictly if scope.rules.stores_values_exactly else value_type.normalize
            stored, size = normalize(value_type.pack(event))
        except (msgspec.ValidationError, OverflowError, TypeError) as error:
            is_explained = scope.rules.keeps_classes and not isinstance(error, TypeError)
            problem = value_type.explain(event) if is_explained else error
            raise TypeError(f"invalid event for topic {topic!r}{describe_method(scope)}: {problem}") from None
        return value_type.unpack_for_storage(stored), size

    def __getitem__(self, name: str) -> Topic[Event]:
        topic: Topic[Event] = object.__new__(Topic)
        topic.family = self
        topic.name = f"{self.prefix}{name}"
        return topic

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of the topics to which something was published."""
        return (name.removeprefix(self.prefix) for name in self.ranges)

    def __delitem__(self, name: str) -> None:
        """Delete a topic. Its positions are not reused, so that subscribers cannot mistake new events for old ones."""
        topic = self[name]
        # Only a command without keys may delete a topic. All topics share the horizon, so EPaxos has to order the
        # deletion with every command that uses any of them.
        self.events.scope.check_all(self.events)
        if positions := self.ranges.pop(topic.name, None):
            self.events.delete_range((topic.name, positions[0]), (topic.name, positions[1]))
            self.horizon[_HORIZON] = max(self.horizon.get(_HORIZON, 0), positions[1])

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        """Yield the imported rows that contradict each other."""
        for name, (oldest, end) in self.ranges.items():
            if not (are_valid_counters(oldest) and 0 <= end - oldest <= self.keep):
                yield self.ranges, name, f"the position range must span 0 to {self.keep} events"
            keys = [(name, position) for position in range(oldest, end)]
            yield from ((self.events, key, "the event is missing") for key in keys if key not in self.events)
        for (name, position), event in self.events.items():
            if position not in range(*self.ranges.get(name, (0, 0))) or len(_encode(event)) > EVENT_BYTES_MAX:
                yield self.events, (name, position), "the event is too large, or not in its topic's retained range"
        for key, position in self.horizon.items():
            if key != _HORIZON or not are_valid_counters(position):
                yield self.horizon, key, f"expected a single row with key {_HORIZON} and a valid position"


class Topic[Event]:
    """A replicated list of events with consecutive positions. Subscribers receive each one once and in order.

    Args:
        name: The name to which clients subscribe. It must be unique among the application's tables and topics.
        event_type: The type of the events, with the same restrictions as a table's rows.
        keep: The number of events to retain. A subscriber that falls further behind gets an error.
        permissions: What a subscriber needs, as for `command`.
    """

    __slots__ = ("family", "name")

    def __init__(
        self,
        name: str,
        event_type: TypeForm[Event],
        *,
        keep: int = 1000,
        permissions: str | Sequence[str] = ALL_PERMISSIONS,
    ) -> None:
        self.name = name
        with constructing(None):  # Clients subscribe to this topic, not to its family.
            family: Topics[Event] = Topics(name, event_type, keep=keep, permissions=permissions, prefix=name)
        self.family = family
        family.events.scope = family.ranges.scope = family.horizon.scope = register(self)

    @property
    def positions(self) -> range:
        """The positions of the retained events. Its `stop` is the position that the next event will get."""
        family = self.family
        if (positions := family.ranges.get(self.name)) is not None:
            return range(*positions)
        start = family.horizon.get(_HORIZON, 0) if family.horizon.scope.rules.continues_positions else 0
        return range(start, start)

    def publish(self, event: Event) -> int:
        """Append an event, and discard the oldest one if the topic is full.

        Args:
            event: The event, of at most 10 kB.

        Returns:
            Its position.

        Raises:
            TypeError: The event, or a part of it, has another class than the declared one.
            ValueError: The event is too large, or the topic's name has more than 64 characters.
        """
        family = self.family
        name = self.name
        name.encode()
        event, size = family.validate(name, event)
        if size > EVENT_BYTES_MAX or len(name) > TOPIC_CHARACTERS_MAX:
            raise LimitError(
                f"cannot publish {size} bytes to {name!r}: the limits are {EVENT_BYTES_MAX} bytes for an event "
                f"and {TOPIC_CHARACTERS_MAX} characters for a topic"
            )
        oldest, end = family.ranges.get(name) or (family.horizon.get(_HORIZON, 0),) * 2
        family.events[name, end] = event
        while end - oldest >= family.keep:
            del family.events[name, oldest]
            oldest += 1
        family.ranges[name] = oldest, end + 1
        family.on_publish(name)
        return end

    def discard_oldest(self) -> Event:
        """Discard the oldest event before the topic is full.

        Returns:
            The event.

        Raises:
            KeyError: The topic is empty.
        """
        family = self.family
        name = self.name
        oldest, end = family.ranges[name]
        event = family.events.pop((name, oldest))
        family.ranges[name] = oldest + 1, end
        return event

    def read(self, start: int = 0, limit: int = 100) -> tuple[int, list[Event]]:
        """Read consecutive events.

        Args:
            start: The position of the first event. Negative values count from the end: -10 selects the last ten.
            limit: The maximum number of events.

        Returns:
            The position of the first returned event, and the events. The position is greater than `start` if earlier
            events were discarded. If there are no events, it is the position of the next event to deliver.
        """
        positions = self.positions
        events = self.family.events
        name = self.name
        start = max(positions.stop + start if start < 0 else start, positions.start)
        return start, events.get_many(
            [(name, position) for position in range(start, min(start + limit, positions.stop))]
        )


class TopicDirectory:
    """All topics of an application, by the names that clients use."""

    def __init__(self, topics: Iterable[Topic[Any] | Topics[Any]]) -> None:
        topics = list(topics)
        self._singles = {topic.name: topic for topic in topics if isinstance(topic, Topic)}
        families = [topic for topic in topics if isinstance(topic, Topics)]
        self._families = sorted(families, key=lambda family: -len(family.prefix))

    def list_families(self) -> Iterator[tuple[str, Topics[Any]]]:
        """Yield each single topic's name or each family's prefix with an asterisk, and the family."""
        yield from ((name, topic.family) for name, topic in self._singles.items())
        yield from ((f"{family.prefix}*", family) for family in self._families)

    def __str__(self) -> str:
        return ", ".join([*self._singles, *(f"{family.prefix}NAME" for family in self._families)])

    def find(self, name: str) -> Topic[Any] | None:
        """Return the topic with a name, or None if the application cannot have one."""
        members = (family[name[len(family.prefix) :]] for family in self._families if name.startswith(family.prefix))
        return self._singles.get(name) or next(members, None)

    def observe(self, on_publish: Callable[[str], object]) -> None:
        """Report the topic of each published event from now on, even if its command is rolled back later."""
        for family in (*self._families, *(topic.family for topic in self._singles.values())):
            family.on_publish = on_publish
