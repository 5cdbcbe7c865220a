"""A replicated state that runs the etcd application on a manual clock."""

from typing import Any

from paxos_twisted.apps.etcd.operations import Put, Range
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.protocol.command import Command, UserChange
from paxos_twisted.replica.catch_up.exported_state import InitialState
from paxos_twisted.server.etcd.watches.history import Event, HistoryReader
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.users import make_session_id

ALL_KEYS = Range(b"\0", b"\0")


class Replica:
    """One replica, optionally started from a snapshot."""

    def __init__(self, initial: InitialState | None = None, quota_mib: float | None = None) -> None:
        self.now = 0.0
        self.etcd = Etcd()
        self.etcd.local_clock = lambda: self.now
        self.store = self.etcd.store
        self.history = HistoryReader(self.store, lambda: 10**9)
        self.state = ReplicatedState(self.etcd, 10**6, state_quota_mib=quota_mib)
        if initial is not None:
            self.state.install(initial.snapshot.slot, initial.chunks, initial.snapshot.digest)

    def apply(self, command: Any) -> Any:
        (result,) = self.state.apply(self.state.applied + 1, [command])
        assert not self.state.failures
        return result

    def execute(self, op: Any, user_id: int = 0) -> Any:
        seq = self.state.applied + 2
        return self.apply(Command(make_session_id(user_id, 1), -1, seq, seq, op))

    def add_users(self, *names: str) -> None:
        for name in names:
            self.apply(UserChange("", 0, "set", name, ("read *", "write *")))

    def fill(self, count: int, value: bytes = b"", lease: int = 0) -> None:
        for number in range(count):
            self.execute(Put(b"k%06d" % number, value, lease))

    def run_due(self) -> None:
        while ops := self.etcd.due_operations(0):
            for op in ops:
                self.execute(op)

    def get_event(self, position: int) -> Event:
        return self.history.get_event(self.history.get_change(position))

    def dump(self) -> list[Any]:
        return [list(table.items()) for table in self.etcd.tables()]
