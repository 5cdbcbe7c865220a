"""Shared fixtures for the client tests."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.client.harness import ClientHarness
from tests.client.scripted_cluster import Behavior, MakeCluster, ScriptedCluster


@pytest.fixture
def harness() -> Iterator[ClientHarness]:
    """Provide a client pool with three fake nodes, and check for leaks afterward."""
    harness = ClientHarness()
    yield harness
    harness.end()


@pytest.fixture
def make_cluster() -> Iterator[MakeCluster]:
    clusters: list[ScriptedCluster] = []

    def make(*behaviors: Behavior, **options: Any) -> ScriptedCluster:
        clusters.append(ScriptedCluster(*behaviors, **options))
        return clusters[-1]

    yield make
    for cluster in clusters:
        cluster.harness.end()
