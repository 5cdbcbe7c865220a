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

from virtual.host import DEBIAN_KEYRING, remove_tree, run, run_logged
from virtual.plan import CACHE_DIR, LOGIN_USER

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

MERGED_USR_HOOKS = "/usr/share/mmdebstrap/hooks/merged-usr"
"""The mmdebstrap hooks that merge /bin into /usr/bin, as the Debian installer does."""

MASKED_UNITS = (
    # The consoles are unused, and the timers would take the apt lock or cause disk I/O during measurements.
    "console-getty.service",
    "getty@.service",
    "apt-daily.timer",
    "apt-daily-upgrade.timer",
    "dpkg-db-backup.timer",
    "e2scrub_all.timer",
    "fstrim.timer",
)

SITECUSTOMIZE = """\
# Installed by paxoslab. Ansible sends modules as a zip file, which Python recompiles for every task at a cost of about
# 0.25 s per machine. Cache the bytecode by the hash of the source.
import hashlib, marshal, os, zipimport

_compile_source = zipimport._compile_source


def _compile_once(path, source):
    cache_path = "/var/cache/compiled-once/" + hashlib.sha256(source).hexdigest()
    try:
        with open(cache_path, "rb") as file:
            return marshal.load(file)
    except (OSError, ValueError, EOFError):
        code = _compile_source(path, source)
    try:
        with open(f"{cache_path}.{os.getpid()}", "wb") as file:
            marshal.dump(code, file)
        os.replace(file.name, cache_path)
    except OSError:
        pass  # The cache is writable only by root.
    return code


zipimport._compile_source = _compile_once
"""
"""The `sitecustomize` module that the image's Python runs at startup."""

IMAGE_VERSION = 5
"""Increment this when the build steps change, to invalidate cached images."""


def image_path(suite: str = SUITE, mirror: str = MIRROR) -> Path:
    """Return the image's cache path, which includes a hash of its build inputs."""
    text = "\n".join([str(IMAGE_VERSION), suite, mirror, *PACKAGES, *MASKED_UNITS, SITECUSTOMIZE])
    return CACHE_DIR / f"{suite}-{hashlib.sha256(text.encode()).hexdigest()[:12]}"


def ensure_image(
    report: Callable[[str], object], suite: str = SUITE, mirror: str = MIRROR, security_mirror: str = SECURITY_MIRROR
) -> Path:
    """Return the image path, building the image if needed. Incomplete builds are discarded.

    Raises:
        LabError: mmdebstrap failed, usually because the mirror is unreachable.
    """
    image = image_path(suite, mirror)
    if image.is_dir():
        return image
    CACHE_DIR.mkdir(parents=True, exist_ok=True)
    for leftover in CACHE_DIR.glob("unfinished-*"):
        remove_tree(leftover)
    report(f"building the machine image {image} (once; about a minute)")
    temp_dir = Path(tempfile.mkdtemp(prefix="unfinished-", dir=CACHE_DIR))
    try:
        root = temp_dir / "root"
        include = ",".join(name for name in PACKAGES if (suite, name) != ("bullseye", "usr-is-merged"))
        log = CACHE_DIR / "mmdebstrap.log"
        log.unlink(missing_ok=True)
        options = ["--mode=root", "--variant=minbase", f"--include={include}"]
        options += [f"--hook-dir={MERGED_USR_HOOKS}"] if "usr-is-merged" in include else []
        run_logged(["mmdebstrap", f"--keyring={DEBIAN_KEYRING}", *options, suite, root, mirror], log)
        _customize(root, suite, mirror, security_mirror)
        root.rename(image)
    finally:
        remove_tree(temp_dir)
    return image


def _customize(root: Path, suite: str, mirror: str, security_mirror: str) -> None:
    (root / "etc/apt/sources.list").write_text(
        f"deb {mirror} {suite} main\ndeb {mirror} {suite}-updates main\ndeb {security_mirror} {suite}-security main\n"
    )
    (root / "var/cache/compiled-once").mkdir()
    for directory in (root / "etc").glob("python3.*"):
        (directory / "sitecustomize.py").write_text(SITECUSTOMIZE)
    for unit in MASKED_UNITS:
        (root / "etc/systemd/system" / unit).symlink_to("/dev/null")
    # Make the journal persistent, so that it survives power loss.
    (root / "var/log/journal").mkdir(exist_ok=True)
    run("chroot", root, "useradd", "--create-home", "--shell", "/bin/bash", LOGIN_USER)
    sudoers = root / "etc/sudoers.d" / LOGIN_USER
    sudoers.write_text(f"{LOGIN_USER} ALL=(ALL) NOPASSWD: ALL\n")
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


def remove_images(report: Callable[[str], object]) -> None:
    """Remove all cached images."""
    if CACHE_DIR.is_dir():
        remove_tree(CACHE_DIR)
        report(f"removed {CACHE_DIR}")
