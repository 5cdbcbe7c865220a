"""Shared fixtures for the client tests."""

from collections.abc import Iterator

import pytest

from tests.client.harness import ClientHarness


@pytest.fixture
def harness() -> Iterator[ClientHarness]:
    """Provide a client pool with three fake nodes, and check for leaks afterward."""
    harness = ClientHarness()
    yield harness
    harness.end()
