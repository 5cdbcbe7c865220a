"""Tests for the state quota with values of the maximum size."""

from paxos_twisted.apps.etcd.operations import DeleteRange, Put, PutResult
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.replicated_state import ReplicatedState


def test_quota_is_exceeded_by_at_most_one_request_and_a_delete_takes_effect_immediately() -> None:
    state = ReplicatedState(Etcd(), 10**6, state_quota_mib=2)
    puts = [Put(b"%d" % index, bytes(1536 * 1024)) for index in range(3)]
    ops = [*puts, DeleteRange(b"0"), puts[2]]
    results = state.apply(0, [Command(ClientId(1), -1, seq, seq, op) for seq, op in enumerate(ops, 1)])
    assert [type(result) is PutResult for result in results] == [True, True, False, False, True]
