"""Authorization and auditing of HTTP requests."""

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
    "watch": "backup",  # Traces include command payloads.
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
"""The permission that each admin action requires."""

SHOWS: Final = ("watch", "audit", "archive")
"""Read-only actions that are polled frequently, and are therefore not audited."""

TELLS_DATA: Final = ("watch", "backup", "archive")
"""Actions whose responses contain application data."""

LAST_WORDS_MS: Final = 60_000
"""Time for which a removed node serves the end of its log to archivers, since new members may lack it."""

UNTOLD: Final = ("key", "issued_ms", "caller_ms")
"""Parameters to omit from the audit log, because they are secret or uninformative."""

WORDS_MAX: Final = 300
"""Maximum length of text in an audit entry. The node's log has the full text of accepted requests."""

log = Logger()


class Guard:
    """Permission checker and auditor for HTTP requests.

    Args:
        get_components: Returns the node's components, or None during log recovery.
        audit_log: The log in which admin requests are recorded.
        learner_users: Returns the user table that the node has replicated as a learner.
    """

    def __init__(self, parts: Callable[[], Parts | None], audit: Audit, learned: Callable[[], Users]) -> None:
        self.audit = audit
        self._parts = parts
        self._learned = learned
        self._prepared: object = None  # Used to deduplicate polled `prepare` requests.

    def check(self, who: Who | None, token: str, order: str) -> None:
        """Check that the caller may perform an admin action or `READ_ACTION`.

        Raises:
            AuthenticationError: The credentials are invalid.
            AdminRequestError: The caller lacks permission, or this node cannot verify it.
        """
        parts, right = self._parts(), "observe" if order == LOOK else RIGHTS[order]
        is_scrape = order == LOOK and who is not None and who.name == PROMETHEUS
        if parts is None:  # During recovery, actions fail and endpoints reveal only that the node is starting.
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
        """Record an admin request in the audit log and the node's log."""
        if order in SHOWS or (order == "users" and not about):
            return
        if order == "prepare":
            before, self._prepared = self._prepared, (who, address, about, outcome)
            if before == self._prepared:
                return
        # Put these first so that they survive truncation.
        first = sorted(about, key=lambda name: name not in ("kind", "name"))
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
    """Return whether a removed node may serve data to the caller.

    A removed node does not learn of revocations, so a permission is not enough. It serves only the new members and, for
    a short time, archivers.
    """
    seats = driver.participation.standing.seats
    # Otherwise the member list is stale.
    has_seen_seal = driver.participation.identity not in [seat.identity for seat in seats]
    if has_seen_seal and who.kind == NODE and who.name in [str(seat.node) for seat in seats]:
        return True
    return order == "archive" and driver.tail.has_ended_since(time.monotonic_ns() // 1_000_000 - LAST_WORDS_MS)
