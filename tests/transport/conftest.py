"""Fixtures shared with the server tests."""

from tests.server.conftest import pump, reactor

__all__ = ["pump", "reactor"]
