"""The contract between the replicated state and the application that it runs."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, NamedTuple, Protocol, Self, get_args

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.limits import ROW_BYTES
from paxos_twisted.statemachine.table import Table
from paxos_twisted.statemachine.users import ALL


class Footprint(NamedTuple):
    """What an operation touches: two operations whose order matters must meet in a key that one of them writes."""

    keys: tuple[int | str, ...] = ()
    writes: bool = True
    """False: all keys are only read."""
    everything: bool = False
    """Every key of the application, named or not."""


class Packed(Protocol):
    """The operations of a series, as they travel and are stored: a msgspec struct that decodes much faster than a list
    of operations would. It holds 1 to SERIES_MAX of them."""

    told_type: ClassVar[Any]
    """What an answer says of one operation."""

    @classmethod
    def of(cls, ops: Sequence[Any]) -> Self:
        """Pack operations."""
        ...

    def __len__(self) -> int: ...

    def __getitem__(self, place: int) -> Any: ...

    def __iter__(self) -> Iterator[Any]: ...

    @staticmethod
    def brief(result: Any) -> Any:
        """What an answer says in place of an operation's result: less, where the operation says the rest."""
        ...

    def results(self, told: Sequence[Any]) -> tuple[Any, ...]:
        """The results of all operations, from what an answer says of them.

        Raises:
            msgspec.ValidationError: it speaks of more or fewer operations.
        """
        ...


class Number(NamedTuple):
    """A metric that tells something of the state."""

    name: str
    """For Prometheus, e.g. "chat_rooms". What ends with _total only grows."""
    meaning: str
    label: str = ""
    """If there is one number for each of `values`: what they are."""
    values: tuple[str, ...] = ()


class Application(ABC):
    """A deterministic state machine: the same operations in the same order give the same state and results.

    `apply` looks at nothing but the operation and the tables: no clock, no randomness, no iteration over sets, no
    floating point, nothing that another version of Python does otherwise (`repr`, `str.isprintable`, `casefold`).
    What cannot be done is a result, which holds codes and values; clients make the sentences. To raise is a mistake:
    the operation is undone (see `Table`) and refused, at every replica.

    Applications inherit from this class: what has a body here has a default that is right for those that do not care.
    """

    name: str
    """One word, as in the cluster configuration: bank, kv, chat, auction. Else the name of the file."""

    op_type: Any
    """The type (a msgspec struct or a union of tagged ones) of `Command.op`. It never holds itself, however indirectly:
    a stack that ends does so at one replica earlier than at another, so that ends the process."""

    result_type: Any
    """The type of what `apply` returns."""

    format: int = NEWEST
    """That of the cluster, see `paxos_twisted.common.format_version`. What a new version does in another way, it does
    from its own format on: all replicas change over at the same place of the log."""

    @abstractmethod
    def apply(self, op: Any, client: int) -> Any:
        """Execute one operation of `client` and return its result, which is never None."""

    @abstractmethod
    def tables(self) -> Iterable[Table[Any, Any]]:
        """All replicated tables, always in the same order. Their contents are the whole state."""

    def derive(self) -> None:
        """The tables hold other rows now (a snapshot was installed, an operation that raised was undone): derive anew
        what follows from them, e.g. indexes. It must come out as if the rows had been written one by one."""
        return

    def op_name(self, op: Any) -> str:
        """The operation's name as metrics and histories write it, e.g. "deposit"."""
        return type(op).__name__.lower()

    def in_words(self, op: Any) -> str:
        """The operation as people say it, e.g. "deposit 50 into account 17"; "": as they type it."""
        return ""

    @property
    def op_names(self) -> tuple[str, ...]:
        """Everything that `op_name` may return."""
        return tuple(struct.__name__.lower() for struct in members(self.op_type))

    def outcome(self, result: Any) -> str:
        """ "ok" when the operation did what was asked, "rejected" when the result is a refusal of the application."""
        return "ok"

    # Rights. The operator has all of them; other users have those that `paxosctl users` shows.

    def needs(self, op: Any) -> Sequence[str]:
        """All rights that a user needs for `op`, told from `op` alone. Without any, everybody may do it."""
        return (ALL,)

    def needs_to_see(self, op: Any) -> Sequence[str]:
        """All rights that a user needs to be told the whole result of `op`. Who lacks one is told `censored`."""
        return ()

    def censored(self, op: Any, result: Any) -> Any:
        """The result without what only those may see."""
        return result

    def needs_to_follow(self, topic: str) -> Sequence[str]:
        """The same for whoever follows a feed, see below."""
        return (ALL,)

    # Prices. What is taken in, proposed, applied and answered at once is cut by their sum.

    def price(self, op: Any) -> int:
        """What `op` costs at most, its answer included, in ordinary commands (some 10 µs): told from `op` alone.

        Asked for every command, more than once: a table look-up is fine. Who leaves it out has ordinary ones only.
        """
        return 1

    # Room. When there is hardly any, only what needs no more of it is taken.

    def grows(self, op: Any) -> bool:
        """Whether `op` may add to the state: told from `op` alone. Reads do not, nor does what removes something."""
        return True

    def adds(self, op: Any) -> bool:
        """The same, told from the state, too: only a full one asks. Must not change anything."""
        return self.grows(op)

    def size(self) -> int:
        """Bytes that the state counts for: a function of its rows alone. Asked now and then, so it may take 0.1 ms."""
        return ROW_BYTES * sum(map(len, self.tables()))

    # Series: many operations in one request. The session table keeps the results of one series per session.

    series_type: type[Packed] | None = None
    """The type of `Series.ops`; None: the application takes no series. Who takes them has short results only
    (SERIES_RESULT_BYTES_MAX), so that SERIES_MAX of them make one answer."""

    def apply_series(self, ops: Any, client: int) -> list[Any]:
        """The same as `apply` for one after the other; returns their results in brief."""
        apply, brief = self.apply, ops.brief
        return [brief(apply(op, client)) for op in ops]

    # Interference. Leaderless engines order two commands only if their order matters.

    def footprint(self, op: Any) -> Footprint:
        """What `op` may read or write, rather too much than too little. It must not depend on the state. Two
        operations that write the same row must share a key, even if the row comes out alike in both orders."""
        return Footprint(everything=True)

    def footprints_of_series(self, ops: Any) -> Sequence[Footprint]:
        """The same for all operations of a series; faster, where the application knows them column by column."""
        return [self.footprint(op) for op in ops]

    # Reads. They need no slot (`paxos_twisted.replica.reads`), and `apply` writes nothing for them.

    read_types: tuple[type, ...] = ()
    """Types of operations that only read. Where they do take a slot, their results are not kept by the session table,
    for they may be long: a repeated read is executed again. That is as linearizable as the first outcome, as whoever
    repeats a request has not seen its answer yet."""

    def is_read(self, op: Any) -> bool:
        """Whether `op` only reads."""
        return type(op) in self.read_types

    # Time. No application looks at a clock: the node that proposes an operation writes its time into it.

    stamps: bool = False
    """`stamp` wants to see the operations."""

    def stamp(self, op: Any, now_ms: int) -> Any:
        """The operation as it is proposed at `now_ms` (wall clock, Unix milliseconds). Called once, before the log.

        A repeated request is stamped anew; as it is applied once at most, one of the stamps counts, on every replica.
        """
        return op

    has_deadlines: bool = False
    """`due` wants to be asked."""

    def due(self, now_ms: int) -> Sequence[Any]:
        """Operations that the node that takes commands should propose by itself, because their time has come.

        Asked every 100 ms at most, of the applied state; what is under way is asked for again, and several nodes may
        propose the same. So each must change nothing when it is applied a second time.
        """
        return ()

    waiting_operations: tuple[str, ...] = ()
    """Names of operations whose answers a node may be told to hold back, see
    `paxos_twisted.server.clients.reply_delay`."""

    # Metrics. What a node shows beside the requests and their times. Nothing that clients name is a label.

    numbers: tuple[Number, ...] = ()
    """Which there are."""

    def measure(self) -> Sequence[float | Mapping[str, int]]:
        """The numbers, one after the other; a mapping where there is one for each value. Every scrape asks, so it must
        be quick whatever the state holds."""
        return ()

    # Feeds. A topic is a list of events in the state that clients follow: it grows at its end, and may be cut at its
    # beginning. Positions count from 0 and are never used twice.

    event_type: Any = None
    """The type of a feed's events, None when there are no feeds."""

    def feeds_of(self, op: Any, result: Any) -> Sequence[str]:
        """The topics to which this operation, with this result, has appended."""
        return ()

    def read_feed(self, topic: str, start: int, limit: int) -> tuple[int, Sequence[Any]]:
        """Up to `limit` events from position `start` on; from the end when `start` is negative: -10 are the last ten.

        Returns:
            The position of the first of them, and the events. The position is larger than `start` when the history has
            been cut meanwhile. Without events it is the position of the next one that this replica would show.
        """
        return max(start, 0), ()


def members(kind: Any) -> tuple[type[Any], ...]:
    """The structs of a union, or the one that it is."""
    return get_args(kind) or (kind,)


def pricing(application: Application) -> Callable[[Any], int] | None:
    """How to price an operation; None: each is an ordinary one, and nobody need look at them."""
    return application.price if type(application).price is not Application.price else None
