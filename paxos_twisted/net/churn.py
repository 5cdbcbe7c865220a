"""Whoever connects and leaves all the time is let in slowly: a handshake costs as much as a hundred commands.

The node pays for it before it knows who has come. So it counts for the address, once the connection has ended early.
Those who stay cost their address nothing, however many come at once. Nor do nodes and the operator.

The newest waiting connection goes first. So a neighbour at the same address does not wait behind a hundred others. A
steady flood can keep him out, but not these, who are known by their first bytes:

    nodes and the operator    show a ticket (`Papers.ticket`), and go in at once
    health checks             need no handshake: they wait for a moment, and are never turned away
"""

import re
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from paxos_twisted.identity import Identity, Who
from paxos_twisted.limits import WAITING_CONNECTIONS_MAX
from paxos_twisted.net.reactor import Clock, DelayedCall

STAY_S: Final = 60.0
"""A connection that has lasted so long was worth its handshake."""

PRICE_S: Final = 0.05
"""Any other one puts its address so much in debt. Time pays it back: 20 connections a second are free."""

CHEAP_PRICE_S: Final = 0.01
"""The same of one that has only held a place: a port scanner's, or a page in clear text. A browser that shows /live
asks for ten in a second."""

CREDIT_S: Final = 10.0
"""An address that owes more is let in slowly: after 200 connections in a row."""

DEBT_MAX_S: Final = 15.0
"""So it is forgiven five seconds after it has stopped."""

PAUSE_S: Final = 0.025
"""Between two connections of such an address: a handshake takes a tenth of that."""

ADDRESSES_MAX: Final = 4096
"""So many debts are remembered. One more takes the place of the oldest."""

TICKETS_MAX: Final = 16_384
"""So many used tickets are remembered: whoever has overheard one cannot use it at this node again."""

HELLO: Final = b"\x16"
"""Every TLS connection begins with it. Our frames begin with 0, HTTP with a letter."""

CHECK: Final = re.compile(rb"(GET|HEAD) /(livez|readyz|healthz|health)[ ?]")
"""A health check in clear text begins with this."""

CHECK_WAIT_S: Final = 0.25
"""Of a health check from such an address: a hundred that ask without a pause get 400 answers a second."""


class Churn:
    """Knows the addresses whose connections end early, on all ports of a node."""

    def __init__(self, clock: Clock) -> None:
        self.is_free: Callable[[Who | None], bool] = lambda who: True
        """Whose connections do not count."""
        self.clock = clock
        self._paid_at: dict[str, float] = {}  # when an address will owe nothing
        self._waiting: dict[str, list[Waiting]] = {}  # by address; one timer runs for each
        self._used: dict[str, None] = {}  # tickets, the oldest first

    def must_wait(self, host: str) -> bool:
        """Whether a new connection from there has to."""
        return host in self._paid_at and self._paid_at[host] - self.clock.seconds() > CREDIT_S

    def on_lost(self, host: str, who: Who | None, is_cheap: bool, since_s: float) -> None:
        """A connection has ended that was let in at `since_s`. `who`: whom its certificate has named."""
        now = self.clock.seconds()
        if now - since_s < STAY_S and not self.is_free(who):
            price_s = CHEAP_PRICE_S if is_cheap else PRICE_S
            self._paid_at[host] = min(max(self._paid_at.pop(host, now), now) + price_s, now + DEBT_MAX_S)
            if len(self._paid_at) > ADDRESSES_MAX:
                del self._paid_at[next(iter(self._paid_at))]

    def add(self, host: str, waiting: "Waiting") -> None:
        """Let it in when it is its turn. If too many wait, the first one goes of the address that has most."""
        if host not in self._waiting:
            self._waiting[host] = []
            self.clock.callLater(PAUSE_S, self._let_in, host)
        self._waiting[host].append(waiting)
        if sum(map(len, self._waiting.values())) > WAITING_CONNECTIONS_MAX:
            max(self._waiting.values(), key=len)[0].give_way()

    def remove(self, host: str, waiting: "Waiting") -> None:
        """Take a connection out of the line of its address."""
        self._waiting[host].remove(waiting)

    def is_good(self, ticket: str) -> bool:
        """Whether this ticket of `Papers.ticket_in` is unused at this node. An empty one is never good."""
        return bool(ticket) and ticket not in self._used

    def use(self, ticket: str) -> bool:
        """Use a ticket up. Returns whether it was good."""
        if not self.is_good(ticket):
            return False
        self._used[ticket] = None
        if len(self._used) > TICKETS_MAX:
            del self._used[next(iter(self._used))]
        return True

    def _let_in(self, host: str) -> None:
        if self._waiting[host]:
            self.clock.callLater(PAUSE_S, self._let_in, host)
            self._waiting[host][-1].go_in()
        else:
            del self._waiting[host]


class Waiting(Protocol):
    """A connection of which only the first bytes are read. It takes none of the places that its port has for others.

    Args:
        build: makes the protocol that takes it over; None: the port is closed.
    """

    transport: Any

    def __init__(self, churn: Churn, host: str, identity: Identity, build: Callable[[], Protocol | None]) -> None:
        self._churn = churn
        self._host = host
        self._identity = identity
        self._build = build
        self._first = b""
        self._check: DelayedCall | None = None  # when a health check goes in
        self._is_waiting = True

    def connectionMade(self) -> None:
        self._churn.add(self._host, self)

    def dataReceived(self, data: bytes) -> None:
        self._first = data
        self.transport.pauseProducing()
        if data.startswith(HELLO) and self._churn.is_good(self._identity.papers.ticket_in(data)):
            self.go_in()
        elif CHECK.match(data):
            self._check = self._churn.clock.callLater(CHECK_WAIT_S, self.go_in)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._leave()

    def give_way(self) -> None:
        """Make room, because too many wait: a health check goes in, any other connection is closed."""
        if self._check is not None:
            self.go_in()
        else:
            self._leave()
            self.transport.abortConnection()

    def go_in(self) -> None:
        """It is its turn."""
        self._leave()
        protocol = self._build()
        if protocol is None:
            self.transport.abortConnection()
            return
        self.transport.protocol = protocol
        self.transport.resumeProducing()
        protocol.makeConnection(self.transport)  # type: ignore[no-untyped-call]
        if self._first:
            protocol.dataReceived(self._first)

    def _leave(self) -> None:
        if self._is_waiting:
            self._is_waiting = False
            self._churn.remove(self._host, self)
        if self._check is not None and self._check.active():
            self._check.cancel()
