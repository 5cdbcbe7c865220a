"""Manual mode on piped lines, with a real state machine in this process in place of a cluster."""

import io
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from rich.console import Console
from twisted.internet.defer import Deferred

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_client.cli.manual import repl
from paxos_twisted_client.core.session import OK, Request


class Session(NamedTuple):
    status: int
    stdout: str
    stderr: str
    ops: list


def run_piped(app_cli, *lines):
    machine = APPLICATIONS[app_cli.application].state_machine()
    remaining = iter(lines)
    ops = []

    async def read_command():
        return next(remaining, None)

    async def execute(executor, op):
        ops.append(op)
        request = Request(1, 1, op, 0, None)
        request.outcome = OK
        request.result = machine.apply(op, 0)
        return request

    terminal = SimpleNamespace(is_interactive=False, read_command=read_command, locate=lambda error: error)
    pool = SimpleNamespace(leader="node 1", log=SimpleNamespace(reconnects={}))
    out, err = io.StringIO(), io.StringIO()
    statuses = []
    with patch.object(repl, "execute", execute), patch.object(repl, "RequestExecutor"):
        loop = repl.Repl(app_cli, pool, terminal, Console(file=out), Console(file=err))
        Deferred.fromCoroutine(loop.run()).addBoth(statuses.append)
    return Session(*statuses, out.getvalue(), err.getvalue(), ops)
