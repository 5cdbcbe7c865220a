"""Checks that no other user of the host controls a path.

The Ansible modules import this file, and every deployed service runs a copy of it before it starts. It must therefore
run on Python 3.9, with only the standard library.

That copy is installed apart from the release. A check inside the node would come too late if another user had planted
the release itself, and would not cover Prometheus or Grafana. The paths are taken from each unit's arguments and
environment, so a new service needs no list of its own.
"""

from __future__ import annotations

import contextlib
import errno
import grp
import os
import pwd
import stat
import sys
from collections.abc import Collection, Iterator
from pathlib import Path

PUBLIC_MODE = stat.S_IWOTH | stat.S_ISVTX
"""Either bit marks a directory in which several users create files, such as /var/tmp or a group's /scratch."""

LINKS_MAX = 40


class UntrustedPathError(PermissionError):
    """Another user controls a part of a path."""


def find_trusted_uids(accounts: Collection[str] = ()) -> set[int]:
    """Return the IDs of root, the current user, the user who ran sudo, and those of `accounts` that exist."""
    uids = {0, os.geteuid() or int(os.environ.get("SUDO_UID", "0"))}
    for name in accounts:
        with contextlib.suppress(KeyError):
            uids.add(pwd.getpwnam(name).pw_uid)
    return uids


def check_not_planted(path: str | Path, accounts: Collection[str] = (), *, claim: bool = False) -> None:
    """Check that no other user has created a part of `path` in a public directory, such as /tmp.

    Args:
        path: A file or directory, which need not exist. Both symbolic links and their targets are checked.
        accounts: The names of more users to trust.
        claim: Whether to create a directory that is missing from a public one, so that nobody else can do so later.

    Raises:
        UntrustedPathError: The check failed.
    """
    uids = find_trusted_uids(accounts)
    for part, status in _walk(path, claim=claim):
        if status.st_uid not in uids and _is_public(part.parent):
            raise UntrustedPathError(f"{part} belongs to another user")


def check_protected(path: str | Path, accounts: Collection[str] = (), *, claim: bool = False) -> None:
    """Check that no other user owns, or can replace, any part of `path`.

    This is a stricter form of `check_not_planted`, in which `accounts` may also name groups.
    """
    uids = find_trusted_uids(accounts)
    # NFS and user namespaces show root's files as those of nobody.
    uids_with_nobody = find_trusted_uids([*accounts, "nobody", "nfsnobody"])
    target = Path(os.path.realpath(path))
    for part, status in _walk(path, claim=claim):
        if status.st_uid not in (uids if _is_public(part.parent) else uids_with_nobody):
            raise UntrustedPathError(f"{part} belongs to another user")
        mode = status.st_mode
        if stat.S_ISLNK(mode) or (mode & stat.S_ISVTX and part != target) or _has_private_ancestor(part):
            continue
        if mode & stat.S_IWOTH or (mode & stat.S_IWGRP and not _is_trusted_group(status.st_gid, uids, accounts)):
            raise UntrustedPathError(f"{part} is writable by other users")


def _walk(path: str | Path, *, claim: bool) -> Iterator[tuple[Path, os.stat_result]]:
    """Yield each accessible entry that the kernel visits to resolve `path`, starting at the root directory."""
    directory = Path("/")
    names = list(Path(path).absolute().parts)
    links = 0
    while names:
        part = Path(os.path.normpath(directory / names.pop(0)))
        if claim and not os.path.lexists(part) and _is_public(directory):
            with contextlib.suppress(FileExistsError):
                part.mkdir(0o700 if os.geteuid() else 0o711)  # Root's services run under other accounts.
        try:
            status = part.lstat()
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            if claim and _is_public(directory):  # Its owner has just removed it, and could put it back.
                raise
            return
        yield part, status
        if not stat.S_ISLNK(status.st_mode):
            directory = part
        elif (links := links + 1) > LINKS_MAX:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
        else:
            names[:0] = Path(os.readlink(part)).parts


def _is_public(directory: Path) -> bool:
    return bool(directory.stat().st_mode & PUBLIC_MODE)


def _has_private_ancestor(path: Path) -> bool:
    return any(not parent.stat().st_mode & (stat.S_IXGRP | stat.S_IXOTH) for parent in path.parents)


def _is_trusted_group(gid: int, uids: set[int], accounts: Collection[str]) -> bool:
    """Return whether a group is in `accounts`, or is a trusted user's private group.

    A group does not list the users whose primary group it is, so only its name shows that it is private.
    """
    try:
        group = grp.getgrgid(gid)
        names = group.gr_name, *group.gr_mem
        return group.gr_name in accounts or all(pwd.getpwnam(name).pw_uid in uids for name in names)
    except KeyError:
        return False


def main(accounts: str, *paths: str) -> None:
    """Claim and check a service's paths. The names in `accounts` are separated by commas."""
    os.umask(0o022)
    try:
        for path in paths:
            check_protected(path, accounts.split(","), claim=True)
    except OSError as error:
        sys.exit(f"Refusing to start: {error}. See `paxosctl guide security shared-hosts`.")


if __name__ == "__main__":
    main(*sys.argv[1:])
