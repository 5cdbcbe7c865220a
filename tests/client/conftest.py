"""Shared fixtures for the client tests."""

from collections.abc import Iterator

import pytest

from tests.client.harness import Stage


@pytest.fixture
def stage() -> Iterator[Stage]:
    """Provide a client pool with three fake nodes, and check for leaks afterward."""
    stage = Stage()
    yield stage
    stage.end()
