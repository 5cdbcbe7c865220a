"""Who may look at this node or give it an order, and who has given which."""

import time
from collections.abc import Callable
from typing import Any, Final

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.principal import NODE, OPERATOR, Stranger, Who
from paxos_twisted.common.sanitize import visible
from paxos_twisted.replica.driver import Driver
from paxos_twisted.security.identity import GUEST, PROMETHEUS
from paxos_twisted.server.assemble import Parts
from paxos_twisted.server.web.audit import Audit, Given
from paxos_twisted.server.web.http import LOOK, Refusal
from paxos_twisted.statemachine.users import Users

RIGHTS: Final = {
    "watch": "backup",  # it tells commands, with their data
    "audit": "observe",
    "prepare": "members",
    "members": "members",
    "users": "users",
    "fault": "faults",
    "backup": "backup",
    "archive": "backup",
    "snapshot": "backup",
    "handover": "stop",
}
"""What each order needs."""

SHOWS: Final = ("watch", "audit", "archive")
"""Orders that change nothing and are given again and again: they are not written down."""

TELLS_DATA: Final = ("watch", "backup", "archive")
"""Orders whose answers hold data of the application."""

LAST_WORDS_MS: Final = 60_000
"""So long a removed node tells archives how its epoch has ended: the new members may not know it."""

UNTOLD: Final = ("key", "issued_ms", "caller_ms")
"""Parts of orders that are not written down: one proves who somebody is, the others tell people nothing."""

WORDS_MAX: Final = 300
"""So many characters of an order are kept. The log has all of one that may have been carried out."""

log = Logger()


class Guard:
    """Looks at every order. The last ones are kept in `audit`, and all that were carried out are in the node's log.

    Args:
        parts: the node's parts; None while it is not running.
        learned: the users of whom it has heard as a learner.
    """

    def __init__(self, parts: Callable[[], Parts | None], audit: Audit, learned: Callable[[], Users]) -> None:
        self.audit = audit
        self._parts = parts
        self._learned = learned
        self._prepared: object = None  # the last such order: it is repeated many times

    def check(self, who: Who | None, token: str, order: str) -> None:
        """Whether somebody may give this order, or LOOK.

        Raises:
            Stranger: the cluster does not know him.
            Refusal: he may not, or this node cannot tell yet.
        """
        parts, right = self._parts(), "observe" if order == LOOK else RIGHTS[order]
        is_scrape = order == LOOK and who is not None and who.name == PROMETHEUS
        if parts is None:  # no order is carried out now, and pages tell only that the node starts
            if who is None or who.kind == NODE or who.name == OPERATOR or is_scrape:
                return
            raise Refusal("the node reads its log, and knows no users yet", 503)
        clients, standing = parts.clients, parts.driver.participation.standing
        users = clients.users if standing.founders or clients.users.are_there else self._learned()
        if is_scrape and not users.called(PROMETHEUS):
            return
        try:
            number = clients.log_in.number_of(who, token, users=users)
        except Stranger as error:
            clients.connections.count("http", "certificate", str(error))
            raise
        if not users.may(number, (right,)):
            raise Refusal(f"you may not do this: it needs the right {right!r}", 403)
        if standing.forgotten and who is not None and order in TELLS_DATA and not _is_heir(parts.driver, who, order):
            raise Refusal(f"node {parts.driver.node} is no member any more, so it gives no data; ask a member")

    def note(self, who: Who | None, token: str, address: str, order: str, about: dict[str, Any], outcome: str) -> None:
        """Write an order down."""
        if order in SHOWS or (order == "users" and not about):
            return
        if order == "prepare":
            before, self._prepared = self._prepared, (who, address, about, outcome)
            if before == self._prepared:
                return
        first = sorted(about, key=lambda name: name not in ("kind", "name"))  # nothing long pushes them out
        shown = {name: about[name] for name in first if about[name] and name not in UNTOLD}
        words = " ".join((order, *(f"{name}={msgspec.json.encode(shown[name]).decode()}" for name in shown)))
        name = token.partition(":")[0] if who is GUEST and token else str(who or "anybody").removeprefix("user ")
        words, name = visible(words), visible(name)[:64]
        short = words if len(words) <= WORDS_MAX else f"{words[: WORDS_MAX - 1]}…"
        given = Given(time.time_ns() // 1_000_000, name, address, short, visible(outcome)[:WORDS_MAX])
        self.audit.add(given)
        fields = msgspec.structs.asdict(given) | {"order": words if given.may_be_done else short}
        log.info("{user} at {address} has ordered {order}: {outcome}", is_record=given.may_be_done, **fields)


def _is_heir(driver: Driver, who: Who, order: str) -> bool:
    """Whether a node that has left gives its data. It does not hear who is logged out, so a right is not enough."""
    seats = driver.participation.standing.seats
    has_seen_seal = driver.participation.identity not in [seat.identity for seat in seats]  # else these are old seats
    if has_seen_seal and who.kind == NODE and who.name in [str(seat.node) for seat in seats]:
        return True
    return order == "archive" and driver.tail.has_ended_since(time.monotonic_ns() // 1_000_000 - LAST_WORDS_MS)
