#!/usr/bin/python
"""An Ansible module that brings a list of files into their desired state. It must run on Python 3.9.

Ansible's `copy` takes two round trips per file, which would dominate a deployment that changes nothing. Skipping the
files by a stored checksum of their inputs would miss changes made on the host, so this module compares every file.
"""

from __future__ import annotations

import contextlib
import difflib
import glob
import grp
import os
import pwd
import shutil
import stat
import tempfile
from typing import Any

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.paxos.twisted.plugins.module_utils.ownership import UntrustedPathError, check_not_planted

DOCUMENTATION = """
module: paxos_files
short_description: Manage several files in one round trip
description:
  - A loop over the copy module costs two round trips per file, even if nothing changes. This module costs one in total.
  - Files are replaced atomically and synced to disk, so that a node can start after a power loss.
  - All new contents are validated before the first change.
  - Without root, owners are ignored and only the user gets any permissions.
  - The result lists the paths that changed in C(changed_paths).
options:
  files:
    description: The files, in the order in which they are processed. Missing parent directories are created.
    type: list
    elements: dict
    suboptions:
      path: {description: The absolute path., type: str, required: true}
      state:
        description: With C(absent), a mount point is emptied and returned to root.
          C(absent-if-empty) spares a directory that has entries.
        choices: [file, directory, link, absent, absent-if-empty]
        default: file
      content: {description: The contents of a file., type: str}
      secret: {description: Contents that must not appear in logs or diffs., type: str}
      target: {description: The target of a link., type: str}
      mode: {description: Octal permissions. The default is 0644 for files and 0755 for directories., type: str}
      owner: {description: The owner's name., type: str, default: root}
      group: {description: The group's name., type: str, default: root}
      backup: {description: Whether to keep the previous contents in a file whose name ends with a tilde., type: bool}
      validate: {description: A command that must accept the new contents. C(%s) stands for their path., type: str}
  prune:
    description: Glob patterns. Paths that match and are not listed in I(files) are removed first.
    type: list
    elements: str
"""

FILE_OPTIONS = {
    "path": {"required": True},
    "state": {"default": "file", "choices": ["file", "directory", "link", "absent", "absent-if-empty"]},
    "content": {},
    "secret": {"no_log": True},
    "target": {},
    "mode": {},
    "owner": {"default": "root"},
    "group": {"default": "root"},
    "backup": {"type": "bool"},
    "validate": {},
}

DIFF_LINES_MAX = 100

IS_ROOT = os.geteuid() == 0
MODE_MASK = 0o777 if IS_ROOT else 0o700


class UnloggedModule(AnsibleModule):  # type: ignore[misc]  # Ansible is untyped.
    """A module that keeps its arguments out of the system log. Ansible does not mask a nested, multiline secret."""

    def log(self, msg: str, log_args: Any = None) -> None:
        pass


def get_new_contents(file: dict[str, Any]) -> bytes:
    """Return the contents that a file should have."""
    text: str = file["content"] if file["secret"] is None else file["secret"]
    return text.encode()


def read_old_contents(path: str) -> bytes | None:
    """Return the contents of a regular file, or None if there is none."""
    if not os.path.isfile(path) or os.path.islink(path):
        return None
    with open(path, "rb") as stream:
        return stream.read()


def validate(module: AnsibleModule, file: dict[str, Any]) -> None:
    """Fail if a file is about to get contents that its command rejects."""
    path = file["path"]
    if not file["validate"] or module.check_mode or read_old_contents(path) == get_new_contents(file):
        return
    # The file keeps its name, because some validators infer its type from that.
    with tempfile.TemporaryDirectory() as directory:
        staged = os.path.join(directory, os.path.basename(path))
        with open(staged, "wb") as stream:
            stream.write(get_new_contents(file))
        code, output, errors = module.run_command(file["validate"].replace("%s", staged), expand_user_and_vars=False)
    if code:
        module.fail_json(msg=f"The new {path} is invalid and was not installed: {output}{errors}".strip())


def describe_change(path: str, before: str, after: str) -> dict[str, str]:
    """Return a file's entry for --diff. A long difference is summarized, because it would bury the others."""
    count = sum(1 for _ in difflib.unified_diff(before.splitlines(), after.splitlines(), n=0))
    if count > DIFF_LINES_MAX:
        return {"prepared": f"{path}: {'changed' if before else 'new'}, {len(after.splitlines())} lines (not shown)"}
    return {"before_header": path, "before": before, "after_header": path, "after": after}


def ensure_file(module: AnsibleModule, file: dict[str, Any], diffs: list[dict[str, str]]) -> bool:
    """Write a file unless it has the desired contents, and return whether anything changed."""
    path = file["path"]
    old = read_old_contents(path)
    new = get_new_contents(file)
    if old == new:
        return set_attributes(module, path, file, "0644")
    if module._diff and file["secret"] is None:
        diffs.append(describe_change(path, (old or b"").decode(errors="replace"), new.decode()))
    if module.check_mode:
        return True
    make_directory(module, os.path.dirname(path))
    # The directory is private, so nobody can read a secret before it has its mode.
    with tempfile.TemporaryDirectory(prefix=".new-", dir=os.path.dirname(path)) as directory:
        staged = os.path.join(directory, os.path.basename(path))
        with open(staged, "wb") as stream:
            stream.write(new)
        set_attributes(module, staged, file, "0644")
        if file["backup"] and old is not None:
            shutil.copy2(path, f"{path}~")
        sync(staged)
        os.replace(staged, path)
    sync(os.path.dirname(path))
    return True


def ensure_directory(module: AnsibleModule, file: dict[str, Any]) -> bool:
    """Create a directory or correct its attributes, and return whether anything changed."""
    is_new = not os.path.isdir(file["path"])
    if is_new and module.check_mode:
        return True
    make_directory(module, file["path"])
    return set_attributes(module, file["path"], file, "0755") or is_new


def ensure_link(module: AnsibleModule, path: str, target: str) -> bool:
    """Point a symbolic link at `target`, and return whether anything changed."""
    if os.path.islink(path) and os.readlink(path) == target:
        return False
    if not module.check_mode:
        make_directory(module, os.path.dirname(path))
        with contextlib.suppress(FileNotFoundError):
            os.unlink(f"{path}.new")
        os.symlink(target, f"{path}.new")
        os.replace(f"{path}.new", path)
        sync(os.path.dirname(path))
    return True


def remove(module: AnsibleModule, path: str) -> bool:
    """Remove a path without following links, and return whether anything changed."""
    if not os.path.lexists(path):
        return False
    if os.path.ismount(path):
        removed = [remove(module, os.path.join(path, name)) for name in os.listdir(path) if name != "lost+found"]
        if IS_ROOT and os.stat(path).st_uid != 0:  # Once its owner is deleted, it would fail the ownership check.
            return set_attributes(module, path, {"path": path, "owner": "root", "group": "root", "mode": None}, "0755")
        return any(removed)
    if not module.check_mode:
        (shutil.rmtree if stat.S_ISDIR(os.lstat(path).st_mode) else os.unlink)(path)
    return True


def remove_if_empty(module: AnsibleModule, path: str) -> bool:
    """Remove an empty directory, and return whether it was removed. Other hosts may be using it."""
    with contextlib.suppress(OSError):
        if not module.check_mode:
            os.rmdir(path)
            return True
    return False


def make_directory(module: AnsibleModule, path: str) -> None:
    """Create a directory and its missing parents durably, whatever the umask is."""
    if not os.path.isdir(path):
        make_directory(module, os.path.dirname(path))
        # Another host may create it at the same time in a shared home directory.
        with contextlib.suppress(FileExistsError):
            os.mkdir(path, 0o700)
        check_ancestors(module, path)
        os.chmod(path, 0o755 & MODE_MASK)
        sync(os.path.dirname(path))
    else:
        check_ancestors(module, path)


def set_attributes(module: AnsibleModule, path: str, file: dict[str, Any], default_mode: str) -> bool:
    """Set the mode, owner and group, and return whether they differed."""
    status = os.stat(path)
    mode = int(file["mode"] or default_mode, 8) & MODE_MASK
    ids = status.st_uid, status.st_gid
    if IS_ROOT:
        try:
            ids = pwd.getpwnam(file["owner"]).pw_uid, grp.getgrnam(file["group"]).gr_gid
        except KeyError:
            if not module.check_mode:  # Check mode does not create the accounts.
                module.fail_json(msg=f"{file['path']}: there is no user {file['owner']} or no group {file['group']}")
            return True
    elif status.st_uid != os.geteuid():
        module.fail_json(msg=f"{file['path']} belongs to another user")
    if (status.st_mode & 0o777, status.st_uid, status.st_gid) == (mode, *ids):
        return False
    if not module.check_mode:
        if IS_ROOT:
            os.chown(path, *ids)
        os.chmod(path, mode)
    return True


def sync(path: str) -> None:
    """Flush a file or directory to disk. A directory that may be written but not read is skipped."""
    with contextlib.suppress(PermissionError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def check_ancestors(module: AnsibleModule, path: str) -> None:
    """Fail if another user has planted a part of the path since paxos_facts checked it."""
    check_not_planted(path, {file["owner"] for file in module.params["files"]} if IS_ROOT else ())


def apply(module: AnsibleModule, file: dict[str, Any], diffs: list[dict[str, str]]) -> bool:
    """Bring one path into its desired state, and return whether anything changed."""
    path, state = file["path"], file["state"]
    if not os.path.isabs(path):
        module.fail_json(msg=f"{path!r} is not an absolute path")
    if not state.startswith("absent"):
        check_ancestors(module, path)
    if state == "file":
        return ensure_file(module, file, diffs)
    if state == "directory":
        return ensure_directory(module, file)
    if state == "link":
        return ensure_link(module, path, file["target"])
    if state == "absent-if-empty":
        return remove_if_empty(module, path)
    return remove(module, path)


def main() -> None:
    """Run the module."""
    options = {
        "files": {"type": "list", "elements": "dict", "options": FILE_OPTIONS, "default": []},
        "prune": {"type": "list", "elements": "str", "default": []},
    }
    module = UnloggedModule(options, supports_check_mode=True)
    files = module.params["files"]
    matches = {path for pattern in module.params["prune"] for path in glob.glob(pattern, recursive=True)}
    obsolete = [{"path": path, "state": "absent"} for path in sorted(matches - {file["path"] for file in files})]
    changed_paths: list[str] = []
    diffs: list[dict[str, str]] = []
    try:
        for file in files:
            validate(module, file)
        for file in obsolete + files:
            if apply(module, file, diffs):
                changed_paths.append(file["path"])
    except UntrustedPathError as error:
        module.fail_json(msg=str(error), changed=bool(changed_paths))
    except OSError as error:
        module.fail_json(msg=f"{file['path']}: {error}", changed=bool(changed_paths))
    result = {"diff": diffs} if module._diff else {}
    module.exit_json(changed=bool(changed_paths), changed_paths=changed_paths, **result)


if __name__ == "__main__":
    main()
