"""Prerequisite checks, subprocesses, locking and mounts on the lab's host."""

import fcntl
import itertools
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from virtual.plan import RUN_DIR, LabError

PACKAGES = {
    "systemd-nspawn": "systemd-container",
    "mmdebstrap": "mmdebstrap",
    "ip": "iproute2",
    "nft": "nftables",
    "ssh": "openssh-client",
    "ssh-keygen": "openssh-client",
    "mkfs.ext4": "e2fsprogs",
    "mount": "mount",
}
"""Required commands and the Debian packages that provide them."""

DEBIAN_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
"""The keys that sign the image's packages. Ubuntu neither installs nor trusts them by default."""

APT_LOCK_TIMEOUT_S = 600
"""How long to wait for apt, which unattended-upgrades can occupy for minutes after a boot."""

APT_RETRY_DELAY_S = 2
APT_LOCK_ERROR = re.compile(r"Could not get lock|locked by another process")


def check_prerequisites(*, root: bool = True) -> None:
    """Check that this host can run the lab.

    Raises:
        LabError: The host is not Linux, or privileges or packages are missing.
    """
    if sys.platform != "linux":
        raise LabError("the virtual lab needs Linux (namespaces, nspawn); on other systems use real machines")
    problems = []
    if root and os.geteuid() != 0:
        problems.append(f"root is required for namespaces, mounts and firewall rules; run: sudo {' '.join(sys.argv)}")
    if missing := missing_packages():
        problems.append(
            f"these Debian packages are missing: {' '.join(missing)}; "
            f"run: sudo apt-get install --no-install-recommends {' '.join(missing)}"
        )
    if root and not problems and not can_create_namespaces():
        problems.append("cannot create namespaces (is this host a container?); use a physical or virtual machine")
    if problems:
        raise LabError("\n".join(problems))


def missing_packages() -> list[str]:
    """Return the Debian packages that the lab needs and this host lacks."""
    missing = {package for command, package in PACKAGES.items() if not find_command(command)}
    if not DEBIAN_KEYRING.exists():
        missing.add("debian-archive-keyring")
    return sorted(missing)


def install_packages() -> None:
    """Install the missing packages, if running as root on a host with apt."""
    missing = missing_packages()
    if missing and os.geteuid() == 0 and find_command("apt-get"):
        print(f"Installing {' '.join(missing)} ...", flush=True)
        run_apt("update")
        run_apt("install", "--yes", "--no-install-recommends", *missing)


def run_apt(*arguments: str) -> None:
    """Run apt-get, and repeat it while another program holds one of its locks.

    apt's own `DPkg::Lock::Timeout` is not enough, because it does not cover the lock of the package lists.

    Raises:
        LabError: apt-get failed for another reason, or the lock was not released in time.
    """
    deadline = time.monotonic() + APT_LOCK_TIMEOUT_S
    for attempt in itertools.count():
        try:
            # apt translates its messages.
            run("env", "LC_ALL=C", "DEBIAN_FRONTEND=noninteractive", "apt-get", *arguments)
        except LabError as error:
            if not APT_LOCK_ERROR.search(str(error)) or time.monotonic() >= deadline:
                raise
        else:
            return
        if not attempt:
            print(f"Waiting for another program to finish with apt (up to {APT_LOCK_TIMEOUT_S} s) ...", flush=True)
        time.sleep(APT_RETRY_DELAY_S)


def can_create_namespaces() -> bool:
    """Return whether this process can create namespaces, which root in a container usually cannot."""
    return subprocess.run(["unshare", "--mount", "--net", "true"], capture_output=True, check=False).returncode == 0


def find_command(command: str) -> str | None:
    """Return the path of a command, also searching sbin directories that PATH may omit."""
    return shutil.which(command, path=os.environ.get("PATH", "") + ":/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin")


def has_systemd() -> bool:
    """Return whether the host runs systemd, which then manages the cgroups."""
    return Path("/run/systemd/system").is_dir()


def run(*command: str | Path, stdin: str | None = None, check: bool = True) -> str:
    """Run a command and return its standard output.

    Raises:
        LabError: The command failed and `check` is true. The message includes the end of its output.
    """
    argv = [str(argument) for argument in command]
    argv[0] = find_command(argv[0]) or argv[0]
    result = subprocess.run(argv, input=stdin, text=True, capture_output=True, check=False)
    if check and result.returncode:
        last_lines = (result.stderr or result.stdout).strip().splitlines()[-5:]
        raise LabError(f"{' '.join(map(str, command))} failed with {result.returncode}: {' | '.join(last_lines)}")
    return result.stdout


def run_logged(command: Sequence[str | Path], log: Path) -> None:
    """Run a command and append its output to `log`.

    Raises:
        LabError: The command failed.
    """
    argv = [str(argument) for argument in command]
    argv[0] = find_command(argv[0]) or argv[0]
    with log.open("ab") as file:
        code = subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file, check=False).returncode
    if code:
        lines = log.read_text(errors="replace").splitlines()[-5:]
        raise LabError(f"{argv[0]} failed with {code}; {log} ends with:\n  " + "\n  ".join(lines))


@contextmanager
def exclusive_lock() -> Iterator[None]:
    """Hold the host-wide lock that serializes `up` and `down`, after waiting for it if necessary."""
    # The file is outside RUN_DIR. `down` removes that, and a waiting process would then lock a deleted file.
    with RUN_DIR.with_suffix(".lock").open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print("paxoslab: waiting for another paxoslab to finish", file=sys.stderr)
            fcntl.flock(file, fcntl.LOCK_EX)
        RUN_DIR.mkdir(mode=0o755, exist_ok=True)
        yield


def mounts_below(directory: Path) -> list[Path]:
    """Return the mount points at or below a directory, deepest first."""
    mount_points = []
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        mount_point = Path(line.split()[4].encode().decode("unicode_escape"))
        if mount_point == directory or directory in mount_point.parents:
            mount_points.append(mount_point)
    return sorted(mount_points, key=lambda mount_point: len(mount_point.parts), reverse=True)


def unmount_below(directory: Path) -> None:
    """Unmount everything at or below a directory."""
    for mount_point in mounts_below(directory):
        run("umount", "--lazy", mount_point, check=False)


def remove_tree(directory: Path) -> None:
    """Unmount everything under a directory, then delete it.

    Raises:
        LabError: A mount remains. Nothing is deleted in that case.
    """
    unmount_below(directory)
    remaining = mounts_below(directory)
    if remaining:
        raise LabError(f"{remaining[0]} cannot be unmounted; check for processes using it (fuser -m {remaining[0]})")
    if directory.exists():
        shutil.rmtree(directory)
