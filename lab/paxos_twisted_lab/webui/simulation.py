"""The web UI's simulation view: a simulated cluster under load, which runs for as long as the browser plays it.

The browser sends `{"start": "multipaxos"}`, then `{"advance": 10}` whenever playback nears the end of the recording,
and `{"action": "kill", "node": 2}` to inject or heal a fault. Each reply has the changes to the recording.
"""

from itertools import compress, count
from operator import ne
from typing import Any, Final

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.webui.interactive_game import Game, GameConfig
from paxos_twisted_lab.webui.server import Send, ViewSession

CLIENTS: Final = 2

ADVANCE_MS_MAX: Final = 100
"""The virtual time that one request may simulate, which bounds its time on the reactor."""

DURATION_MS_MAX: Final = 10_000
"""The virtual time after which a simulation starts over. It takes eight minutes to play at the default speed."""

REMEDIES: Final = {"kill": "restart", "pause": "resume", "partition": "heal"}
"""The action that ends each fault."""


class SimulationSession(ViewSession):
    """The simulation of one browser connection."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._game: Game | None = None
        self._faults: dict[NodeId, str] = {}
        self._sent: dict[str, Any] = {}  # The recording that the browser has.
        send({"ready": True})

    def on_message(self, message: Any) -> None:
        """Handle a request, and send what it has changed in the recording."""
        game = previous = self._game
        match message:
            case {"start": str(engine)}:
                game = self._start(engine)
            case {"advance": int(duration_ms)} if game and 0 < duration_ms <= ADVANCE_MS_MAX:
                if game.cluster.scheduler.now_ms < DURATION_MS_MAX:
                    game.cluster.run(duration_ms)
                else:
                    game = self._start(game.config.engine)
            case {"action": str(action), "node": int(node)} if (
                game and node in game.cluster.ids and action in (*REMEDIES, *REMEDIES.values())
            ):
                self._perform(game, action, NodeId(node))
            case _:
                raise ValueError(f"invalid simulation request: {message!r}")
        recording = game.get_recording().pack() | {"growing": True}
        is_new = game is not previous
        self._send({"changes": list_changes({} if is_new else self._sent, recording), "is_new": is_new})
        # The recorder keeps appending to some of these lists.
        self._sent = {key: value.copy() if isinstance(value, list) else value for key, value in recording.items()}

    def close(self) -> None:
        """Discard the simulation."""
        self._game = None

    def _start(self, engine: str) -> Game:
        # In thrifty mode, one follower receives its Accepts late, which looks like a fault to a beginner.
        settings = {"thrifty": False} if engine == "multipaxos" else {}
        self._game = Game("Simulation", GameConfig(engine=engine, clients=CLIENTS, settings=settings))
        self._faults = {}
        return self._game

    def _perform(self, game: Game, action: str, node: NodeId) -> None:
        """Inject or heal a fault. A repeated request, as from a double click, has no effect."""
        fault = self._faults.get(node)
        if fault is None and action in REMEDIES:
            self._faults[node] = action
        elif fault is not None and action == REMEDIES[fault]:
            del self._faults[node]
        else:
            return
        game.dispatch(action, str(node))
        if "partition" in (action, fault):  # The recorded links do not say at which end they were cut.
            recording = game.get_recording()
            recording.faults.append((recording.end_ms, node, self._faults.get(node, "")))


def list_changes(old: Any, new: Any) -> dict[str, Any]:
    """Describe how a packed recording, or a part of it, has changed. `applyChanges` in simulation.tsx reads this."""
    if isinstance(new, dict) and isinstance(old, dict):
        return {"fields": {key: list_changes(old.get(key), new[key]) for key in new if old.get(key) != new[key]}}
    if not (isinstance(new, list) and isinstance(old, list)):
        return {"value": new}
    if new and len(new) == len(old) and isinstance(new[0], list):  # These are the columns of a table.
        return {"fields": dict(enumerate(map(list_changes, old, new, strict=True)))}
    kept = next(compress(count(), map(ne, old, new, strict=False)), min(len(old), len(new)))
    return {"kept": kept, "added": new[kept:]}
