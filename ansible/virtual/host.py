"""Prerequisite checks, subprocesses, locking and mounts on the lab's host."""

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from virtual.plan import RUN, LabError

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


def demand(*, root: bool = True) -> None:
    """Check that this host can run the lab.

    Raises:
        LabError: The host is not Linux, or privileges or packages are missing.
    """
    if sys.platform != "linux":
        raise LabError("the virtual lab needs Linux (namespaces, nspawn); on other systems use real machines")
    problems = []
    if root and os.geteuid() != 0:
        problems.append(f"it needs root, for namespaces, mounts and firewall rules; type: sudo {' '.join(sys.argv)}")
    if missing := missing_packages():
        problems.append(
            f"these Debian packages are missing: {' '.join(missing)}; "
            f"type: sudo apt-get install --no-install-recommends {' '.join(missing)}"
        )
    if root and not problems and not may_make_namespaces():
        problems.append(
            "this machine does not let root make namespaces (is it a container?); use a real or a virtual machine"
        )
    if problems:
        raise LabError("\n".join(problems))


def missing_packages() -> list[str]:
    """Return the Debian packages that the lab needs and this host lacks."""
    missing = {package for command, package in PACKAGES.items() if not find(command)}
    if not DEBIAN_KEYRING.exists():
        missing.add("debian-archive-keyring")
    return sorted(missing)


def install_packages() -> None:
    """Install the missing packages, if running as root on a host with apt."""
    missing = missing_packages()
    if missing and os.geteuid() == 0 and find("apt-get"):
        print(f"Installing {' '.join(missing)} ...", flush=True)
        run("apt-get", "update")
        run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "--yes", "--no-install-recommends", *missing)


def may_make_namespaces() -> bool:
    """Return whether this process can create namespaces, which root in a container usually cannot."""
    return subprocess.run(["unshare", "--mount", "--net", "true"], capture_output=True, check=False).returncode == 0


def find(command: str) -> str | None:
    """Return the path of a command, also searching sbin directories that PATH may omit."""
    return shutil.which(command, path=os.environ.get("PATH", "") + ":/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin")


def has_systemd() -> bool:
    """Return whether the host runs systemd, which then manages the cgroups."""
    return Path("/run/systemd/system").is_dir()


def run(*command: str | Path, text: str | None = None, check: bool = True) -> str:
    """Run a command and return its standard output.

    Raises:
        LabError: The command failed and `check` is true. The message includes the end of its output.
    """
    words = [str(word) for word in command]
    words[0] = find(words[0]) or words[0]
    done = subprocess.run(words, input=text, text=True, capture_output=True, check=False)
    if check and done.returncode:
        said = (done.stderr or done.stdout).strip().splitlines()[-5:]
        raise LabError(f"{' '.join(map(str, command))} failed with {done.returncode}: {' | '.join(said)}")
    return done.stdout


def stream(command: Sequence[str | Path], log: Path) -> None:
    """Run a command and append its output to `log`.

    Raises:
        LabError: The command failed.
    """
    words = [str(word) for word in command]
    words[0] = find(words[0]) or words[0]
    with log.open("ab") as file:
        code = subprocess.run(words, stdin=subprocess.DEVNULL, stdout=file, stderr=file, check=False).returncode
    if code:
        lines = log.read_text(errors="replace").splitlines()[-5:]
        raise LabError(f"{words[0]} failed with {code}; {log} ends with:\n  " + "\n  ".join(lines))


@contextmanager
def exclusive() -> Iterator[None]:
    """Hold the host-wide lock that serializes `up` and `down`.

    Raises:
        LabError: Another process holds the lock.
    """
    RUN.mkdir(mode=0o755, parents=True, exist_ok=True)
    with (RUN / "lock").open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise LabError("another paxoslab is at work; wait for it to end") from None
        yield


def mounts_below(folder: Path) -> list[Path]:
    """Return the mount points at or below a directory, deepest first."""
    found = []
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        point = Path(line.split()[4].encode().decode("unicode_escape"))
        if point == folder or folder in point.parents:
            found.append(point)
    return sorted(found, key=lambda point: len(point.parts), reverse=True)


def unmount_below(folder: Path) -> None:
    """Unmount everything at or below a directory."""
    for point in mounts_below(folder):
        run("umount", "--lazy", point, check=False)


def remove_tree(folder: Path) -> None:
    """Unmount everything under a directory, then delete it.

    Raises:
        LabError: A mount remains. Nothing is deleted in that case.
    """
    unmount_below(folder)
    left = mounts_below(folder)
    if left:
        raise LabError(f"{left[0]} cannot be unmounted; is a shell standing in it? (fuser -m {left[0]})")
    if folder.exists():
        shutil.rmtree(folder)
