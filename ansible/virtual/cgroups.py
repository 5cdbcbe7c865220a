"""Per-machine cgroups for hosts that do not run systemd.

Without them, nspawn would put the services of all machines in the same cgroups. Each machine's systemd tracks a service
by the processes in its cgroup, and would also count those of other machines.
"""

import os
import time
from pathlib import Path

from virtual.plan import LabError, Machine

EXIT_TIMEOUT_S = 180.0
"""Maximum time for killed processes to exit. This usually takes milliseconds, but far longer on a busy host."""


def enter(machine: Machine) -> None:
    """Move this process, and thus its future children, into the machine's cgroups."""
    for hierarchy in _hierarchies():
        group = hierarchy / machine.unit
        group.mkdir(exist_ok=True)
        (group / "cgroup.procs").write_text(f"{os.getpid()}\n")


def remove(machine: Machine) -> None:
    """Remove the machine's cgroups, retrying while its killed processes exit.

    Raises:
        LabError: A cgroup is still in use after the timeout.
    """
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    while groups := list_groups(machine):
        try:
            for group in groups:
                for directory, _, _ in os.walk(group, topdown=False):
                    os.rmdir(directory)
        except OSError as error:
            if time.monotonic() > deadline:
                raise LabError(f"{error.filename} is still in use") from error
            time.sleep(0.02)


def list_groups(machine: Machine) -> list[Path]:
    """Return the machine's existing cgroups."""
    return [group for hierarchy in _hierarchies() if (group := hierarchy / machine.unit).is_dir()]


def _hierarchies() -> list[Path]:
    """Return the mount points of the cgroup v2 hierarchy and the v1 `name=systemd` hierarchy."""
    mount_points = []
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        fields, _, filesystem = line.partition(" - ")
        name, _, options = filesystem.split(" ", 2)
        if name == "cgroup2" or (name == "cgroup" and "name=systemd" in options.split()[-1].split(",")):
            mount_points.append(Path(fields.split()[4]))
    return mount_points
