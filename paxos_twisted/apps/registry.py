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
from typing import Any, Final

import msgspec

from paxos_twisted.apps.default_generator import TypeDrivenGenerator
from paxos_twisted.apps.default_model import StateMachineModel
from paxos_twisted.apps.generator import OpGenerator
from paxos_twisted.apps.model import CheckerModel
from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.statemachine.adapter import get_state_machine_class
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.versions import check_version_history

BUILTIN_APPS: Final = ("bank", "kv", "chat", "auction")
"""The applications that have a dedicated client program. All others use `paxosclient`."""

ENTRY_POINT_GROUP: Final = "paxos_twisted.applications"
"""The entry point group in which installed packages register application modules."""

_DEFINITION_TYPES: Final = (Application, StateMachine)


class App:
    """A registered application. Components are imported on demand, so a node never loads the CLI."""

    def __init__(self, name: str, module: str, spec: str, definition: type[Application] | None = None) -> None:
        self.name = name
        self.spec = spec
        """The name or absolute path that identifies the application in a cluster configuration."""
        self._module = module
        self._definition = definition

    def state_machine(self) -> StateMachine:
        """Create an empty state machine."""
        definition = self._definition or self.find_component("state_machine", _DEFINITION_TYPES)
        assert definition is not None
        machine_class = get_state_machine_class(definition)
        machine_class.name = self.name
        instance: StateMachine = machine_class()
        return instance

    def make_model(self, *, fresh: bool = True) -> CheckerModel[Any, Any]:
        """Create the checker model, falling back to `StateMachineModel` if the application defines none.

        Args:
            fresh: True if the state was empty at the start of the history, False if it is unknown.
        """
        model_class = self.find_component("model", CheckerModel)
        return StateMachineModel(self.state_machine, fresh=fresh) if model_class is None else model_class(fresh=fresh)

    def make_generator(self) -> OpGenerator:
        """Create the random operation generator, falling back to `TypeDrivenGenerator`."""
        generator_class = self.find_component("generator", OpGenerator)
        return TypeDrivenGenerator(self.state_machine()) if generator_class is None else generator_class()

    @property
    def program(self) -> str:
        """The shell command that runs the application's client."""
        return f"{self.name}client" if self.name in BUILTIN_APPS else f"paxosclient {self.relative_spec}"

    @property
    def relative_spec(self) -> str:
        """The application's spec, relative to the working directory where possible."""
        return self.spec.removeprefix(f"{Path.cwd()}/")

    def find_component(self, submodule: str, base: Any) -> type[Any] | None:
        """Return the application's subclass of `base`, or None if it defines none."""
        return _find_component(self._module, submodule, base)


@cache
def _find_component(module: str, submodule: str, base: Any) -> type[Any] | None:
    """Return the most derived subclass of `base` defined in `module` or its `submodule`, or None."""
    for name in (module, f"{module}.{submodule}"):
        if name != module and (not hasattr(sys.modules[module], "__path__") or find_spec(name) is None):
            continue
        classes = [value for value in vars(import_module(name)).values() if inspect.isclass(value)]
        candidates = [cls for cls in classes if issubclass(cls, base) and cls.__module__ == name]
        for candidate in candidates:
            if not any(candidate in other.__mro__[1:] for other in candidates):
                return candidate
    return None


_SUBPACKAGES: Final = sorted(file.parent.name for file in Path(__file__).parent.glob("*/__init__.py"))

APPLICATIONS: Final = {name: App(name, f"{__package__}.{name}", name) for name in (*BUILTIN_APPS, *_SUBPACKAGES)}
"""Applications by name: every subpackage of this package, plus those loaded by `find_application`."""


def _find_entry_point(name: str) -> str | None:
    """Return the module registered under the entry point `name`, or None."""
    from importlib.metadata import entry_points  # noqa: PLC0415 - slow to import and rarely needed

    return next((entry_point.module for entry_point in entry_points(group=ENTRY_POINT_GROUP, name=name)), None)


def _check_definition(definition: type[Any], name: str) -> str:
    """Check for mistakes that would otherwise surface only in a running cluster, and return the application's name.

    Args:
        definition: An `Application` or a `StateMachine`.
        name: The default name.

    Raises:
        TypeError: The class is invalid.
        ValueError: It cannot take over from an earlier version.
    """
    machine_class = get_state_machine_class(definition)
    application = machine_class()
    for message_type in application.op_type, application.result_type:
        msgspec.msgpack.Decoder(message_type)
    names = [table.name for table in application.tables()]
    if len(set(names)) < len(names):
        raise TypeError(f"the names of tables and topics must be unique, got {', '.join(names)}")
    check_version_history(machine_class)
    return getattr(definition, "name", name)


def _check_single_lineage(newest: type[Any]) -> None:
    """Raise `TypeError` if the module defines a later version that would be ignored."""
    for _, other in inspect.getmembers(sys.modules[newest.__module__], inspect.isclass):
        if not issubclass(other, _DEFINITION_TYPES) or other.__module__ != newest.__module__:
            continue
        if other not in newest.__mro__ and other.version != 1:
            raise TypeError(f"{other.__name__} must be a subclass of the previous version, {newest.__name__}")


@cache_by_class
def load_class(definition: type[Application]) -> App:
    """Return the application that a class defines, without registering it. Its default name is that of its file.

    Raises:
        TypeError: The class is not a valid application.
        ValueError: It cannot take over from an earlier version.
    """
    if not (inspect.isclass(definition) and issubclass(definition, Application)):
        raise TypeError(f"expected a subclass of Application, got {definition!r}")
    path = Path(getattr(sys.modules[definition.__module__], "__file__", None) or definition.__name__.lower())
    name = _check_definition(definition, path.parent.name if path.stem in ("__init__", "state_machine") else path.stem)
    builtin = APPLICATIONS.get(name)
    if builtin is not None and builtin.find_component("state_machine", _DEFINITION_TYPES) is definition:
        return builtin
    return App(name, definition.__module__, str(path), definition)


def find_application(text: str, base_dir: Path = Path()) -> App | None:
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
    name = module = spec = text
    if "/" in text or text.endswith(".py"):
        path = (base_dir / text).resolve()
        name = module = path.stem
        spec = str(path)
        if not path.exists():
            raise ValueError(f"{path} does not exist")
        if str(path.parent) not in sys.path:
            sys.path.append(str(path.parent))
    elif entry_module := _find_entry_point(text):
        module = entry_module
    elif not text.isidentifier() or find_spec(text) is None:
        return None
    file = import_module(module).__file__
    if spec != text and file is not None and not file.startswith(spec):
        raise ValueError(f"{spec} conflicts with the existing Python module {module}; rename it")
    definition = _find_component(module, "state_machine", _DEFINITION_TYPES)
    if definition is None:
        raise ValueError(f"{spec} is not an application: it defines no subclass of Application")
    try:
        app = App(_check_definition(definition, name), module, spec)
        _check_single_lineage(definition)
    except TypeError as error:
        raise ValueError(f"{spec} is not a valid application: {error}") from error
    if APPLICATIONS.setdefault(app.name, app).spec != spec:
        raise ValueError(f"{spec}: application name {app.name} is already in use")
    return APPLICATIONS[app.name]
