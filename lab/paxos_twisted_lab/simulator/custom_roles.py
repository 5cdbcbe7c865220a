"""Loading of user-written acceptor, learner and proposer subclasses into the Multi-Paxos engine."""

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
"""The replaceable role classes, each with the module that instantiates it."""


def own_roles(path: Path) -> Mutant:
    """Return a mutant that substitutes the role subclasses defined in the file at `path`.

    Raises:
        ValueError: The file fails to run, defines no role subclass, or appears to misspell a method name.
    """
    try:
        found = runpy.run_path(str(path), run_name=path.stem)
    except Exception as error:  # User code can raise anything.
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
    """Return ", line N" for the innermost traceback frame in `path`, or "" if there is none."""
    trace, line = error.__traceback__, 0
    while trace is not None:
        line = trace.tb_lineno if trace.tb_frame.f_code.co_filename == str(path) else line
        trace = trace.tb_next
    return f", line {line}" if line else ""


def crash_in(path: Path, where: str) -> str:
    """Summarize a formatted traceback by its innermost frame in `path`, or return "" if there is none."""
    lines = re.findall(rf'File "{re.escape(str(path))}", line (\d+)', where)
    return f"{path}, line {lines[-1]}: {where.strip().splitlines()[-1]}" if lines else ""
