"""Replay of the regression corpus and a short fuzzing run for each target."""

import pytest

from tests.server.fuzz import CORPUS, TARGETS, run


@pytest.mark.parametrize(
    "target",
    [
        pytest.param(target, marks=pytest.mark.integration) if target.startswith(("http", "etcd")) else target
        for target in TARGETS
    ],
)
def test_target_survives_corpus_and_mutated_input(target: str) -> None:
    _, feed, check = TARGETS[target]()
    for file in sorted(CORPUS.glob(f"{target}-*")):
        feed(file.read_bytes())
    check()
    run(target, 1, inputs=500)
