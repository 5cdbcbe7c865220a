"""Lookup and lazy loading of applications.

An application is a module or package that defines a state machine and, optionally, a checker model, an operation
generator and a CLI. Each component is identified by its base class. Applications can live outside this package; see
`docs/new-application.md`.
"""

import inspect
import sys
from functools import cache
from importlib import import_module
from importlib.machinery import all_suffixes
from importlib.util import find_spec
from itertools import takewhile
from pathlib import Path
from types import ModuleType
from typing import Any, Final
lazy from importlib.metadata import entry_points

import msgspec

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.common.text_input import expand_path
lazy from paxos_twisted.apps.default_generator import TypeDrivenGenerator
lazy from paxos_twisted.apps.default_model import StateMachineModel
lazy from paxos_twisted.apps.generator import OpGenerator
lazy from paxos_twisted.apps.load_errors import describe_load_error, report_load_errors
lazy from paxos_twisted.apps.model import CheckerModel
lazy from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
lazy from paxos_twisted.statemachine.applications.application import Application
lazy from paxos_twisted.statemachine.applications.fingerprint import is_custom
lazy from paxos_twisted.statemachine.applications.imports import resolve_imports
lazy from paxos_twisted.statemachine.applications.versions import check_version_history
lazy from paxos_twisted.statemachine.stack_budget import NODE_FRAMES_MAX
lazy from paxos_twisted.statemachine.state_machine import StateMachine

BUILTIN_APPS: Final = ("bank", "kv", "chat", "auction")
"""The applications that have a dedicated client program. All others use `paxosclient`."""

ENTRY_POINT_GROUP: Final = "paxos_twisted.applications"
"""The entry point group in which installed packages register application modules."""

SOURCE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of an application file. Compiling it takes about a hundred times as much memory."""


def _get_definition_types() -> tuple[type[Application], type[StateMachine]]:
    """Return the base classes of applications. A constant would import them into every program that lists names."""
    return Application, StateMachine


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
        definition = self._definition or self.find_component("state_machine", _get_definition_types())
        assert definition is not None
        machine_class = get_state_machine_class(definition)
        machine_class.name = self.name
        instance: StateMachine = machine_class()
        return instance

    def resolve_imports(self) -> None:
        """Perform the imports that the state machine postpones. Only a process that runs its commands needs them.

        Raises:
            MissingImportError: One of them has failed.
        """
        definition = self._definition or self.find_component("state_machine", _get_definition_types())
        assert definition is not None
        resolve_imports(definition)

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
    """Return the most derived subclass of `base` in `module` or its `submodule`, or None.

    A class that is merely imported does not count, unless a package has imported it from one of its own modules.
    """
    for name, may_be_imported in ((module, False), (f"{module}.{submodule}", False), (module, True)):
        if name != module and (not hasattr(sys.modules[module], "__path__") or find_spec(name) is None):
            continue
        with report_load_errors(name):
            imported = import_module(name)
        classes = [value for value in vars(imported).values() if inspect.isclass(value)]
        candidates = [
            cls
            for cls in classes
            if issubclass(cls, base)
            and (cls.__module__.startswith(f"{name}.") if may_be_imported else cls.__module__ == name)
        ]
        for candidate in candidates:
            if not any(candidate in other.__mro__[1:] for other in candidates):
                return candidate
    return None


_SUBPACKAGES: Final = sorted(file.parent.name for file in Path(__file__).parent.glob("*/__init__.py"))

APPLICATIONS: Final = {name: App(name, f"{__package__}.{name}", name) for name in (*BUILTIN_APPS, *_SUBPACKAGES)}
"""Applications by name: every subpackage of this package, plus those loaded by `find_application`."""


def _list_entry_points() -> dict[str, str]:
    """Return the module of each installed entry point, by name."""
    return {entry_point.name: entry_point.module for entry_point in entry_points(group=ENTRY_POINT_GROUP)}


def _get_default_name(definition: type[Any]) -> str:
    """Return the name of an application that sets none, which must not depend on how its class was found.

    Nodes may have loaded it through an entry point, a package or a module, while a client has only the class. The name
    is that of the entry point, if there is one, and otherwise that of the outermost package or module that has
    the class.
    """
    parts = definition.__module__.split(".")
    if len(parts) == 1 or not is_custom(definition):
        path = Path(getattr(sys.modules[definition.__module__], "__file__", None) or definition.__name__.lower())
        return path.parent.name if path.stem in ("__init__", "state_machine") else path.stem
    ancestors = [".".join(parts[:length]) for length in range(1, len(parts))]
    providers = [
        *(name for name in ancestors if name in sys.modules and _provides(name, definition)),
        definition.__module__,
    ]
    entry_names = (name for name, module in _list_entry_points().items() if module in providers)
    return next(entry_names, providers[0].rpartition(".")[2])


def _provides(package: str, definition: type[Any]) -> bool:
    """Return whether a package's application is some version of a class."""
    found = _find_component(package, "state_machine", _get_definition_types())
    return found is not None and issubclass(found, definition)


def _check_path(path: Path) -> None:
    """Raise `ValueError` unless Python can import the file or directory."""
    if not path.exists():
        raise ValueError(f"{path} does not exist")
    if (path / "pyproject.toml").exists() and not (path / "__init__.py").exists():
        raise ValueError(f"{path} is a project; install it, and name its entry point or module")
    if not path.is_dir() and not (path.is_file() and path.suffix in all_suffixes()):
        raise ValueError(f"{path} is not a Python file; an application is a directory, or a file that ends in .py")
    module = path.name if path.is_dir() else path.stem
    if "." in module:
        new_name = path.name.replace(module, module.replace(".", "_"), 1)
        raise ValueError(f"{path}: the name of a Python module cannot contain a dot; rename it to {new_name}")
    if path.suffix == ".py" and path.stat().st_size > SOURCE_BYTES_MAX:
        raise ValueError(f"{path}: file exceeds the limit of {SOURCE_BYTES_MAX} bytes")


def _import_file(path: Path) -> ModuleType:
    """Import a file or a package directory by itself, or else as a part of the package that contains it.

    A file that can be imported by itself always is, because the package would change its fingerprint.
    """
    try:
        return _import_from(path.parent, path.stem)
    except ImportError:
        packages = list(takewhile(lambda directory: (directory / "__init__.py").exists(), path.parents))
        if not packages:
            raise
        sys.path.remove(str(path.parent))
        root = packages[-1].parent
        return _import_from(root, ".".join(path.with_suffix("").relative_to(root).parts))


def _import_from(directory: Path, module: str) -> ModuleType:
    if str(directory) not in sys.path:
        sys.path.append(str(directory))
    return import_module(module)


def _is_installed(module: str) -> bool:
    try:
        return all(map(str.isidentifier, module.split("."))) and find_spec(module) is not None
    except ModuleNotFoundError as error:
        if f"{module}.".startswith(f"{error.name}.") or error.name == module:  # Otherwise, a dependency is missing.
            return False
        raise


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
    check_version_history(machine_class)
    application = machine_class()
    for message_type in application.op_type, application.result_type:
        msgspec.msgpack.Decoder(message_type)
    names = [table.name for table in application.tables()]
    if len(set(names)) < len(names):
        raise TypeError(f"the names of tables and topics must be unique, got {', '.join(names)}")
    return getattr(definition, "name", name)


def _check_single_lineage(newest: type[Any]) -> None:
    """Raise `TypeError` if the module defines a later version that would be ignored."""
    for _, other in inspect.getmembers(sys.modules[newest.__module__], inspect.isclass):
        if not issubclass(other, _get_definition_types()) or other.__module__ != newest.__module__:
            continue
        if other not in newest.__mro__ and other.version != 1:
            raise TypeError(f"{other.__name__} must be a subclass of the previous version, {newest.__name__}")


@cache_by_class
def load_class(definition: type[Application]) -> App:
    """Return the application that a class defines, without registering it.

    Raises:
        TypeError: The class is not a valid application.
        ValueError: It cannot take over from an earlier version.
    """
    if not (inspect.isclass(definition) and issubclass(definition, Application)):
        raise TypeError(f"expected a subclass of Application, got {definition!r}")
    path = Path(getattr(sys.modules[definition.__module__], "__file__", None) or definition.__name__.lower())
    name = _check_definition(definition, _get_default_name(definition))
    builtin = APPLICATIONS.get(name)
    if builtin is not None and builtin.find_component("state_machine", _get_definition_types()) is definition:
        return builtin
    return App(name, definition.__module__, str(path), definition)


def find_application(text: str, base_dir: Path = Path()) -> App | None:
    """Load an application and register it in `APPLICATIONS`.

    Args:
        text: The name of a registered application, entry point or installed module, which may contain dots, or the
            path to a Python file or package.
        base_dir: The directory against which a relative path is resolved.

    Returns:
        The application, or None if the name is unknown.

    Raises:
        ValueError: The path does not exist, the module is not a valid application, or its name is already in use.
    """
    if text in APPLICATIONS:
        return APPLICATIONS[text]
    spec = text
    name = ""
    if "/" in text or text.endswith(".py"):
        path = (base_dir / expand_path(text)).resolve()
        spec = str(path)
        _check_path(path)
        with report_load_errors(spec):
            imported = _import_file(path)
        module = imported.__name__
        if imported.__file__ is not None and not str(Path(imported.__file__).resolve()).startswith(spec):
            raise ValueError(
                f"{spec} conflicts with the existing Python module {module}; rename it, or if it is another version "
                "of that module, put its source directory in PYTHONPATH"
            )
    elif module := _list_entry_points().get(text, ""):
        name = text
    else:
        module = text
        with report_load_errors(spec):  # The search imports the packages that contain the module.
            if not _is_installed(module):
                return None
    with report_load_errors(spec):
        import_module(module)
    definition = _find_component(module, "state_machine", _get_definition_types())
    if definition is None:
        is_package = hasattr(sys.modules[module], "__path__")
        hint = f". Import the class in its __init__.py, or name its module, such as {module}.app" if is_package else ""
        raise ValueError(f"{spec} is not an application: it defines no subclass of Application{hint}")
    name = name or (_get_default_name(definition) if "." in module else module)
    try:
        app = App(_check_definition(definition, name), module, spec)
        _check_single_lineage(definition)
    except TypeError as error:
        raise ValueError(f"{spec} is not a valid application: {error}") from error
    except ValueError:
        raise
    except (Exception, SystemExit) as error:  # The application's `__init__` has failed.
        raise describe_load_error(error, spec) from error
    # Loading a snapshot runs the `__post_init__` of each row, which may recurse as deeply as it could in its command.
    sys.setrecursionlimit(max(sys.getrecursionlimit(), NODE_FRAMES_MAX))
    registered = APPLICATIONS.setdefault(app.name, app)
    if registered.find_component("state_machine", _get_definition_types()) is not definition:
        raise ValueError(f"{spec}: application name {app.name} is already in use")
    return APPLICATIONS[app.name]
