"""Timing of the client programs and of the operator's commands, from launch to exit."""

import resource
import shlex
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.features.worker import Cost, read_cpu_s
from benchmarks.systems.daemons import run_program
from benchmarks.systems.paxos_cluster import PaxosTwisted

CUSTOM: Final = str(Path(__file__).with_name("application.py"))
CUSTOM_CLIENT: Final = f"paxosclient {shlex.quote(CUSTOM)}"
ROWS_PER_COMMAND: Final = 1000
SECONDS_MAX: Final = 300.0


class Shell:
    """A runner of the programs that belong to a cluster's checkout, in that cluster's directory."""

    def __init__(self, system: PaxosTwisted) -> None:
        self._system = system
        self._directory = system.cluster.config_path.parent
        self._rows = 0

    def time(self, command: str, text: str = "") -> Cost:
        """Run a command, with `text` as its input. It may redirect its output."""
        pids = self._system.pids()

        def read_clocks() -> Cost:
            children = resource.getrusage(resource.RUSAGE_CHILDREN)
            return Cost(time.perf_counter(), read_cpu_s(pids), children.ru_utime + children.ru_stime)

        (self._directory / "input").write_text(text, encoding="utf-8")
        programs = shlex.quote(str(Path(self._system.python[0]).parent))
        script = f"cd {shlex.quote(str(self._directory))} && PATH={programs}:$PATH && exec {command} < input"
        before = read_clocks()
        run_program(["sh", "-c", script], SECONDS_MAX)
        return Cost(*(end - start for start, end in zip(before, read_clocks(), strict=True)))

    def fill(self, rows: int) -> None:
        """Give the custom application this many items, and save them as the files `backup` and `export`."""
        if rows != self._rows:
            starts = range(0, rows, ROWS_PER_COMMAND)
            self.time(CUSTOM_CLIENT, "".join(f"store {at} {min(rows - at, ROWS_PER_COMMAND)}\n" for at in starts))
            self.back_up()
            self.time("paxosctl export backup > export")
            self._rows = rows

    def back_up(self) -> Cost:
        """Replace the file `backup`."""
        (self._directory / "backup").unlink(missing_ok=True)
        return self.time("paxosctl backup backup")

    def restore(self, file: str) -> Cost:
        """Restore a file into one node of another cluster."""
        target = self._directory / "restored"
        shutil.rmtree(target, ignore_errors=True)
        self._system.create_config(target)
        shutil.rmtree(target / "data")
        return self.time(f"paxosctl restore {file} 1 --config restored/cluster.yml")

    def record_history(self, operations: int, keys: int) -> None:
        """Record the file `history` with 16 clients of the key-value store."""
        (self._directory / "history").unlink(missing_ok=True)
        self.time(f"kvclient --bench --clients 16 -n {max(operations // 16, 1)} --keys {keys} --history history")


Program = Callable[[Shell, int], Cost]
"""Prepares an input of the given size, and times one run."""


def make_piped(program: str, line: str) -> Program:
    """Return a program that reads the same command several times from its input."""
    return lambda shell, lines: shell.time(program, f"{line}\n" * lines)


def make_fixed(command: str) -> Program:
    """Return a program whose arguments may include `{size}`."""
    return lambda shell, size: shell.time(command.replace("{size}", str(size)))


def make_stateful(run: Callable[[Shell], Cost]) -> Program:
    """Return a program whose size is the number of rows in the cluster."""

    def fill_and_run(shell: Shell, rows: int) -> Cost:
        shell.fill(rows)
        return run(shell)

    return fill_and_run


def make_checker(keys: int) -> Program:
    """Return a program that checks a history on this many keys."""

    def record_and_check(shell: Shell, operations: int) -> Cost:
        shell.record_history(operations, keys)
        return shell.time("paxosctl check-history --initial-state any history")

    return record_and_check
