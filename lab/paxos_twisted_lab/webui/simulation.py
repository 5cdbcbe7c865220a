"""The web UI's simulation view: a simulated cluster under load, which runs for as long as the browser plays it.

The browser sends `{"start": "multipaxos"}`, then `{"advance": 10}` whenever playback nears the end of the recording,
and `{"action": "kill", "node": 2}` to inject or heal a fault.
"""

from typing import Any, Final

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.webui.game import Game, GameConfig
from paxos_twisted_lab.webui.server import Send, ViewSession

CLIENTS: Final = 2

ADVANCE_MS_MAX: Final = 100
"""The virtual time that one request may simulate, which bounds its time on the reactor."""

DURATION_MS_MAX: Final = 10_000
"""The virtual time after which a simulation starts over. It takes eight minutes to play at the default speed."""

REMEDIES: Final = {"kill": "restart", "pause": "resume", "partition": "heal"}
"""The game action that ends each fault."""


class SimulationSession(ViewSession):
    """The simulation of one browser connection."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._game: Game | None = None
        self._faults: dict[NodeId, str] = {}
        send({"ready": True})

    def on_message(self, message: Any) -> None:
        """Handle a request, and send the recording so far."""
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
                game and node in game.cluster.ids and action in (*REMEDIES, "heal")
            ):
                self._perform(game, action, NodeId(node))
            case _:
                raise ValueError(f"invalid simulation request: {message!r}")
        recording = game.get_recording().pack() | {"growing": True}
        self._send({"recording": recording, "faults": self._faults, "is_new": game is not previous})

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
        if action == "heal" and node in self._faults:
            game.dispatch(REMEDIES[self._faults.pop(node)], str(node))
        elif action != "heal" and node not in self._faults:
            game.dispatch(action, str(node))
            self._faults[node] = action
