"""Replay of the regression corpus and a short fuzzing run for each layer of the etcd port."""

import pytest

from tests.server.etcd.fuzz import ETCD_TARGETS
from tests.server.fuzz import check_briefly

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("target", ETCD_TARGETS)
def test_target_survives_corpus_and_mutated_input(target: str) -> None:
    check_briefly(target, ETCD_TARGETS[target], 500)
