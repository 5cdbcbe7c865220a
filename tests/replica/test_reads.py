"""Tests for the conditions under which linearizable reads wait."""

from types import SimpleNamespace

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.consensus.read_index import LeaderClaim
from paxos_twisted.protocol.command import Reconfiguration
from paxos_twisted.replica.reads import ReadCoordinator
from paxos_twisted.statemachine.replicated_state import ReplicatedState


class Leader:
    """The reads of a leader that needs no confirmations and has applied slot 5."""

    def __init__(self) -> None:
        self.served: list[str] = []
        self.engine = SimpleNamespace(leader=1, round=1001)
        self.state = state = ReplicatedState(Bank(), 10**6)
        state.applied = 5
        self.reads = ReadCoordinator(
            node=1,
            engine=self.engine,
            state=state,
            network=None,
            clock=lambda: 0,
            wall_time_ms=lambda: 0,
            read_status=lambda: SimpleNamespace(make_redirect=None),
            last_request_id=0,
        )

    def read(self, name: str, read_index: int = 5) -> None:
        self.engine.leader_claim = LeaderClaim(self.engine.round, read_index, (), 0)
        batch = SimpleNamespace(
            max_staleness_ms=0,
            cost=1,
            reads=(),
            send_results=lambda _: self.served.append(name),
            redirect=lambda _: None,
        )
        self.reads.submit(batch)
        self.reads.flush(10)


def test_later_read_index_releases_reads_that_wait_for_lost_slots() -> None:
    leader = Leader()
    leader.read("first", read_index=7)
    leader.read("second", read_index=6)
    assert leader.served == []
    leader.read("third", read_index=5)
    assert leader.served == ["first", "second", "third"]


def test_read_index_that_includes_a_reconfiguration_is_never_reached() -> None:
    leader = Leader()
    leader.state.reconfiguration = Reconfiguration(0, (), 5, LATEST_FORMAT)
    leader.read("before the reconfiguration", read_index=4)
    leader.read("after the reconfiguration", read_index=5)
    assert leader.served == ["before the reconfiguration"]
