"""Tests of freeing the replicated state before a snapshot is loaded."""

import pytest

from paxos_twisted.api import Application, Table, command
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.apps.etcd.operations import Put
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.statemachine import replicated_state
from paxos_twisted.statemachine.optional import Recoverable, Upgradable
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from tests.statemachine.applications.test_application import Replica


class Directory(Application):
    """An application with an index in memory."""

    def __init__(self) -> None:
        self.names: Table[int, str] = Table("names", int, str)

    def rebuild_indexes(self) -> None:
        self.numbers = {name: number for number, name in self.names.items()}

    @command
    def add(self, number: int, name: str) -> None:
        self.names[number] = name
        self.numbers[name] = number


class SeededDirectory(Directory):
    """Its index cannot be built from empty tables."""

    def __init__(self) -> None:
        super().__init__()
        self.names[0] = "root"

    def rebuild_indexes(self) -> None:
        self.root = self.names[0]
        super().rebuild_indexes()


class SeededBank(Bank, Recoverable, Upgradable):
    """Its hooks need a row that every real state has."""

    def __init__(self) -> None:
        super().__init__()
        self.accounts[7] = 0

    def rebuild_indexes(self) -> None:
        self.house_balance = self.accounts[7]

    def on_recovery(self, time_ms: int) -> None:
        self.accounts[7] += 1000


class NextSeededBank(SeededBank):
    version = 2


def discard(replica: Replica) -> list[bytes]:
    """Write a row and discard the state. Return the chunks of its snapshot."""
    replica.apply(replica.make_op(Directory.add, 1, "ann"))
    chunks = list(iter_snapshot_chunks(replica.state))
    replica.state.discard()
    return chunks


def test_rows_and_indexes_are_freed_but_access_control_stays() -> None:
    replica = Replica(Directory)
    replica.state.users.apply(UserChange("", 1, "set", "bob", permissions=()))
    discard(replica)
    assert (len(replica.app.names), replica.app.numbers, len(replica.state.sessions)) == (0, {}, 0)
    assert replica.state.users.has_users
    assert replica.state.users.get_name(1) == "bob"


def test_index_that_needs_a_row_does_not_prevent_the_installation() -> None:
    replica = Replica(SeededDirectory)
    chunks = discard(replica)
    replica.state.install(0, chunks, compute_snapshot_digest(0, chunks))
    replica.apply(replica.make_op(Directory.add, 2, "bob"))
    assert replica.app.numbers == {"root": 0, "ann": 1, "bob": 2}


def test_next_version_builds_its_indexes_only_from_the_loaded_state() -> None:
    source, state = ReplicatedState(NextSeededBank(), 1000), ReplicatedState(NextSeededBank(), 1000)
    source.application.accounts[7] = 5
    chunks = list(iter_snapshot_chunks(source))
    state.activate_version(next(version for version in state.installed_versions.supported if version.number == 1))
    state.discard()
    state.activate_version(source.application_version)
    state.install(0, chunks, compute_snapshot_digest(0, chunks))
    assert (state.application.version, state.application.house_balance) == (2, 5)


def test_recovery_is_completed_only_on_the_loaded_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replicated_state, "extract_start_ms", lambda incarnation: 1)
    state = ReplicatedState(SeededBank(), 1000)
    state.settings.is_recovery_pending = True
    chunks = list(iter_snapshot_chunks(state))
    state.discard()
    state.enter_incarnation("next")
    state.install(0, chunks, compute_snapshot_digest(0, chunks))
    assert (state.application.accounts[7], state.settings.is_recovery_pending) == (1000, False)


def test_size_and_quota_alarm_keep_their_values_until_the_next_state_is_loaded() -> None:
    state = ReplicatedState(Etcd(), 1000, state_quota_mib=1 / 1024)
    chunks, empty_size = list(iter_snapshot_chunks(state)), state.measure_size()
    state.application.apply(Put(b"key", bytes(2000)), 1)
    size = state.measure_size()
    for _ in range(2):  # A node can miss an epoch while it loads a snapshot.
        state.discard()
        assert (state.measure_size(), state.is_over_state_quota) == (size, True)
    state.install(0, chunks, compute_snapshot_digest(0, chunks))
    assert (state.measure_size(), state.is_over_state_quota) == (empty_size, False)
