"""Revocations in a recovered state.

A recovery goes back in time, but a leaked key stays leaked. Each one therefore applies the revocations that it finds
outside its state: in the rest of an archive, in the unusable part of a log, and in the CA's files.
"""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from paxos_twisted.cli.command_line import fail
from paxos_twisted.common.incarnation import extract_start_ms
from paxos_twisted.common.limits import REVOKED_ISSUE_TIMES_MAX
from paxos_twisted.common.principal import NODE, OPERATOR
from paxos_twisted.config.config import Config
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.credential_files import (
    REVOCATION_FILE,
    locate_credentials,
    read_cutoffs,
    read_issue_times,
    read_revoked_nodes,
)
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.users import User, UserTable

_TimeMs = Annotated[int, Meta(ge=0, lt=1 << 53)]


class Revocation(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The revoked certificates of one user or node. The fields are those of `User`."""

    revoked_until_ms: _TimeMs
    postdated_ms: tuple[_TimeMs, ...] = ()

    def is_covered_by(self, user: User | None) -> bool:
        """Return whether a row of the user table already rejects these certificates."""
        return (
            user is not None
            and self.revoked_until_ms <= user.revoked_until_ms
            and all(ms <= user.revoked_until_ms or ms in user.postdated_ms for ms in self.postdated_ms)
        )


def list_revocations(users: UserTable) -> Iterator[tuple[str, Revocation]]:
    """Yield the name and the revocation of each user or node that has one."""
    for user in users.table.values():
        if user.revoked_until_ms or user.postdated_ms:
            yield user.name, Revocation(user.revoked_until_ms, user.postdated_ms)


def apply_revocation(state: ReplicatedState, name: str, revocation: Revocation, *, is_deleted: bool = False) -> str:
    """Revoke certificates, and all passwords and tokens, of `name`. Return a notice, or "" if nothing had to change.

    An unknown name is stored as a deleted user, so that adding the user later does not revive the certificates.
    """
    users = state.users
    user = users.table.get(users.get_user_id(name))
    if revocation.is_covered_by(user):
        return ""
    exists = name == OPERATOR or (user is not None and user.permissions is not None)
    is_deleted = (is_deleted or not exists) and name != OPERATOR
    if not exists:
        users.apply(UserChange("", 0, "set", name))
    elif is_deleted:
        state.idempotency.remove_user(name)
    kind: Final = "delete" if is_deleted else "revoke"
    users.apply(UserChange("", revocation.revoked_until_ms, kind, name, issued_ms=revocation.postdated_ms))
    if not users.is_known(name):
        fail(f"cannot keep the certificates of {name} revoked, because the cluster has too many user names")
    return f"{name} stays deleted" if exists and is_deleted else f"the credentials of {name} stay revoked"


def carry_over_revocations(state: ReplicatedState, later: UserTable) -> list[str]:
    """Remove from `state` every credential that a later user table rejects, and return a notice for each user.

    Nothing that grants access is carried over, because it may be among the changes that the recovery is to undo.
    """
    users = state.users
    notices = []
    for name, revocation in list_revocations(later):
        user_id = later.get_user_id(name)
        # A user who was deleted and added again has another ID, and may be another person.
        is_deleted = later.table[user_id].permissions is None or user_id != users.get_user_id(name)
        notices.append(apply_revocation(state, name, revocation, is_deleted=is_deleted))
    for token_hash, token in list(users.tokens.items()):
        if token_hash not in later.tokens:
            del users.tokens[token_hash]
            kind = "the password" if token.is_password else "a token"
            notices.append(f"{kind} of {users.get_name(token.user_id)} was replaced, and stays invalid")
    for user_id, user in users.table.items():
        kept = later.table.get(user_id, user).permissions or ()
        if regained := [permission for permission in user.permissions or () if permission not in kept]:
            notices.append(f"{user.name} lost permissions, and now has them again: {', '.join(regained)}")
    return list(filter(None, notices))


def apply_cutoffs(state: ReplicatedState, file: Path, incarnation: str) -> list[str]:
    """Apply the revocations in a ca.cutoffs to a state of the given incarnation, and return a notice for each.

    The nodes reject the certificates because of that file alone, but passwords, tokens and users are in the state.
    """
    try:
        cutoffs = read_cutoffs(file)
    except IdentityError as error:
        fail(str(error))
    notices = [
        apply_revocation(state, name, Revocation(cutoff.until_ms, cutoff.postdated_ms), is_deleted=cutoff.is_deleted)
        for name, cutoff in sorted(cutoffs.items())
        # An earlier cluster's deletion must not hit a user whom this one has added under the same name.
        if cutoff.until_ms >= extract_start_ms(incarnation)
    ]
    return list(filter(None, notices))


def read_recent_issue_times(config: Config, name: str) -> tuple[int, ...]:
    """Return the issue times that a revocation of `name` must cover, or exit if the CA's log cannot be read."""
    try:
        return tuple(read_issue_times(locate_credentials(config.cert_dir), name)[-REVOKED_ISSUE_TIMES_MAX:])
    except IdentityError as error:
        fail(f"{error}. Nothing was changed, because the revocation could miss a certificate")


def apply_revocation_file(state: ReplicatedState, config: Config, *, is_whole_cluster: bool) -> list[str]:
    """Revoke the nodes that the CA's file lists, and return notices of how that file and the state differed.

    Nodes that are restored one by one must get the same state, whatever the files on their hosts say. The state then
    stays unchanged, and each node rejects those certificates because of its own file.
    """
    file = locate_credentials(config.cert_dir) / REVOCATION_FILE
    try:
        listed = set(map(int, read_revoked_nodes(file.parent)))
    except IdentityError as error:
        fail(str(error))
    revoked = set(state.users.revoked_nodes())
    notices = []
    for node in sorted((listed ^ revoked) - set(config.members)):  # Under a new CA, a member can reuse a revoked ID.
        name = f"{NODE}-{node}"
        if node in revoked:
            notices.append(f"{name} is revoked, but {file} does not list it. If the CA is the same, add that line")
        elif is_whole_cluster:
            issued_ms = read_recent_issue_times(config, name)
            apply_revocation(state, name, Revocation(time.time_ns() // 1_000_000, issued_ms))
            notices.append(f"{name} stays revoked, because {file} lists it")
        else:
            notices.append(
                f"only {file} keeps {name} revoked. Once the cluster runs, run: paxosctl user revoke-credentials {name}"
            )
    return notices
