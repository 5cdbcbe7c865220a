"""The journal of a custom application's commands, and the process that repeats it. See `replay`.

This module imports little, because each test module waits for the process to start.
"""

import importlib
import importlib.util
import os
import sys
from functools import reduce
from typing import Any, Final

import msgspec

from paxos_twisted.protocol.json_lines import to_json_line
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.tables.table import ABSENT

WORKER_VARIABLE: Final = "PAXOS_REPLAY_WORKER"
"""Set in the worker. A module that runs a test cluster when it is imported would otherwise start workers forever."""

DESCRIPTION_CHARACTERS_MAX: Final = 400


class Epoch(msgspec.Struct, tag=True):
    """The start of the cluster, or a change of its format or application version."""

    format: int
    version: int
    effects: bytes
    """All rows afterward, or nothing if the version is the same."""


class Call(msgspec.Struct, tag=True):
    """A command."""

    slot: int
    op: bytes
    client: int
    user: str
    time_ms: int
    effects: bytes
    """Its result, and the rows that it has written."""


Step = Epoch | Call


class Job(msgspec.Struct):
    """A journal to repeat."""

    steps: list[Step]


class Verdict(msgspec.Struct):
    """The outcome of a `Job`."""

    difference: str = ""
    import_error: str = ""


def encode_effects(application: StateMachine, result: Any) -> bytes:
    """Encode the result and the writes of the command that an unreplicated `Application` has just run."""
    undo_log = next(iter(application.tables())).undo_log or []
    rows = {(table.name, key): table.get(key, ABSENT) for table, key, _ in undo_log}
    # The order of the writes is not part of the state, so a loop over a set may write the rows in any order.
    written = [(*place, "deleted" if rows[place] is ABSENT else rows[place]) for place in sorted(rows)]
    return msgspec.msgpack.encode({"result": result, "rows": written})


def encode_rows(application: StateMachine) -> bytes:
    """Encode all rows of an application."""
    rows = [(table.name, key, row) for table in application.tables() for key, row in table.items()]
    return msgspec.msgpack.encode({"rows": rows})


def find_difference(newest: type[StateMachine], steps: list[Step]) -> str:
    """Repeat a journal, and describe the first step whose effects differ, or return ""."""
    application: Any = newest()
    application.name = newest.__name__
    installed = get_installed_versions(application)
    versions = {version.number: version for version in installed.supported}
    for index, step in enumerate(steps):
        try:
            if isinstance(step, Epoch):
                name = "on_upgrade" if index else "__init__"
                previous_version = application.version
                application.format = step.format
                application = installed.switch(application, versions[step.version])
                if index and step.version > previous_version:
                    application.on_upgrade(previous_version)
                effects = step.effects and encode_rows(application)
            else:
                op = msgspec.msgpack.decode(step.op, type=application.op_type)
                name = f"the command in slot {step.slot}, {application.describe(op)},"
                application.time_ms = step.time_ms
                application.get_user_name = lambda user_id, user=step.user: user
                effects = encode_effects(application, application.apply(op, step.client))
        except Exception as error:
            return f"{name} raises {error!r} in another process"
        if effects != step.effects:
            return f"{name} has other effects in another process: {_compare(step.effects, effects)}"
    return ""


def _compare(here: bytes, there: bytes) -> str:
    """Describe the first result or row in which two encoded effects differ."""
    parts = []
    for effects in (here, there):
        decoded = msgspec.msgpack.decode(effects, type=dict[str, msgspec.Raw])
        rows = msgspec.msgpack.decode(decoded["rows"], type=list[msgspec.Raw])
        parts.append([("result", decoded.get("result")), *(("row", row) for row in rows), ("no row", None)])
    pair = next(pair for pair in zip(*parts, strict=False) if pair[0] != pair[1])
    first, second = (kind if raw is None else f"the {kind} {_format(raw)}" for kind, raw in pair)
    return f"{first} here, but {second} there"


def _format(raw: msgspec.Raw) -> str:
    return to_json_line(bytes(raw)).decode().strip()[:DESCRIPTION_CHARACTERS_MAX]


def import_class(module_name: str, qualified_name: str, file: str) -> Any:
    """Import a class by the name of its module, or else from its file, as pytest may have done."""
    if module_name == "__main__" or "<locals>" in qualified_name:
        raise ImportError("it is defined in a script or inside a function; move it to the top level of a module")
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError:
        if (spec := importlib.util.spec_from_file_location(module_name, file)) is None or spec.loader is None:
            raise
        module = sys.modules[module_name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
    if module.__file__ != file and not os.path.samefile(module.__file__ or "", file):
        raise ImportError(f"the name {module_name} leads to {module.__file__}")
    return reduce(getattr, qualified_name.split("."), module)


def main() -> None:
    """Answer each line of standard input, which is a `Job`, with a `Verdict`."""
    replies = os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(2, 1)  # The application may print.
    newest = None
    import_error = ""
    try:
        newest = get_state_machine_class(import_class(*sys.argv[1:]))
        get_installed_versions(newest())
    except BaseException as error:  # Importing a module can do anything, including `pytest.skip` and `sys.exit`.
        import_error = f"{type(error).__name__}: {error}"
    for line in sys.stdin.buffer:
        steps = msgspec.json.decode(line, type=Job).steps
        difference = "" if newest is None or import_error else find_difference(newest, steps)
        replies.write(msgspec.json.encode(Verdict(difference, import_error)) + b"\n")


if __name__ == "__main__":
    main()
