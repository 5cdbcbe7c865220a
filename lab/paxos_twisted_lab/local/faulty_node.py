"""Launcher for a node that emulates a future version, has an injected fault or runs custom Paxos roles.

    python -m paxos_twisted_lab.local.faulty_node VERSIONS_AHEAD FAULT ROLES_FILE ARGUMENT…

FAULT is a key of `INJECTORS`. Both it and ROLES_FILE may be empty.
"""

# ruff: noqa: PLC0415 - storage reads the format version when it is imported, so `emulate_future_version` must run first

import runpy
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from paxos_twisted.common.text_input import FileError
from paxos_twisted_lab.harness.faults import CLOCK_SKEW, DISK_FULL
from paxos_twisted_lab.local.next_version import emulate_future_version
from paxos_twisted_lab.roles.adapters import install
from paxos_twisted_lab.roles.loader import RoleError, load_roles
from paxos_twisted_lab.user_code.script import read_script

CLOCK_SKEW_S: Final = 3600

SLOW_DISK: Final = "slow"
WRITE_DELAY_MS: Final = 25


def _inject_clock_skew() -> None:
    """Move the wall clock forward by `CLOCK_SKEW_S`."""
    real_time, real_time_ns = time.time, time.time_ns
    time.time = lambda: real_time() + CLOCK_SKEW_S
    time.time_ns = lambda: real_time_ns() + CLOCK_SKEW_S * 10**9


def _inject_disk_full() -> None:
    """Make the disk report no free space."""
    from paxos_twisted.storage import directory

    directory.get_free_bytes = lambda path: 0


def _inject_slow_disk() -> None:
    """Delay each log write by `WRITE_DELAY_MS`."""
    from paxos_twisted.storage.sqlite_store import SqliteStore

    write = SqliteStore._write

    def delayed_write(self: SqliteStore, transaction: Any) -> None:
        time.sleep(WRITE_DELAY_MS / 1000)
        write(self, transaction)

    SqliteStore._write = delayed_write  # type: ignore[method-assign]


INJECTORS: Final[Mapping[str, Callable[[], None]]] = {
    CLOCK_SKEW: _inject_clock_skew,
    DISK_FULL: _inject_disk_full,
    SLOW_DISK: _inject_slow_disk,
}


def main() -> None:
    """Apply the requested patches, then run the node."""
    if versions_ahead := int(sys.argv.pop(1)):
        emulate_future_version(versions_ahead)
    if fault_kind := sys.argv.pop(1):
        INJECTORS[fault_kind]()
    if roles_file := sys.argv.pop(1):
        try:
            install(load_roles(read_script(Path(roles_file))), setattr)
        except (FileError, RoleError) as error:
            sys.exit(f"error: {error}")
    runpy.run_module("paxos_twisted.server", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
