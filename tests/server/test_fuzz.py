"""Replay of the regression corpus and a short fuzzing run for each target."""

import pytest

from tests.server.fuzz import TARGETS, check_briefly

NODE_TARGETS = [target for target in TARGETS if target.startswith("http")]
PARSER_TARGETS = [target for target in TARGETS if target not in NODE_TARGETS]


@pytest.mark.parametrize(
    ("target", "inputs"),
    [
        *((target, 25) for target in PARSER_TARGETS),
        *(pytest.param(target, 500, marks=pytest.mark.stage("checks")) for target in PARSER_TARGETS),
        *(pytest.param(target, 500, marks=pytest.mark.integration) for target in NODE_TARGETS),
    ],
)
def test_target_survives_corpus_and_mutated_input(target: str, inputs: int) -> None:
    check_briefly(target, TARGETS[target], inputs)
