"""The applications, by the name that the cluster configuration gives them.

An application is a Python module. Its parts are the state machine, the rules for the checker, what its users ask for,
and its words on the command line. Each is a class that says by its base what it is, in the module itself or in a file
of its folder. docs/new-application.md shows how to write one, and that it need not lie here.
"""

import inspect
import sys
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from paxos_twisted.apps.default_model import RulesOfStateMachine
from paxos_twisted.apps.generator import Users
from paxos_twisted.apps.model import Rules
from paxos_twisted.statemachine.application import Application

if TYPE_CHECKING:
    from paxos_twisted.apps.cli import ClientSide

WITH_PROGRAM: Final = ("bank", "kv", "chat", "auction")
"""These have a client program of their own. All others share `paxosclient`."""

ENTRY_POINTS: Final = "paxos_twisted.applications"
"""In this group an installed package gives a name to the module of its application."""


class App:
    """An application. Each part is loaded when somebody needs it: a node needs no words."""

    def __init__(self, name: str, module: str, place: str) -> None:
        self.name = name
        self.place = place
        """What a cluster configuration writes, so that everybody finds it: the name, or the path of a file."""
        self._module = module

    def state_machine(self) -> Application:
        """A new one, without any state."""
        machine = self._part("state_machine", Application)
        machine.name = self.name
        made: Application = machine()
        return made

    def rules(self, *, fresh: bool = True) -> Rules[Any, Any]:
        """How the checker sees it. `fresh`: there was no state when the history began; else it may have been any."""
        made = _part(self._module, "model", Rules)
        return RulesOfStateMachine(self.state_machine, fresh=fresh) if made is None else made(fresh=fresh)

    def users(self) -> Users:
        """What they ask for."""
        made: Users = self._part("generator", Users)()
        return made

    def words(self) -> "ClientSide":
        """How people type operations and read answers."""
        from paxos_twisted.apps.cli import ClientSide  # noqa: PLC0415 - a node needs no command line

        made: ClientSide = self._part("cli", ClientSide)()
        made.application = self.name
        return made

    @property
    def program(self) -> str:
        """What people type to be its clients."""
        return f"{self.name}client" if self.name in WITH_PROGRAM else f"paxosclient {self.typed}"

    @property
    def typed(self) -> str:
        """How one names it here, on a command line."""
        return self.place.removeprefix(f"{Path.cwd()}/")

    def _part(self, file: str, base: Any) -> type[Any]:
        found = _part(self._module, file, base)
        if found is None:
            raise LookupError(f"the application {self.place} has no class that inherits from {base.__name__}")
        return found


@cache
def _part(module: str, file: str, base: Any) -> type[Any] | None:
    """The class that inherits from `base`: in the module, or in a file of its folder."""
    for name in (module, f"{module}.{file}"):
        if name != module and (not hasattr(sys.modules[module], "__path__") or find_spec(name) is None):
            continue
        for one in vars(import_module(name)).values():
            if inspect.isclass(one) and issubclass(one, base) and one.__module__ == name:
                return one
    return None


_FOLDERS: Final = sorted(file.parent.name for file in Path(__file__).parent.glob("*/__init__.py"))

APPLICATIONS: Final = {name: App(name, f"{__package__}.{name}", name) for name in (*WITH_PROGRAM, *_FOLDERS)}
"""Each folder here is one."""


def _announced(name: str) -> str | None:
    """The module that an entry point of this name stands for."""
    from importlib.metadata import entry_points  # noqa: PLC0415 - it loads slowly, and few need it

    return next((point.module for point in entry_points(group=ENTRY_POINTS, name=name)), None)


def find(text: str, folder: Path = Path()) -> App | None:
    """An application by its name; by that of an entry point in `ENTRY_POINTS`, or of an installed module; or by the
    path of a Python file or folder, which begins in `folder`. It is in `APPLICATIONS` afterwards. None: there is no
    such application.

    Raises:
        ValueError: nothing is at this path, or no application.
    """
    if text in APPLICATIONS:
        return APPLICATIONS[text]
    name = module = place = text
    if "/" in text or text.endswith(".py"):
        path = (folder / text).resolve()
        name = module = path.stem
        place = str(path)
        if not path.exists():
            raise ValueError(f"there is no {path}")
        if str(path.parent) not in sys.path:
            sys.path.append(str(path.parent))
    elif announced := _announced(text):
        module = announced
    elif not text.isidentifier() or find_spec(text) is None:
        return None
    file = import_module(module).__file__
    if place != text and file is not None and not file.startswith(place):
        raise ValueError(f"{place} needs another name: Python has a module {module} already")
    machine = _part(module, "state_machine", Application)
    if machine is None:
        raise ValueError(f"{place} is no application: it has no class that inherits from Application")
    if not hasattr(machine, "name"):
        machine.name = name
    try:
        machine()
    except TypeError as error:  # a method is missing
        raise ValueError(f"{place} is no application yet: {error}") from error
    app = App(machine.name, module, place)
    if APPLICATIONS.setdefault(app.name, app).place != place:
        raise ValueError(f"{place} has the name of another application: {app.name}")
    return APPLICATIONS[app.name]
