"""Tests of the reference model and operation generators for each application."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.registry import APPLICATIONS, BUILTIN_APPS
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.optional import Timestamped
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted_lab.simulator.checks.model import ModelError, ReferenceModel
from paxos_twisted_lab.simulator.setup.applications import Workload, WorkloadProfile
from tests.apps.helpers import stamp

FOR_EACH_WORKLOAD = pytest.mark.parametrize(
    "workload", [*map(Workload, APPLICATIONS)], ids=lambda workload: workload.name
)


def apply_random_requests(workload: Workload, seed: int, requests: int) -> tuple[ReplicatedState, ReferenceModel]:
    """Apply random requests from five clients, with retries and non-monotonic timestamps, checking each result."""
    rng = random.Random(seed)
    application = workload.make_application()
    state = ReplicatedState(application, 10**6)
    model = ReferenceModel(workload.make_application())
    profile = WorkloadProfile(accounts=3, private_key_share=0.2)
    sent: list[Command[object]] = []
    seqs = [0] * 5
    now_ms = 1000
    for slot in range(requests):
        if sent and rng.random() < 0.1:
            command = rng.choice(sent)
        else:
            client = rng.randrange(5)
            seqs[client] += 1
            now_ms += rng.randrange(-100, 300)
            command = Command(ClientId(client), -1, seqs[client], 1, workload.generate(rng.random, profile, client))
            command = stamp(command, now_ms) if isinstance(application, Timestamped) else command
            sent.append(command)
        (result,) = state.apply(slot, [command])
        model.check(slot, command, result)
    return state, model


@FOR_EACH_WORKLOAD
@given(seed=st.integers(0, 10**6))
def test_model_matches_application(workload: Workload, seed: int) -> None:
    state, model = apply_random_requests(workload, seed, 60)
    model.check_state(state.application)


@FOR_EACH_WORKLOAD
def test_generator_covers_all_operations(workload: Workload) -> None:
    rng = random.Random(1)
    application = workload.make_application()
    generated = {application.op_name(workload.generate(rng.random, WorkloadProfile(), 0)) for _ in range(500)}
    assert generated == set(application.op_names) - {"unknown", "timer"}


WITH_FOOTPRINT = [
    name for name in BUILTIN_APPS if type(Workload(name).make_application()).footprint is not StateMachine.footprint
]


@pytest.mark.parametrize("workload", [*map(Workload, WITH_FOOTPRINT)], ids=WITH_FOOTPRINT)
def test_private_keys_do_not_conflict(workload: Workload) -> None:
    """The workload profile controls the conflict rate that a leaderless engine sees."""
    rng = random.Random(1)
    application, profile = workload.make_application(), WorkloadProfile(private_key_share=1.0)
    footprint = application.footprint
    touched = [
        {key for _ in range(200) for key in footprint(workload.generate(rng.random, profile, i)).keys} for i in (1, 2)
    ]
    assert touched[0]
    assert not touched[0] & touched[1]


@FOR_EACH_WORKLOAD
def test_missing_commands_are_detected(workload: Workload) -> None:
    _, model = apply_random_requests(workload, 7, 60)
    with pytest.raises(ModelError):
        model.check_state(workload.make_application())
