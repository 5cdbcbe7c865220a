"""Roles of one's own in the shipped engine: a Python file with a class that inherits from one of them."""

import inspect
import re
import runpy
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from paxos_twisted.consensus.multipaxos import replica, restore
from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.learner import Learner
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted_lab.simulator.mutation import Mutant

ROLES: Final[dict[type, Any]] = {Acceptor: restore, Learner: replica, Proposer: replica}
"""The parts of Multi-Paxos that can be replaced, and the module that makes each."""


def own_roles(path: Path) -> Mutant:
    """The engine with the roles of this file.

    Raises:
        ValueError: there is none in it, a method is misspelt, or Python cannot read it.
    """
    try:
        found = runpy.run_path(str(path), run_name=path.stem)
    except Exception as error:  # whatever stands there
        where = f", line {error.lineno}" if isinstance(error, SyntaxError) else place_in(path, error)
        raise ValueError(f"{path}{where}: {type(error).__name__}: {error}") from None
    own = {
        role: one
        for role in ROLES
        for one in found.values()
        if inspect.isclass(one) and issubclass(one, role) and one is not role
    }
    if not own:
        names = ", ".join(role.__name__ for role in ROLES)
        raise ValueError(f"{path} has no class that inherits from {names} (paxos_twisted.consensus.multipaxos)")
    for role, one in own.items():
        kept = [name for name in dir(role) if not name.startswith("_") and getattr(one, name) is getattr(role, name)]
        for name in sorted(set(dir(one)) - set(dir(role))):
            if not name.startswith("_") and (meant := get_close_matches(name, kept, 1, 0.9)):
                raise ValueError(f"{path}: the engine never calls {one.__name__}.{name}; do you mean {meant[0]}?")

    def patch(put: Any) -> None:
        for role, one in own.items():
            put(ROLES[role], role.__name__, one)

    return Mutant(path.name, "", patch)


def place_in(path: Path, error: Exception) -> str:
    """The last line of this file that took part in an error."""
    trace, line = error.__traceback__, 0
    while trace is not None:
        line = trace.tb_lineno if trace.tb_frame.f_code.co_filename == str(path) else line
        trace = trace.tb_next
    return f", line {line}" if line else ""


def crash_in(path: Path, where: str) -> str:
    """The same for an error that is a text: the end of a traceback, as one sentence."""
    lines = re.findall(rf'File "{re.escape(str(path))}", line (\d+)', where)
    return f"{path}, line {lines[-1]}: {where.strip().splitlines()[-1]}" if lines else ""
