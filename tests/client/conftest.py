"""What tests of the client share."""

from collections.abc import Iterator

import pytest

from tests.client.harness import Stage


@pytest.fixture
def stage() -> Iterator[Stage]:
    """Three nodes that the test plays, and a client."""
    stage = Stage()
    yield stage
    stage.end()
