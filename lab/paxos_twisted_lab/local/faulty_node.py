"""`python -m paxos_twisted_lab.local.faulty_node AHEAD HARM ARGUMENT…`: a node that is so many versions ahead, or has
something wrong about it. HARM may be empty."""

import runpy
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from paxos_twisted_lab.faults import CLOCK, FULL
from paxos_twisted_lab.next_version import pretend

AHEAD_S: Final = 3600

SLOW: Final = "slow"
SLOW_MS: Final = 25


def _clock() -> None:
    """The date is an hour ahead."""
    date, date_ns = time.time, time.time_ns
    time.time = lambda: date() + AHEAD_S
    time.time_ns = lambda: date_ns() + AHEAD_S * 10**9


def _full() -> None:
    """There is no room on the disk."""
    from paxos_twisted.storage import directory  # noqa: PLC0415

    directory.free_bytes_at = lambda path: 0


def _slow() -> None:
    """Each write to the log takes SLOW_MS longer."""
    from paxos_twisted.storage.sqlite_store import SqliteStore  # noqa: PLC0415

    write = SqliteStore._write

    def slowly(self: SqliteStore, transaction: Any) -> None:
        time.sleep(SLOW_MS / 1000)
        write(self, transaction)

    SqliteStore._write = slowly  # type: ignore[method-assign]


HARMS: Final[Mapping[str, Callable[[], None]]] = {CLOCK: _clock, FULL: _full, SLOW: _slow}


def main() -> None:
    """Do the harm, then become the node."""
    if ahead := int(sys.argv.pop(1)):
        pretend(ahead)
    if harm := sys.argv.pop(1):
        HARMS[harm]()
    runpy.run_module("paxos_twisted.server", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
