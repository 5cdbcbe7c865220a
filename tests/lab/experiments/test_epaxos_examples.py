"""`paxoscluster course` plays what the EPaxos course text describes, and the messages are those of the text."""

import json
import re
from typing import Any

import pytest
from click.testing import CliRunner

from paxos_twisted_lab.commands.main import cli

pytestmark = pytest.mark.simulation


@pytest.fixture(scope="module")
def scene() -> dict[str, Any]:
    done = CliRunner().invoke(cli, ["course", "--world", "simulated", "--seed", "1", "--output", "json"])
    (scene,) = json.loads(done.stdout)["scenarios"]
    assert isinstance(scene, dict)
    return scene


def checks(scene: dict[str, Any]) -> dict[str, str]:
    """What was looked at, and the first word of what was seen."""
    assert {check["verdict"] for check in scene["checks"]} == {"ok"}, scene["checks"]
    return {check["name"]: check["text"].partition(" ")[0] for check in scene["checks"]}


def sent(scene: dict[str, Any], situation: int, sender: int, kind: str) -> list[tuple[set[int], str]]:
    """Receivers and dependencies of the messages of one kind from one replica."""
    return [
        (set(message["receivers"]), re.search(r"after (.*?), seq", message["text"])[1])  # type: ignore[index]
        for message in scene["events"]
        if (message["situation"], message["sender"]) == (situation, sender) and message["text"].startswith(f"{kind}:")
    ]


def test_two_conflicting_writes_on_the_fast_path(scene: dict[str, Any]) -> None:
    assert checks(scene)["1 put a zero at replica 0"] == checks(scene)["1 put a three at replica 3"] == "fast"
    assert sent(scene, 1, 0, "PreAccept") == [({1, 2}, "nothing")]
    assert sent(scene, 1, 3, "PreAccept") == [({0, 4}, "0.0")], "log entries count from 0"
    for owner in (0, 3):
        receivers = set().union(*(to for to, _ in sent(scene, 1, owner, "Commit")))
        assert receivers == {0, 1, 2, 3, 4} - {owner}, "commits go to all others"
    assert not sent(scene, 1, 3, "Accept")


def test_the_same_with_paused_commits_on_the_slow_path(scene: dict[str, Any]) -> None:
    assert checks(scene)["2 put a zero again at replica 0"] == "fast"
    assert checks(scene)["2 put a three again at replica 3"] == "slow"
    assert sent(scene, 2, 3, "PreAccept") == [({0, 4}, "0.0, 3.0")], "it knows nothing of the write at 0"
    assert sent(scene, 2, 3, "Accept") == [({0, 4}, "0.1, 3.0")], "replica 0 told it"


def test_a_read_waits_for_the_write_whose_commit_is_paused(scene: dict[str, Any]) -> None:
    assert checks(scene)["the read waits, and sees the write"] == "answered"
    assert [to for to, _ in sent(scene, 3, 2, "PreAccept")] == [{3, 4}]
