"""Mutants that break the enforcement of user permissions."""

from collections.abc import Iterable
from typing import Any

from paxos_twisted.consensus.epaxos import interference
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.statemachine.clients.sessions import FORBIDDEN, SessionManager
from paxos_twisted.statemachine.replicated_state import USERS_TABLE_ID, ReplicatedState
from paxos_twisted.statemachine.users import User, UserTable
from paxos_twisted_lab.simulator.mutation import mutant

MULTIPAXOS_SCENARIO = "permissions-change-multipaxos"


@mutant(
    "permissions-leader-only",
    "Every replica checks permissions, not only the leader.",
    scenario=MULTIPAXOS_SCENARIO,
    consequence="One node denies a command for lack of permission, while another applies it.",
    caught_by={"exactly-once", "state-equality"},
)
def _permissions_leader_only(patch: Any) -> None:
    """Check permissions only on the leader."""
    has_permission = UserTable.has_permission

    def mutated(self: UserTable, user_id: int, required: Iterable[str]) -> bool:
        port = getattr(self.on_change, "__self__", None)
        return (
            port is None or port.request_sink.leader != port.local_node.node or has_permission(self, user_id, required)
        )

    patch(UserTable, "has_permission", mutated)


@mutant(
    "user-id-reused",
    "The ID of a deleted user is never reused.",
    scenario=MULTIPAXOS_SCENARIO,
    consequence="A new user gets the name and ID of a deleted one, so the cluster cannot distinguish them.",
    caught_by={"exactly-once"},
)
def _user_id_reused(patch: Any) -> None:
    """Give a new user the ID of a deleted user with the same name."""
    apply = UserTable._apply

    def mutated(self: UserTable, change: UserChange) -> Any:
        user_id = self._ids_by_name.get(change.name)
        if user_id is None or change.kind != "set":
            return apply(self, change)
        self.table[user_id] = User(change.name, change.permissions, self.table[user_id].revoked_until_ms)
        return "done"

    patch(UserTable, "_apply", mutated)


@mutant(
    "snapshot-without-users",
    "Snapshots include the user table.",
    scenario=MULTIPAXOS_SCENARIO,
    consequence="A node restored from a snapshot has different permissions, so it denies a command that others apply.",
    caught_by={"exactly-once", "state-equality"},
)
def _snapshot_without_users(patch: Any) -> None:
    """Omit users and their permissions from snapshots."""
    tables = ReplicatedState.tables

    def mutated(self: ReplicatedState) -> Any:
        return {table_id: table for table_id, table in tables(self).items() if table_id != USERS_TABLE_ID}

    patch(ReplicatedState, "tables", mutated)


@mutant(
    "denial-not-cached",
    "A denied request stays denied if a duplicate is decided later.",
    scenario=MULTIPAXOS_SCENARIO,
    consequence="A request was denied, but a duplicate is decided later and takes effect.",
    caught_by={"exactly-once"},
)
def _denial_not_cached(patch: Any) -> None:
    """Execute a retried request again if it was previously denied."""
    find = SessionManager.find

    def mutated(self: SessionManager, command: Any) -> Any:
        result = find(self, command)
        return None if result is FORBIDDEN else result

    patch(SessionManager, "find", mutated)
    patch(SessionManager, "peek", lambda self, commands: {})


@mutant(
    "epaxos-permissions-unordered",
    "A permission change interferes with every command.",
    scenario="permissions-change-epaxos",
    engine="epaxos",
    caught_by={"dependency-visibility"},
)
def _epaxos_permissions_unordered(patch: Any) -> None:
    patch(interference, "FULL_ACCESS", interference.EMPTY_ACCESS)
