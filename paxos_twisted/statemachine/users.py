"""Users, credentials and permissions in the replicated state.

A session ID encodes its user, so replicas can authorize a command without an extra field::

    0 | random (63 bits)                        the operator, or any client if TLS is disabled
    1 | user ID (20 bits) | random (43 bits)    any other user

The node that accepts a connection authenticates the user and rejects other users' session IDs. Authorization happens at
apply time and uses only this table, so it is deterministic.

A permission is a string defined by the application or the admin API, such as "account 17". A trailing asterisk matches
any suffix, as in "account *". `ALL_PERMISSIONS` matches everything.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from hashlib import sha256
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from paxos_twisted.common.limits import CLOCK_SKEW_TOLERANCE_MS, REVOKED_ISSUE_TIMES_MAX, USERS_MAX
from paxos_twisted.common.principal import NODE, OPERATOR, RENEW_HINT, AuthenticationError, Principal
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import CLIENT_ID_MAX, UserChange
from paxos_twisted.statemachine.tables.table import Table

ALL_PERMISSIONS: Final = "all"
CLUSTER_PERMISSIONS: Final = ("backup", "faults", "members", "observe", "settings", "stop", "users")
"""The permissions of the admin API, which are rights over the cluster instead of the application's data."""

SPEAK_AS_PREFIX: Final = "speak-as "
"""Prefix of the permission to act under a given name. Users may always use their own."""

RANDOM_BITS: Final = 43
RANDOM_MASK: Final = (1 << RANDOM_BITS) - 1
"""Mask for the random part of a session ID."""

USER_ID_COUNT: Final = 1 << 20
"""Size of the user ID space. IDs are never reused."""

TOKENS_MAX: Final = 16
"""Maximum number of tokens per user. A new token replaces the one that expires first."""

NO_USER: Final = -1
"""Sentinel for the ID of an unknown name."""

UserChangeOutcome = Literal["done", "unknown", "operator", "full"]
"""The outcome of a `UserChange`.

"unknown" means that the user does not exist, "operator" that the operator cannot be restricted, and "full" that the
table has `USERS_MAX` rows, including deleted users.
"""


class User(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A row of the user table."""

    name: str
    permissions: tuple[str, ...] | None
    """The user's permissions, or None for a deleted user, whose row remains to keep certificates revoked."""
    revoked_until_ms: int = 0
    """Certificates issued at or before this time, in Unix milliseconds, are revoked."""
    quota_bytes: int = 0
    """The user's quota, or 0 for the default."""
    is_over_quota: bool = False
    """Whether the quota was exhausted when it was last evaluated. See `paxos_twisted.statemachine.clients.quotas`."""
    postdated_ms: tuple[int, ...] = ()
    """Issue times of revoked certificates that a fast clock dated after `revoked_until_ms`."""

    def revoke_certificates(self, change: UserChange) -> User:
        """Return a copy of this row with all existing certificates revoked."""
        revoked_until_ms = max(self.revoked_until_ms, change.time_ms)
        postdated_ms = sorted(
            {issued_ms for issued_ms in self.postdated_ms + change.issued_ms if issued_ms > revoked_until_ms}
        )
        return replace(
            self, revoked_until_ms=revoked_until_ms, postdated_ms=tuple(postdated_ms[-REVOKED_ISSUE_TIMES_MAX:])
        )

    def check_certificate(self, principal: Principal, now_ms: int) -> None:
        """Check a certificate of this user for revocation.

        Raises:
            AuthenticationError: The certificate is revoked, or is postdated and so may be.
        """
        subject = principal if principal.kind == NODE else principal.name
        if principal.issued_ms <= self.revoked_until_ms or principal.issued_ms in self.postdated_ms:
            raise AuthenticationError(f"the certificate of {subject} has been revoked; {RENEW_HINT}")
        if self.revoked_until_ms and principal.issued_ms > now_ms + CLOCK_SKEW_TOLERANCE_MS:
            raise AuthenticationError(
                f"the certificate of {subject} is dated ahead of this node's clock, so it may predate the "
                f"last revocation; check the clocks, then {RENEW_HINT}"
            )


class TokenInfo(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A token or password credential, stored under the SHA-256 hash of the token."""

    user_id: int
    expires_ms: int
    """Expiry time in Unix milliseconds. It is checked during authentication, never in `apply`."""
    is_password: bool
    """Whether the token is derived from a password, in which case it never expires."""


def hash_token(token: str) -> str:
    """Return the hash under which a token is stored."""
    return sha256(token.encode()).hexdigest()


def extract_user_id(client: int) -> int:
    """Return the user ID encoded in a session ID. The operator's is 0."""
    return client >> RANDOM_BITS & USER_ID_COUNT - 1 if client > CLIENT_ID_MAX else 0


def make_session_id(user_id: int, random_bits: int) -> ClientId:
    """Build a session ID for a user from 63 random bits."""
    random_part = random_bits & RANDOM_MASK
    return ClientId(CLIENT_ID_MAX + 1 | user_id << RANDOM_BITS | random_part if user_id else random_bits)


def select_evictions[Holder](
    usage: Mapping[Holder, int], get_user: Callable[[Holder], Hashable], capacity: int
) -> Iterator[Holder]:
    """Yield the sessions or connections to evict until the rest fit in `capacity`.

    Each victim belongs to the user with the largest total. It is that user's first entry in `usage` that is at least
    half their average size.
    """
    total = sum(usage.values())
    if total <= capacity:
        return
    sizes: Counter[Hashable] = Counter()
    holders: dict[Hashable, dict[Holder, int]] = {}
    for holder, size in usage.items():
        sizes[get_user(holder)] += size
        holders.setdefault(get_user(holder), {})[holder] = size
    while total > capacity:
        ((heaviest_user, user_total),) = sizes.most_common(1)
        user_holders = holders[heaviest_user]
        victim = next(holder for holder, size in user_holders.items() if 2 * size * len(user_holders) >= user_total)
        sizes[heaviest_user] -= user_holders[victim]
        total -= user_holders.pop(victim)
        yield victim


class UserTable:
    """The replicated user and token tables, with local change notifications."""

    def __init__(self) -> None:
        self.table: Table[int, User] = Table("users", int, User, validate=False)
        """Users by ID."""
        self.tokens: Table[str, TokenInfo] = Table("tokens", str, TokenInfo, validate=False)
        self.has_users = False
        """Whether the table is non-empty, cached for the hot path."""
        self.on_change: Callable[[], object] = lambda: None
        """Callback that runs after the rows have changed."""
        self.pending_changes: dict[str, Callable[[UserChangeOutcome], object]] = {}
        """Callbacks of local requests that await a change, keyed by `UserChange.nonce`."""
        self._ids_by_name: dict[str, int] = {}

    def rebuild_indexes(self) -> None:
        """Rebuild the name index after the tables have been replaced."""
        self._ids_by_name = {user.name: user_id for user_id, user in self.table.items()}
        self.has_users = bool(self._ids_by_name)
        self.on_change()

    def get_user_id(self, name: str) -> int:
        """Return the latest user ID for `name`, or `NO_USER`. The operator's ID is 0."""
        return 0 if name == OPERATOR else self._ids_by_name.get(name, NO_USER)

    def is_known(self, name: str) -> bool:
        """Return whether `name` is or was a user. Any other name may be a misplaced secret, and must not be logged."""
        return name == OPERATOR or name in self._ids_by_name

    def get_name(self, user_id: int) -> str:
        """Return the name of an existing user."""
        return self.table[user_id].name if user_id else OPERATOR

    def get_permissions(self, name: str) -> tuple[str, ...]:
        """Return the permissions in a user's row, or none if the user does not exist."""
        user = self.table.get(self.get_user_id(name))
        return () if user is None else user.permissions or ()

    def revoked_nodes(self) -> tuple[int, ...]:
        """Return the IDs of the nodes whose certificates have been revoked."""
        return tuple(sorted(int(name.partition("-")[2]) for name in self._ids_by_name if name.startswith(f"{NODE}-")))

    def resolve_user_id(self, principal: Principal | None, now_ms: int) -> int:
        """Map a certificate's principal to a user ID.

        Args:
            principal: The certificate's subject, or None if TLS is disabled.
            now_ms: This node's wall-clock time, used to detect postdated certificates.

        Returns:
            The user ID. The operator, nodes and plaintext connections all map to 0.

        Raises:
            AuthenticationError: The user does not exist, or the certificate is or may be revoked.
        """
        if principal is None:
            return 0
        if principal.kind == NODE:
            revoked_node = self.table.get(self.get_user_id(f"{NODE}-{principal.name}"))
            if revoked_node is not None:
                revoked_node.check_certificate(principal, now_ms)
            return 0
        user_id = self.get_user_id(principal.name)
        user = self.table.get(user_id)
        if user_id < 0 or (user is not None and user.permissions is None):
            raise AuthenticationError(
                f"there is no user {principal.name}; to create the user, run: paxosctl user add {principal.name}"
            )
        if user is not None:
            user.check_certificate(principal, now_ms)
        return user_id

    def has_permission(self, user_id: int, required: Iterable[str]) -> bool:
        """Return whether a user has all the `required` permissions."""
        if not user_id:
            return True
        user = self.table.get(user_id)
        if user is None or user.permissions is None:
            return False
        permissions = user.permissions
        for permission in required:
            if (
                permission not in permissions
                and permission != SPEAK_AS_PREFIX + user.name
                and not any(implies(granted, permission) for granted in permissions)
            ):
                return False
        return True

    def has_cluster_permission(self, user_id: int, required: str) -> bool:
        """Return whether a user has one of `CLUSTER_PERMISSIONS`.

        A prefix does not grant it. "user*" may be meant for an application's "user-read" and "user-write", and must not
        let its holder create users.
        """
        if not user_id:
            return True
        user = self.table.get(user_id)
        return user is not None and not {required, ALL_PERMISSIONS, "*"}.isdisjoint(user.permissions or ())

    def apply(self, change: UserChange) -> None:
        """Apply a decided change and notify the request that awaits it, if any."""
        outcome = self._apply(change)
        if outcome == "done":
            self.has_users = True
            self.on_change()
        if (callback := self.pending_changes.pop(change.nonce, None)) is not None:
            callback(outcome)

    def _apply(self, change: UserChange) -> UserChangeOutcome:
        name = change.name
        if name == OPERATOR and change.kind in ("set", "delete", "quota"):
            return "operator"
        user_id = self.get_user_id(name)
        existing = self.table.get(user_id)
        exists = name == OPERATOR or (existing is not None and existing.permissions is not None)
        if change.kind in ("token", "password"):
            if exists:
                self._add_token(change.token_hash, TokenInfo(user_id, change.expires_ms, change.kind == "password"))
            return "done" if exists else "unknown"
        if exists and change.kind in ("revoke", "delete"):
            for token_hash in self._list_token_hashes(user_id):
                self.tokens.pop(token_hash)
        if name == OPERATOR:
            # Reset the cutoff, so that a wrong clock cannot lock the operator out.
            row = replace(self.table.get(0) or User(name, (ALL_PERMISSIONS,)), revoked_until_ms=0)
            self.table[0] = row.revoke_certificates(change)
            return "done"
        if existing is not None and existing.permissions is not None:
            if change.kind == "set":
                row = replace(existing, permissions=change.permissions)
            elif change.kind == "quota":
                row = replace(existing, quota_bytes=change.quota_bytes)
            else:
                permissions = None if change.kind == "delete" else existing.permissions
                row = replace(existing.revoke_certificates(change), permissions=permissions)
            self.table[user_id] = row
            return "done"
        # A revoked node is stored as a deleted user.
        is_node = change.kind == "revoke" and name.startswith(f"{NODE}-")
        if change.kind != "set" and not is_node:
            return "done" if existing is not None and change.kind == "delete" else "unknown"
        new_id = max(self._ids_by_name.values(), default=0) + 1
        if new_id == USER_ID_COUNT or (existing is None and len(self.table) >= USERS_MAX):
            return "full"
        row = (
            User(name, None)
            if existing is None
            else User(name, None, existing.revoked_until_ms, postdated_ms=existing.postdated_ms)
        )
        self.table[new_id] = (
            row.revoke_certificates(change) if is_node else replace(row, permissions=change.permissions)
        )
        if existing is not None:  # Delete last, so that the highest ID is always in the table.
            self.table.pop(user_id)
        self._ids_by_name[name] = new_id
        return "done"

    def _add_token(self, digest: str, token: TokenInfo) -> None:
        """Store a token. A new password replaces the previous one."""
        if token.is_password:
            for token_hash in self._list_token_hashes(token.user_id):
                if self.tokens[token_hash].is_password:
                    self.tokens.pop(token_hash)
        elif (displaced := self.find_displaced_token(token.user_id)) is not None:
            self.tokens.pop(displaced)
        self.tokens[digest] = token

    def find_displaced_token(self, user_id: int) -> str | None:
        """Return the hash of the token that a user's next token replaces, or None if there is room for it."""
        token_hashes = self._list_token_hashes(user_id)
        if len(token_hashes) < TOKENS_MAX:
            return None
        return min(token_hashes, key=lambda each: (self.tokens[each].is_password, self.tokens[each].expires_ms, each))

    def _list_token_hashes(self, user_id: int) -> list[str]:
        return [digest for digest, token in self.tokens.items() if token.user_id == user_id]


def implies(granted: str, required: str) -> bool:
    """Return whether the `granted` permission implies the `required` one."""
    return granted in (ALL_PERMISSIONS, required) or (
        granted.endswith("*") and required.removesuffix("*").startswith(granted[:-1])
    )
