"""The base image: a minimal Debian system, built with mmdebstrap and cached outside the repository.

It resembles a freshly installed server with SSH, and the playbooks install everything else. It adds a bytecode cache
for Ansible modules (`SITECUSTOMIZE`).
"""

import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path

from virtual.host import DEBIAN_KEYRING, remove_tree, run, stream
from virtual.plan import CACHE, LOGIN

SUITE = "bookworm"
MIRROR = "http://deb.debian.org/debian"
SECURITY_MIRROR = "http://deb.debian.org/debian-security"

PACKAGES = (
    "ca-certificates",
    "dbus",
    "iproute2",
    "iputils-ping",
    "nftables",
    "openssh-server",
    "procps",
    "python3",
    "python3-apt",
    "python3-venv",
    "sudo",
    "systemd-sysv",
    "usr-is-merged",
)

MERGED_USR = "/usr/share/mmdebstrap/hooks/merged-usr"
"""The mmdebstrap hooks that merge /bin into /usr/bin, as the Debian installer does."""

MASKED = (
    # The consoles are unused, and the timers would take the apt lock or cause disk I/O during measurements.
    "console-getty.service",
    "getty@.service",
    "apt-daily.timer",
    "apt-daily-upgrade.timer",
    "dpkg-db-backup.timer",
    "e2scrub_all.timer",
    "fstrim.timer",
)

COMPILE_ONCE = """\
# Of paxoslab. Ansible sends its modules as a zip file, which Python would compile anew for every task: a quarter of a
# second, on four machines that share the cores of one. Here it keeps the outcome, by the digest of the source.
import hashlib, marshal, os, zipimport

_compile_source = zipimport._compile_source


def _compile_once(path, source):
    place = "/var/cache/compiled-once/" + hashlib.sha256(source).hexdigest()
    try:
        with open(place, "rb") as file:
            return marshal.load(file)
    except (OSError, ValueError, EOFError):
        code = _compile_source(path, source)
    try:
        with open(f"{place}.{os.getpid()}", "wb") as file:
            marshal.dump(code, file)
        os.replace(file.name, place)
    except OSError:
        pass  # only root may write there
    return code


zipimport._compile_source = _compile_once
"""
"""The `sitecustomize` module that the image's Python runs at startup."""

RECIPE = 5
"""Increment this when the build steps change, to invalidate cached images."""


def image_path(suite: str = SUITE, mirror: str = MIRROR) -> Path:
    """Return the image's cache path, which includes a hash of its build inputs."""
    text = "\n".join([str(RECIPE), suite, mirror, *PACKAGES, *MASKED, COMPILE_ONCE])
    return CACHE / f"{suite}-{hashlib.sha256(text.encode()).hexdigest()[:12]}"


def ensure_image(
    say: Callable[[str], object], suite: str = SUITE, mirror: str = MIRROR, security_mirror: str = SECURITY_MIRROR
) -> Path:
    """Return the image path, building the image if needed. Incomplete builds are discarded.

    Raises:
        LabError: mmdebstrap failed, usually because the mirror is unreachable.
    """
    image = image_path(suite, mirror)
    if image.is_dir():
        return image
    CACHE.mkdir(parents=True, exist_ok=True)
    for leftover in CACHE.glob("unfinished-*"):
        remove_tree(leftover)
    say(f"making the machine image {image} (once; about a minute)")
    unfinished = Path(tempfile.mkdtemp(prefix="unfinished-", dir=CACHE))
    try:
        root = unfinished / "root"
        include = ",".join(PACKAGES)
        log = CACHE / "mmdebstrap.log"
        log.unlink(missing_ok=True)
        options = ["--mode=root", "--variant=minbase", f"--hook-dir={MERGED_USR}", f"--include={include}"]
        stream(["mmdebstrap", f"--keyring={DEBIAN_KEYRING}", *options, suite, root, mirror], log)
        _furnish(root, suite, mirror, security_mirror)
        root.rename(image)
    finally:
        remove_tree(unfinished)
    return image


def _furnish(root: Path, suite: str, mirror: str, security_mirror: str) -> None:
    (root / "etc/apt/sources.list").write_text(
        f"deb {mirror} {suite} main\ndeb {mirror} {suite}-updates main\ndeb {security_mirror} {suite}-security main\n"
    )
    (root / "var/cache/compiled-once").mkdir()
    for folder in (root / "etc").glob("python3.*"):
        (folder / "sitecustomize.py").write_text(COMPILE_ONCE)
    for unit in MASKED:
        (root / "etc/systemd/system" / unit).symlink_to("/dev/null")
    # Make the journal persistent, so that it survives power loss.
    (root / "var/log/journal").mkdir(exist_ok=True)
    run("chroot", root, "useradd", "--create-home", "--shell", "/bin/bash", LOGIN)
    sudoers = root / "etc/sudoers.d" / LOGIN
    sudoers.write_text(f"{LOGIN} ALL=(ALL) NOPASSWD: ALL\n")
    sudoers.chmod(0o440)
    # These files must be unique, so they are generated per machine.
    for name in ("etc/machine-id", "var/lib/dbus/machine-id", "etc/hostname"):
        (root / name).unlink(missing_ok=True)
    for path in (root / "etc/ssh").glob("ssh_host_*"):
        path.unlink()
    shutil.rmtree(root / "var/cache/apt/archives", ignore_errors=True)
    os.utime(root / "var/lib/apt/lists", (0, 0))  # Mark the empty package lists as stale.
    (root / "var/cache/apt/archives/partial").mkdir(parents=True)
    run("chroot", root, "chown", "_apt:root", "/var/cache/apt/archives/partial")
    os.sync()


def remove_images(say: Callable[[str], object]) -> None:
    """Remove all cached images."""
    if CACHE.is_dir():
        remove_tree(CACHE)
        say(f"{CACHE} is removed")
