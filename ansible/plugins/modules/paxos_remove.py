#!/usr/bin/python
"""An Ansible module that removes a cluster's files, and spares all others. It must run on Python 3.9.

Operators keep backups, exports and notes next to the files that they concern, so no directory can be removed as a
whole. A list of the files that were written would not cover a deployment by an earlier release, nor what the services
write. The files are therefore recognized by their names.
"""

from __future__ import annotations

import errno
import os
import stat
from fnmatch import fnmatchcase

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: paxos_remove
short_description: Remove the files that match patterns, and the directories that become empty
description:
  - Below each of the directories, no symbolic link is followed.
  - No pattern matches a backup or an export, which ends with C(.backup) or C(.jsonl).
  - An emptied mount point is returned to root.
  - The result lists the entries that remain in C(kept).
options:
  files:
    description: The absolute paths of files and links to remove first. A directory with such a path is kept.
    type: list
    elements: str
  directories:
    description: The directories, in the order in which they are processed. They need not exist.
    type: list
    elements: dict
    suboptions:
      path: {description: The absolute path. An entry with an empty one is ignored., type: str, required: true}
      files:
        description: Glob patterns relative to the path. C(**) stands for any number of names, including none.
        type: list
        elements: str
  spare:
    description: Paths that are kept with all their contents, even if they match a pattern.
    type: list
    elements: path
"""

DIRECTORY_OPTIONS = {"path": {"required": True}, "files": {"type": "list", "elements": "str", "default": []}}

SPARED_SUFFIXES = (".backup", ".jsonl")
STAGING_PATTERN = ".new-????????"
"""What paxos_files leaves behind if it is killed."""

Pattern = tuple[str, ...]


def advance(patterns: set[Pattern], name: str) -> set[Pattern]:
    """Return what remains of the patterns that match `name` as their first part. An empty one has matched in full."""
    remaining: set[Pattern] = set()
    for pattern in filter(None, patterns):
        if pattern[0] == "**":
            remaining |= {pattern} | advance({pattern[1:]}, name)
        elif fnmatchcase(name, pattern[0]):
            remaining.add(pattern[1:])
    return remaining | {()} if ("**",) in remaining else remaining


class Remover:
    """Removes matching files, and collects the others."""

    def __init__(self, spared: list[str], *, is_dry_run: bool) -> None:
        self.is_changed = False
        self._spared = {os.path.realpath(path) for path in spared}
        self._is_dry_run = is_dry_run

    def remove_file(self, path: str) -> list[str]:
        """Remove a file or a link. Return its path if it is a directory, and so remains."""
        if os.path.isdir(path) and not os.path.islink(path):
            return [path]
        if os.path.lexists(path):
            self.is_changed = True
            if not self._is_dry_run:
                os.unlink(path)
        return []

    def clear(self, path: str, files: list[str]) -> list[str]:
        """Remove the matching files in a directory, and itself if it is then empty. Return the entries that remain."""
        if not os.path.isdir(path):
            return []
        patterns = {tuple(pattern.split("/")) for pattern in files}
        real_path = os.path.realpath(path)
        descriptor = os.open(real_path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            kept = self._clear_entries(descriptor, real_path, patterns)
        finally:
            os.close(descriptor)
        if os.path.ismount(real_path):
            # Once its owner is deleted, it would fail the ownership check.
            if not kept and os.geteuid() == 0 and os.stat(real_path).st_uid != 0 and not self._is_dry_run:
                os.chown(real_path, 0, 0)
                os.chmod(real_path, 0o755)
                self.is_changed = True
        elif not kept and (os.path.islink(path) or real_path in self._spared):
            return [path]
        elif not kept:
            self._remove_directory(path, None)
        return [os.path.join(path, name) for name in kept]

    def _clear_entries(self, parent: int, parent_path: str, patterns: set[Pattern]) -> list[str]:
        """Process the entries of an open directory, and return the relative paths of those that remain.

        Using descriptors keeps a service's account from redirecting root with a link in place of a directory.
        """
        kept = []
        for name in sorted(os.listdir(parent)):
            path = os.path.join(parent_path, name)
            if name == "lost+found" and os.path.ismount(parent_path):
                continue
            remaining = advance(patterns, name)
            if fnmatchcase(name, STAGING_PATTERN):
                remaining |= {(), ("*",)}
            is_directory = stat.S_ISDIR(os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode)
            if path in self._spared or name.endswith(SPARED_SUFFIXES):
                kept.append(name)
            elif is_directory and any(remaining):
                child = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
                try:
                    entries = self._clear_entries(child, path, remaining)
                finally:
                    os.close(child)
                kept += [os.path.join(name, entry) for entry in entries]
                if not entries and not self._remove_directory(name, parent):
                    kept.append(name)
            elif not is_directory and () in remaining:
                self.is_changed = True
                if not self._is_dry_run:
                    os.unlink(name, dir_fd=parent)
            else:
                kept.append(name)
        return kept

    def _remove_directory(self, path: str, parent: int | None) -> bool:
        """Remove an empty directory, and return whether it is gone. It may be a mount point, or get a new entry."""
        try:
            if not self._is_dry_run:
                os.rmdir(path, dir_fd=parent)
        except OSError as error:
            if error.errno not in (errno.EBUSY, errno.ENOTEMPTY):
                raise
            return False
        self.is_changed = True
        return True


def main() -> None:
    """Run the module."""
    options = {
        "files": {"type": "list", "elements": "str", "default": []},
        "directories": {"type": "list", "elements": "dict", "options": DIRECTORY_OPTIONS, "required": True},
        "spare": {"type": "list", "elements": "path", "default": []},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    directories = [directory for directory in module.params["directories"] if directory["path"]]
    roots = {directory["path"] for directory in directories}
    if relative := [path for path in (*module.params["files"], *roots) if not os.path.isabs(path)]:
        module.fail_json(msg=f"{relative[0]!r} is not an absolute path")
    remover = Remover(list(filter(None, module.params["spare"])), is_dry_run=module.check_mode)
    kept: list[str] = []
    try:
        for path in module.params["files"]:
            kept += remover.remove_file(path)
        for directory in directories:
            path = directory["path"]
            # A directory that is listed itself reports its own contents.
            kept += [entry for entry in remover.clear(path, directory["files"]) if entry == path or entry not in roots]
    except OSError as error:
        module.fail_json(msg=f"{path}: {error}", changed=remover.is_changed)
    module.exit_json(changed=remover.is_changed, kept=kept)


if __name__ == "__main__":
    main()
