"""What a method may know besides its arguments and the tables: the caller, the time and the timers.

The proposer writes its time into the log entry. To keep that time from going back, a command that reads it also stores
it in a row. A command with declared keys cannot write that row, because EPaxos would then have to order it with all
others. Timers are rows as well, and a node proposes a `FireTimer` for each one that is due.

A timer's row is keyed by its time and its call. A counter would be a row that every command with a timer writes, so
EPaxos would have to order all of those commands too.
"""

from collections.abc import Callable
from typing import Any, Concatenate, Final

from paxos_twisted.statemachine.tables.scope import MethodScope
from paxos_twisted.statemachine.tables.table import Table

Timer = tuple[int, bytes]
"""The Unix time in milliseconds at which a call is due, and its encoding."""

TIMERS_TABLE: Final = "paxos.timers"

_LATEST: Final = 0
"""The key of the clock's only row."""


class Context:
    """The circumstances of the current request. They are the same on every replica."""

    def __init__(self, request: Request) -> None:
        self._request = request

    @property
    def user(self) -> str:
        """The name of the authenticated caller: "operator" if TLS is disabled, and "" in a timer."""
        request = self._request.use()
        return "" if request.user_id is None else request.get_user_name(request.user_id)

    @property
    def now_ms(self) -> int:
        """The time of the request in Unix milliseconds, according to the clocks of a majority of the nodes.

        It never decreases from one command to the next, unless they declare `keys`.
        """
        request = self._request.use()
        request.has_read_time = True
        return max(request.time_ms, request.clock.get(_LATEST, 0))

    def schedule[**P](
        self, at_ms: int, method: Callable[Concatenate[Any, P], object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Set a timer, which runs an internal command once. Setting an identical timer again has no effect.

        A timer runs within about 100 ms of its time while the cluster is available, but other commands can come first.
        If many are due at once, they run as fast as the nodes can execute them, in turns with the clients' commands.
        If it raises an exception, its writes are undone and it is dropped, which raises an alert.
        Its writes count against the quota of the user who set it. It still runs if a quota is exhausted, but then fails
        if it both enlarges the state and sets another timer.

        Args:
            at_ms: The Unix time in milliseconds, such as `self.context.now_ms + 30_000`.
            method: A method that is marked with `@command(internal=True)`, such as ``Jobs.release``.
            *args: Its arguments.
            **kwargs: Its keyword arguments.

        Raises:
            TypeError: The method is not an internal command, or the arguments do not match it.
            ValueError: `at_ms` is not a Unix time in milliseconds, or the arguments are too large.
        """
        request = self._request
        if type(at_ms) is not int or at_ms < request.time_ms // 10:
            raise ValueError(f"expected a Unix time in milliseconds, such as context.now_ms + 30_000, got {at_ms!r}")
        request.timers[at_ms, request.encode_timer(method, args, kwargs)] = None

    def cancel[**P](
        self, at_ms: int, method: Callable[Concatenate[Any, P], object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Delete a timer, if it has not run yet.

        Args:
            at_ms: The time that was passed to `schedule`.
            method: The method that was passed to `schedule`.
            *args: The same arguments.
            **kwargs: The same keyword arguments.
        """
        if callable(at_ms):
            raise TypeError("cancel() takes the time of the timer first, as schedule() does")
        self._request.timers.pop((at_ms, self._request.encode_timer(method, args, kwargs)), None)


class Request:
    """The state behind a `Context`.

    Args:
        get_user_name: Returns the name of a user ID.
        encode_call: Validates and encodes the call of a timer, given the method, `args` and `kwargs`.
    """

    def __init__(
        self, get_user_name: Callable[[int], str], encode_call: Callable[[Any, tuple[Any, ...], dict[str, Any]], bytes]
    ) -> None:
        self.timers: Table[Timer, None] = Table(TIMERS_TABLE, Timer, None)
        self.clock = Table("paxos.clock", int, int, validate=False)
        self.clock.is_charged = False
        self.scope = MethodScope()
        self.get_user_name = get_user_name
        self.user_id: int | None = None
        self.time_ms = 0
        self.is_active = True
        self.has_read_time = False
        self.has_used_context = False
        """Whether any request so far has depended on more than its arguments and the tables."""
        self._encode_call = encode_call

    def use(self) -> Request:
        """Record a use of the context, and return this object."""
        if not self.is_active:  # The values are those of an earlier request, which may have been a local query.
            raise RuntimeError(f"{self.scope.method} cannot use the context")
        self.has_used_context = True
        return self

    def encode_timer(self, method: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Encode the call of a timer that the current method sets or cancels."""
        self.use()
        if self.scope.is_read_only:
            raise RuntimeError(f"query {self.scope.method} cannot change timers; mark it with @command")
        return self._encode_call(method, args, kwargs)

    def save_time(self) -> None:
        """Keep later commands from seeing an earlier time than this one has seen."""
        if self.time_ms > self.clock.get(_LATEST, 0):
            self.clock[_LATEST] = self.time_ms
