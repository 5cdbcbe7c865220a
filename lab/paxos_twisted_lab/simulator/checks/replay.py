"""A replay of a custom application's log in another process, which reveals a dependence on the process.

Simulated replicas share one interpreter. They therefore agree on the order of a set, the time zone and everything else
that real nodes do not agree on. The reference model records what each command did, and a `ReplayProcess`, whose
settings are deliberately different, repeats the commands and compares.
"""

import atexit
import locale
import os
import subprocess
import sys
import time
import warnings
from pathlib import Path
from typing import Any, Final

import msgspec

from paxos_twisted_lab.simulator.checks.replay_worker import WORKER_VARIABLE, Job, Step, Verdict

_INHERITED_VARIABLES: Final = (
    "PATH",
    "LD_LIBRARY_PATH",
    "DYLD_",
    "SYSTEMROOT",
    "PYTHONHOME",
    "PYTHONDONTWRITEBYTECODE",
)
"""Prefixes of the environment variables without which Python might not start."""


class ReplayProcess:
    """A worker for one class. It starts at once, so that it imports the class while the simulation runs."""

    def __init__(self, definition: type) -> None:
        self.definition = definition
        self.owner_pid = os.getpid()
        module = sys.modules[definition.__module__]
        arguments = [definition.__module__, definition.__qualname__, getattr(module, "__file__", None) or ""]
        self._process = subprocess.Popen(
            [sys.executable, "-m", "paxos_twisted_lab.simulator.checks.replay_worker", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd=Path(sys.executable).anchor,
            env=_make_environment(),
        )

    def replay(self, job: Job) -> Verdict:
        """Return the outcome of repeating a journal."""
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdin.write(msgspec.json.encode(job) + b"\n")
            process.stdin.flush()
            return msgspec.json.decode(process.stdout.readline(), type=Verdict)
        except OSError, msgspec.DecodeError:
            return Verdict(import_error="the process has exited")

    def stop(self) -> None:
        """End the process, unless it belongs to the process from which this one was forked."""
        if self.owner_pid == os.getpid():
            self._process.kill()
            self._process.communicate()


_workers: list[ReplayProcess] = []
"""The latest worker. Starting one takes a quarter of a second, so consecutive tests of a class share it."""


def get_replay_process(definition: type) -> ReplayProcess:
    """Return a running worker for a class."""
    if not _workers or (_workers[0].definition, _workers[0].owner_pid) != (definition, os.getpid()):
        _stop_workers()
        _workers.append(ReplayProcess(definition))
    return _workers[0]


@atexit.register
def _stop_workers() -> None:
    while _workers:
        _workers.pop().stop()


def find_process_dependence(definition: Any, steps: list[Step]) -> str:
    """Describe the first step that has another effect in another process, or return "" if there is none."""
    verdict = get_replay_process(definition).replay(Job(steps))
    if verdict.import_error:
        warnings.warn(
            f"{definition.__qualname__} was not checked for a dependence on the process, because another process "
            f"cannot import it: {verdict.import_error}",
            stacklevel=2,
        )
    return verdict.difference and (
        f"{verdict.difference}. A method must not depend on the order of a set, hash(), id(), the time zone, "
        "the locale, the environment, the working directory or a global variable"
    )


def _make_environment() -> dict[str, str]:
    """Return an environment in which as many settings as possible differ from this process's."""
    environment = {name: value for name, value in os.environ.items() if name.startswith(_INHERITED_VARIABLES)}
    is_utf8 = locale.getpreferredencoding(do_setlocale=False).lower() == "utf-8"
    return environment | {
        WORKER_VARIABLE: "1",
        "PYTHONPATH": os.pathsep.join(os.path.abspath(entry) for entry in sys.path),
        "PYTHONHASHSEED": "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1",
        "PYTHONINTMAXSTRDIGITS": "0" if sys.get_int_max_str_digits() else "4300",
        "TZ": "WEST+11:15" if time.timezone < 0 else "EAST-13:45",
        "LC_ALL": "C" if is_utf8 else "C.UTF-8",
        "PYTHONUTF8": "0",
        "PYTHONCOERCECLOCALE": "0",
    }
