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


def load_custom_roles(path: Path) -> Mutant:
    """Return a mutant that substitutes the role subclasses defined in the file at `path`.

    Raises:
        ValueError: The file fails to run, defines no role subclass, or appears to misspell a method name.
    """
    try:
        namespace = runpy.run_path(str(path), run_name=path.stem)
    except Exception as error:  # User code can raise anything.
        location = f", line {error.lineno}" if isinstance(error, SyntaxError) else locate_error(path, error)
        raise ValueError(f"{path}{location}: {type(error).__name__}: {error}") from None
    subclasses = {
        role: subclass
        for role in ROLES
        for subclass in namespace.values()
        if inspect.isclass(subclass) and issubclass(subclass, role) and subclass is not role
    }
    if not subclasses:
        names = ", ".join(role.__name__ for role in ROLES)
        raise ValueError(f"{path} has no class that inherits from {names} (paxos_twisted.consensus.multipaxos)")
    for role, subclass in subclasses.items():
        inherited = [
            name for name in dir(role) if not name.startswith("_") and getattr(subclass, name) is getattr(role, name)
        ]
        for name in sorted(set(dir(subclass)) - set(dir(role))):
            if not name.startswith("_") and (suggestions := get_close_matches(name, inherited, 1, 0.9)):
                raise ValueError(
                    f"{path}: the engine never calls {subclass.__name__}.{name}; did you mean {suggestions[0]}?"
                )

    def patch(set_attribute: Any) -> None:
        for role, subclass in subclasses.items():
            set_attribute(ROLES[role], role.__name__, subclass)

    return Mutant(path.name, "", patch, caught_by=None)


def locate_error(path: Path, error: Exception) -> str:
    """Return ", line N" for the innermost traceback frame in `path`, or "" if there is none."""
    trace, line = error.__traceback__, 0
    while trace is not None:
        line = trace.tb_lineno if trace.tb_frame.f_code.co_filename == str(path) else line
        trace = trace.tb_next
    return f", line {line}" if line else ""


def summarize_crash(path: Path, traceback: str) -> str:
    """Summarize a formatted traceback by its innermost frame in `path`, or return "" if there is none."""
    lines = re.findall(rf'File "{re.escape(str(path))}", line (\d+)', traceback)
    return f"{path}, line {lines[-1]}: {traceback.strip().splitlines()[-1]}" if lines else ""
