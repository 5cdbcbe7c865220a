"""The process that kills a job before its lease can expire, whatever becomes of the program that holds the lock.

That program cannot be trusted with this. After SIGKILL or SIGSTOP, it would renew nothing, and its job would continue
beside the next holder. The watchdog therefore leads the job's process group, and reads deadlines from its standard
input. When the latest one passes, it kills the group, including itself.
"""

import os
import select
import signal
import struct
from typing import Final

from paxos_twisted_client.adapters.clock import lease_clock_ns

DEADLINE: Final = struct.Struct("q")
"""A time on the lease clock, in nanoseconds."""

CHECK_INTERVAL_S: Final = 0.1
"""The longest sleep. A timeout does not count a system suspend."""

_STDIN: Final = 0
_STDOUT: Final = 1


def main() -> None:
    """Run the watchdog. It reports that it is ready by closing its standard output."""
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:  # Those are meant for the job.
        signal.signal(number, signal.SIG_IGN)
    os.close(_STDOUT)
    deadline_ns = _read_deadline()
    inputs = [_STDIN]
    while deadline_ns is not None:
        remaining_s = (deadline_ns - lease_clock_ns()) / 1e9
        if select.select(inputs, [], [], max(0, min(remaining_s, CHECK_INTERVAL_S)))[0]:
            if (next_deadline_ns := _read_deadline()) is not None:
                deadline_ns = next_deadline_ns
            else:  # The holder has died. The job may use the rest of the lease to clean up.
                inputs.clear()
                os.killpg(0, signal.SIGTERM)
        elif remaining_s <= 0:
            break
    os.killpg(0, signal.SIGKILL)


def _read_deadline() -> int | None:
    data = os.read(_STDIN, DEADLINE.size)
    return DEADLINE.unpack(data)[0] if data else None


if __name__ == "__main__":
    main()
