"""Tests of the simulation view's server side."""

from typing import Any

import msgspec
import pytest

from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.webui import simulation
from paxos_twisted_lab.webui.simulation import ADVANCE_MS_MAX, SimulationSession

pytestmark = pytest.mark.stage("checks")

ADVANCE = {"advance": ADVANCE_MS_MAX}


def apply_changes(value, changes):
    if "value" in changes:
        return changes["value"]
    if "kept" in changes:
        return value[: changes["kept"]] + changes["added"]
    if isinstance(value, list):
        return [apply_changes(value[int(index)], change) for index, change in changes["fields"].items()]
    return value | {key: apply_changes(value.get(key), change) for key, change in changes["fields"].items()}


def simulate(*requests: Any, engine: str = "multipaxos") -> list[Any]:
    """Start a simulation, and return its replies to `requests`, each with its size and the recording after it."""
    encoded: list[bytes] = []
    session = SimulationSession(lambda reply: encoded.append(msgspec.json.encode(reply)))
    replies = []
    recording: Any = {}
    for request in ({"start": engine}, *requests):
        session.on_message(request)
        reply = msgspec.json.decode(encoded[-1])
        recording = apply_changes({} if reply["is_new"] else recording, reply["changes"])
        replies.append(reply | {"recording": recording, "size": len(encoded[-1])})
    whole = session._game.get_recording().pack() | {"growing": True}
    assert recording == msgspec.json.decode(msgspec.json.encode(whole))
    return replies[1:]


def is_serving(reply: Any) -> bool:
    recording = reply["recording"]
    return any((call["to"] or 0) > recording["end"] - 200 for call in recording["calls"])


@pytest.mark.parametrize("engine", ADAPTERS)
def test_service_resumes_after_kill(engine: str) -> None:
    kill = {"action": "kill", "node": 3}
    *_, last = simulate(kill, kill, *[ADVANCE] * 15, engine=engine)
    assert [event["text"] for event in last["recording"]["events"]].count("Node 3 is killed.") == 1
    assert is_serving(last)


def test_healing_one_node_leaves_the_others_partitioned() -> None:
    partitions = [{"action": "partition", "node": node} for node in (1, 2, 3)]
    assert not is_serving(simulate(*partitions, {"action": "heal", "node": 3}, *[ADVANCE] * 10)[-1])


def test_simulation_starts_over_at_its_length_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulation, "DURATION_MS_MAX", simulate(ADVANCE)[0]["recording"]["end"])
    _, full, restarted = simulate({"action": "partition", "node": 1}, ADVANCE, ADVANCE)
    assert (full["is_new"], restarted["is_new"], restarted["recording"]["faults"]) == (False, True, [])


@pytest.mark.parametrize("engine", ADAPTERS)
def test_reply_does_not_grow_with_the_recording(engine: str) -> None:
    sizes = [reply["size"] for reply in simulate(*[ADVANCE] * 20, engine=engine)]
    assert min(sizes[-3:]) < 2 * max(sizes[:3])


def test_recording_says_which_node_was_partitioned_when() -> None:
    partition, heal = ({"action": action, "node": 2} for action in ("partition", "heal"))
    first, _, last = (reply["recording"] for reply in simulate(partition, ADVANCE, heal))
    assert last["faults"] == [[first["end"], 2, "partition"], [last["end"], 2, ""]]


@pytest.mark.parametrize(
    "message", [{"advance": ADVANCE_MS_MAX + 1}, {"action": "wipe", "node": 1}, {"action": "kill", "node": 4}, []]
)
def test_invalid_request_is_rejected(message: Any) -> None:
    with pytest.raises(ValueError, match="invalid simulation request"):
        simulate(message)
