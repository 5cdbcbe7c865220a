"""This version and interpreter compute what version 0.6.0 computed on Python 3.11. See `recorded.py`."""

import json

import pytest

from paxos_twisted.apps.registry import BUILTIN_APPS
from tests.apps import recorded

OUTCOMES = json.loads((recorded.LOG_DIR / "outcomes.json").read_bytes())


@pytest.mark.parametrize("name", [*recorded.RECORDED_APPS, recorded.CUSTOM_APP])
def test_log_replays_to_the_recorded_state_and_results(name):
    assert recorded.replay(name) == OUTCOMES["digests"][name]


@pytest.mark.parametrize("name", recorded.CUSTOM_FILES)
def test_custom_application_keeps_its_fingerprint_and_schema(name):
    """A node refuses to open the data of an application if either one differs."""
    assert recorded.identify(recorded.CUSTOM_FILES[name]) == OUTCOMES["versions"][name]


def test_logs_contain_version_dependent_characters() -> None:
    logs = {name: recorded.read_log(name) for name in BUILTIN_APPS}
    for name in ("kv", "chat", "auction"):
        assert all(char.encode() in logs[name] for char in recorded.VERSION_DEPENDENT_CHARS)
