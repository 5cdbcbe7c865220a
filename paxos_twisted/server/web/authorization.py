"""Authorization and auditing of HTTP requests."""

import time
from collections.abc import Callable
from typing import Any, Final, get_args, get_type_hints

import msgspec
from twisted.logger import Logger

from paxos_twisted.admin.schemas import MemberStatus
from paxos_twisted.common.principal import NODE, OPERATOR, USER, AuthenticationError, Principal
from paxos_twisted.common.sanitize import escape_control_chars, redact_tokens
from paxos_twisted.protocol.command import ApplicationVersion, UserChange
from paxos_twisted.replica.driver import Driver
from paxos_twisted.security.certificates import PROMETHEUS_USER
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.epoch.assemble import NodeComponents
from paxos_twisted.server.web.audit import ACCEPTED_OUTCOMES, AuditEntry, AuditLog
from paxos_twisted.server.web.http import READ_ACTION, CatchUp
from paxos_twisted.server.web.responses import AdminRequestError
from paxos_twisted.statemachine.users import UserTable

ACTION_PERMISSIONS: Final = {
    "watch": "backup",  # Traces include command payloads.
    "log": "backup",
    "locks": "backup",  # The names and holders of locks are keys and values.
    "audit": "observe",
    "prepare": "members",
    "members": "members",
    "users": "users",
    "settings": "settings",
    "fault": "faults",
    "backup": "backup",
    "archive": "backup",
    "snapshot": "backup",
    "handover": "stop",
}
"""The permission that each admin action requires."""

UNAUDITED_ACTIONS: Final = ("watch", "log", "locks", "audit", "archive")
"""Read-only actions that are polled frequently, and are therefore not audited."""

DATA_ACTIONS: Final = ("watch", "log", "locks", "backup", "archive")
"""Actions whose responses contain application data."""

ARCHIVE_GRACE_MS: Final = 60_000
"""Time for which a removed node serves the end of its log to archivers, since new members may lack it."""

OMITTED_PARAMS: Final = ("token_hash", "issued_ms", "caller_ms")
"""Parameters to omit from the audit log, because they are secret or uninformative."""

USER_CHANGE_KINDS: Final = get_args(get_type_hints(UserChange)["kind"])

AUDIT_TEXT_LENGTH_MAX: Final = 300
"""Maximum length of text in an audit entry. The node's log has the full text of accepted requests."""

log = Logger()


class Authorizer:
    """Permission checker and auditor for HTTP requests.

    Args:
        get_components: Returns the node's components, or None during log recovery.
        audit_log: The log in which admin requests are recorded.
        learner_users: Returns the user table that the node has replicated as a learner.
    """

    def __init__(
        self,
        get_components: Callable[[], NodeComponents | None],
        audit_log: AuditLog,
        learner_users: Callable[[], UserTable],
    ) -> None:
        self.audit_log = audit_log
        self._get_components = get_components
        self._learner_users = learner_users
        self._last_prepare: object = None  # Used to deduplicate polled `prepare` requests.

    async def authorize(self, principal: Principal | None, token: str, action: str, catch_up: CatchUp) -> None:
        """Run `check`, and repeat it after catching up if the credentials or permissions may be new to this node."""
        try:
            return self.check(principal, token, action)
        except (AuthenticationError, AdminRequestError) as error:
            if isinstance(error, AdminRequestError) and error.code != 403:
                raise
        components = self._get_components()
        assert components is not None
        is_final = (principal is ANONYMOUS and not token) or await catch_up(components.clients.availability)
        try:
            self.check(principal, token, action)
        except (AuthenticationError, AdminRequestError) as error:
            if isinstance(error, AuthenticationError):
                components.clients.connections.record_rejection("http", "certificate", error.log_text)
            if is_final:
                raise
            raise AdminRequestError(f"{error}, according to a node that is not ready", 503) from error

    def check(self, principal: Principal | None, token: str, action: str) -> None:
        """Check that the caller may perform an admin action or `READ_ACTION`, according to the local state.

        Raises:
            AuthenticationError: The credentials are invalid.
            AdminRequestError: The caller lacks permission, or this node cannot verify it.
        """
        components = self._get_components()
        permission = "observe" if action == READ_ACTION else ACTION_PERMISSIONS[action]
        is_scrape = action == READ_ACTION and principal is not None and principal.name == PROMETHEUS_USER
        if components is None:  # During recovery, actions fail and endpoints reveal only that the node is starting.
            if principal is None or principal.kind == NODE or principal.name == OPERATOR or is_scrape:
                return
            raise AdminRequestError("the node is recovering its log and cannot authenticate users yet", 503)
        clients = components.clients
        metadata = components.driver.status.metadata
        users = self._get_users()
        if is_scrape and not users.is_known(PROMETHEUS_USER):
            return
        user_id = clients.authenticator.authenticate(principal, token, users=users)
        if not users.has_cluster_permission(user_id, permission):
            raise AdminRequestError(f"permission denied: requires the {permission!r} permission", 403)
        if (
            metadata.fence_reason
            and principal is not None
            and action in DATA_ACTIONS
            and not _may_read_removed_node(components.driver, principal, action)
        ):
            raise AdminRequestError(
                f"node {components.driver.node} is no longer a member; request data from a current member"
            )

    def _get_users(self) -> UserTable:
        components = self._get_components()
        if components and (components.driver.status.metadata.initial_members or components.clients.users.has_users):
            return components.clients.users
        return self._learner_users()

    def _select_params(self, params: dict[str, Any], outcome: str) -> dict[str, Any]:
        """Return the parameters that the node has validated or recognizes. Any others may be misplaced secrets."""
        selected = {}  # The kind and the name come first, so that they survive truncation.
        if params.get("kind") in USER_CHANGE_KINDS:
            selected["kind"] = params["kind"]
        is_name_valid = outcome == "done" or (outcome in ACCEPTED_OUTCOMES and params.get("kind") == "set")
        if "name" in params and (is_name_valid or self._get_users().is_known(str(params["name"]))):
            selected["name"] = params["name"]
        if outcome in ACCEPTED_OUTCOMES:
            selected |= {
                name: value for name, value in params.items() if value and name not in ("name", *OMITTED_PARAMS)
            }
        # The actions ignore unknown fields in these two parameters.
        if "application_version" in selected:
            selected["application_version"] = msgspec.convert(selected["application_version"], ApplicationVersion)
        if "members" in selected:
            selected["members"] = [
                {name: value for name, value in member.items() if name in MemberStatus.__struct_fields__}
                for member in selected["members"]
            ]
        return selected

    def record(
        self, principal: Principal | None, token: str, address: str, action: str, params: dict[str, Any], outcome: str
    ) -> None:
        """Record an admin request in the audit log and the node's log."""
        if action in UNAUDITED_ACTIONS or (action == "users" and not params):
            return
        if action == "prepare":
            previous, self._last_prepare = self._last_prepare, (principal, address, params, outcome)
            if previous == self._last_prepare:
                return
        logged_params = self._select_params(params, outcome)
        description = " ".join(
            (action, *(f"{name}={msgspec.json.encode(logged_params[name]).decode()}" for name in logged_params))
        )
        if principal is ANONYMOUS and token:
            name = token.partition(":")[0]
            name = name if self._get_users().is_known(name) else "an unnamed token"
        elif principal is not None and principal.kind == USER:
            name = principal.name
        else:
            name = str(principal or "anonymous")
        description, name = escape_control_chars(redact_tokens(description)), escape_control_chars(name)[:64]
        summary = (
            description if len(description) <= AUDIT_TEXT_LENGTH_MAX else f"{description[: AUDIT_TEXT_LENGTH_MAX - 1]}…"
        )
        entry = AuditEntry(
            time.time_ns() // 1_000_000, name, address, summary, escape_control_chars(outcome)[:AUDIT_TEXT_LENGTH_MAX]
        )
        self.audit_log.add(entry)
        fields = msgspec.structs.asdict(entry) | {"request": description if entry.was_accepted else summary}
        log.info("admin request from {user} at {address}: {request}: {outcome}", is_record=entry.was_accepted, **fields)


def _may_read_removed_node(driver: Driver, principal: Principal, action: str) -> bool:
    """Return whether a removed node may serve data to the caller.

    A removed node does not learn of revocations, so a permission is not enough. It serves only the new members and, for
    a short time, archivers.
    """
    members = driver.status.metadata.members
    # Otherwise the member list is stale.
    has_applied_removal = driver.status.storage_id not in [member.storage_id for member in members]
    if has_applied_removal and principal.kind == NODE and principal.name in [str(member.node) for member in members]:
        return True
    return action == "archive" and driver.tail.has_ended_since(time.monotonic_ns() // 1_000_000 - ARCHIVE_GRACE_MS)
