"""A node that finds this folder in PYTHONPATH stops recording on SIGUSR1, and goes on with it on SIGUSR2."""

import signal
from typing import Any

from paxos_twisted.node import service
from paxos_twisted.node.live import Live
from paxos_twisted.node.tape import Tape

_lives: list[Live] = []


def _live(*given: Any) -> Live:
    _lives.append(Live(*given))
    return _lives[0]


def _tape(parts: Any, happenings: Any) -> Tape:
    links = parts.links
    without = links.receive, [*links.on_send], None, None
    tape = Tape(parts, happenings)
    usual = links.receive, links.on_send, tape, tape

    def switch(number: int, _: object) -> None:
        hooks = usual if number == signal.SIGUSR2 else without
        links.receive, links.on_send, parts.clients.listener, _lives[0].tape = hooks

    signal.signal(signal.SIGUSR1, switch)
    signal.signal(signal.SIGUSR2, switch)
    return tape


vars(service).update(Live=_live, Tape=_tape)
