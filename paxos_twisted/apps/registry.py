"""Lookup and lazy loading of applications.

An application is a module or package that defines a state machine and, optionally, a checker model, an operation
generator and a CLI. Each component is identified by its base class. Applications can live outside this package; see
`docs/new-application.md`.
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
"""The applications that have a dedicated client program. All others use `paxosclient`."""

ENTRY_POINTS: Final = "paxos_twisted.applications"
"""The entry point group in which installed packages register application modules."""


class App:
    """A registered application. Components are imported on demand, so a node never loads the CLI."""

    def __init__(self, name: str, module: str, place: str) -> None:
        self.name = name
        self.place = place
        """The name or absolute path that identifies the application in a cluster configuration."""
        self._module = module

    def state_machine(self) -> Application:
        """Create an empty state machine."""
        machine = self._part("state_machine", Application)
        machine.name = self.name
        made: Application = machine()
        return made

    def rules(self, *, fresh: bool = True) -> Rules[Any, Any]:
        """Create the checker model, falling back to `StateMachineModel` if the application defines none.

        Args:
            fresh: True if the state was empty at the start of the history, False if it is unknown.
        """
        made = _part(self._module, "model", Rules)
        return RulesOfStateMachine(self.state_machine, fresh=fresh) if made is None else made(fresh=fresh)

    def users(self) -> Users:
        """Create the random operation generator."""
        made: Users = self._part("generator", Users)()
        return made

    def words(self) -> "ClientSide":
        """Create the application's `AppCli`."""
        from paxos_twisted.apps.cli import ClientSide  # noqa: PLC0415 - nodes do not need the CLI

        made: ClientSide = self._part("cli", ClientSide)()
        made.application = self.name
        return made

    @property
    def program(self) -> str:
        """The shell command that runs the application's client."""
        return f"{self.name}client" if self.name in WITH_PROGRAM else f"paxosclient {self.typed}"

    @property
    def typed(self) -> str:
        """The application's spec, relative to the working directory where possible."""
        return self.place.removeprefix(f"{Path.cwd()}/")

    def _part(self, file: str, base: Any) -> type[Any]:
        found = _part(self._module, file, base)
        if found is None:
            raise LookupError(f"the application {self.place} has no class that inherits from {base.__name__}")
        return found


@cache
def _part(module: str, file: str, base: Any) -> type[Any] | None:
    """Return the subclass of `base` defined in `module` or its `submodule`, or None."""
    for name in (module, f"{module}.{file}"):
        if name != module and (not hasattr(sys.modules[module], "__path__") or find_spec(name) is None):
            continue
        for one in vars(import_module(name)).values():
            if inspect.isclass(one) and issubclass(one, base) and one.__module__ == name:
                return one
    return None


_FOLDERS: Final = sorted(file.parent.name for file in Path(__file__).parent.glob("*/__init__.py"))

APPLICATIONS: Final = {name: App(name, f"{__package__}.{name}", name) for name in (*WITH_PROGRAM, *_FOLDERS)}
"""Applications by name: every subpackage of this package, plus those loaded by `find_application`."""


def _announced(name: str) -> str | None:
    """Return the module registered under the entry point `name`, or None."""
    from importlib.metadata import entry_points  # noqa: PLC0415 - slow to import and rarely needed

    return next((point.module for point in entry_points(group=ENTRY_POINTS, name=name)), None)


def find(text: str, folder: Path = Path()) -> App | None:
    """Load an application and register it in `APPLICATIONS`.

    Args:
        text: The name of a registered application, entry point or installed module, or the path to a Python file or
            package.
        base_dir: The directory against which a relative path is resolved.

    Returns:
        The application, or None if the name is unknown.

    Raises:
        ValueError: The path does not exist, the module is not a valid application, or its name is already in use.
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
    except TypeError as error:  # An abstract method is not implemented.
        raise ValueError(f"{place} is no application yet: {error}") from error
    app = App(machine.name, module, place)
    if APPLICATIONS.setdefault(app.name, app).place != place:
        raise ValueError(f"{place} has the name of another application: {app.name}")
    return APPLICATIONS[app.name]
