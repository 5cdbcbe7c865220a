"""The machine image: a bare Debian, made once with mmdebstrap and kept outside the repository.

It is what a person finds on a freshly installed server with ssh, and the playbooks do the rest. One thing is ours: its
Python remembers what it has compiled of Ansible's modules (`COMPILE_ONCE`).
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
"""With these steps /bin is /usr/bin, as the installer has it."""

MASKED = (
    # Nobody sits at these consoles, and nothing may take apt's lock or the disk behind our back while we measure.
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
"""Debian's Python reads it at each start, as its `sitecustomize`."""

RECIPE = 5
"""Raise it when the steps below change: the old image is then made anew."""


def image_path(suite: str = SUITE, mirror: str = MIRROR) -> Path:
    """Where the image is or will be; another recipe gives another place."""
    text = "\n".join([str(RECIPE), suite, mirror, *PACKAGES, *MASKED, COMPILE_ONCE])
    return CACHE / f"{suite}-{hashlib.sha256(text.encode()).hexdigest()[:12]}"


def ensure_image(
    say: Callable[[str], object], suite: str = SUITE, mirror: str = MIRROR, security_mirror: str = SECURITY_MIRROR
) -> Path:
    """Return the image, making it if needed. An interrupted one is thrown away.

    Raises:
        LabError: mmdebstrap failed, usually because the mirror cannot be reached.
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
    # Logs must outlive a power cut.
    (root / "var/log/journal").mkdir(exist_ok=True)
    run("chroot", root, "useradd", "--create-home", "--shell", "/bin/bash", LOGIN)
    sudoers = root / "etc/sudoers.d" / LOGIN
    sudoers.write_text(f"{LOGIN} ALL=(ALL) NOPASSWD: ALL\n")
    sudoers.chmod(0o440)
    # These must differ from machine to machine: each makes its own.
    for name in ("etc/machine-id", "var/lib/dbus/machine-id", "etc/hostname"):
        (root / name).unlink(missing_ok=True)
    for path in (root / "etc/ssh").glob("ssh_host_*"):
        path.unlink()
    shutil.rmtree(root / "var/cache/apt/archives", ignore_errors=True)
    os.utime(root / "var/lib/apt/lists", (0, 0))  # they are empty, which is not the newest state
    (root / "var/cache/apt/archives/partial").mkdir(parents=True)
    run("chroot", root, "chown", "_apt:root", "/var/cache/apt/archives/partial")
    os.sync()


def remove_images(say: Callable[[str], object]) -> None:
    """Remove all cached images."""
    if CACHE.is_dir():
        remove_tree(CACHE)
        say(f"{CACHE} is removed")
