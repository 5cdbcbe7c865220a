"""Ansible module that writes many files in one round trip. The copy module needs two and an upload for each file."""

import base64
import grp
import os
import pwd
import shlex
import shutil
import stat
import tempfile

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = r"""
---
module: paxos_files
short_description: Write or remove many files at once
description:
  - Writes the files that differ, in order. Each file's content, owner and mode are replaced atomically.
  - Stops at the first failure, because later files may depend on earlier ones.
author: Paxos-Twisted
options:
  files:
    description: Files and directories to create. roles/cluster/tasks/files.yml documents the keys.
    type: list
    elements: dict
    default: []
  absent:
    description: Paths to remove. Directories are removed recursively, and symlinks are not followed.
    type: list
    elements: path
    default: []
"""

RETURN = r"""
paths:
  description: The paths that changed.
  returned: always
  type: list
handlers:
  description: The handlers to notify for the changed files.
  returned: always
  type: list
"""

EXAMPLES = r"""
- name: Remove the configuration
  paxos_files:
    absent: [/etc/paxosnode]
"""

FILE_OPTIONS = {
    "path": {"type": "path", "required": True},
    "base64": {"type": "str", "no_log": True},
    "owner": {"type": "str", "default": "root"},
    "group": {"type": "str", "default": "root"},
    "mode": {"type": "str", "required": True},
    "validate": {"type": "str"},
    "notify": {"type": "str"},
    "diff": {"type": "bool"},
}


def main():
    module = AnsibleModule(
        argument_spec={
            "files": {"type": "list", "elements": "dict", "options": FILE_OPTIONS, "default": []},
            "absent": {"type": "list", "elements": "path", "default": []},
        },
        supports_check_mode=True,
    )
    paths, handlers, diff = [], [], []
    try:
        for file in module.params["files"]:
            path = file["path"]
            content = None if file["base64"] is None else base64.b64decode(file["base64"])
            before = read_state(path, content is None)
            after = (file["owner"], file["group"], int(file["mode"], 8), content)
            if before == after:
                continue
            if not module.check_mode:
                make_directory(path, file) if content is None else write(module, file, content)
            paths.append(path)
            if file["notify"] and file["notify"] not in handlers:
                handlers.append(file["notify"])
            if module._diff:
                sides = {"before": describe(file, before), "after": describe(file, after)}
                diff.append(dict(sides, before_header=path, after_header=path))
        for path in filter(os.path.lexists, module.params["absent"]):
            if not module.check_mode:
                shutil.rmtree(path) if stat.S_ISDIR(os.lstat(path).st_mode) else os.unlink(path)
            paths.append(path)
            diff.append({"prepared": f"{path} is removed"})
    except (OSError, LookupError) as error:
        module.fail_json(msg=f"{path}: {error}", changed=bool(paths), paths=paths)
    module.exit_json(changed=bool(paths), paths=paths, handlers=handlers, diff=diff)


def read_state(path, is_dir):
    """Return (owner, group, mode, content), or None if the path is missing, of the wrong type or has an unnamed owner.

    A symlink to a directory is followed, because it may point to another disk. A symlink to a file is replaced.
    """
    try:
        info = os.stat(path) if is_dir else os.lstat(path)
        if not (stat.S_ISDIR if is_dir else stat.S_ISREG)(info.st_mode):
            return None
        names = pwd.getpwuid(info.st_uid).pw_name, grp.getgrgid(info.st_gid).gr_name
        if is_dir:
            return (*names, stat.S_IMODE(info.st_mode), None)
        with open(path, "rb") as file:
            return (*names, stat.S_IMODE(info.st_mode), file.read())
    except (OSError, KeyError):
        return None


def describe(file, state):
    """Format a file's state for --diff, hiding contents that may be secret."""
    if state is None:
        return ""
    owner, group, mode, content = state
    show = file["diff"]
    if show is None:
        # Check both modes: a file whose permissions are being corrected is secret on both sides of the diff.
        show = mode & int(file["mode"], 8) & stat.S_IROTH and "/certs/" not in file["path"]
    text = content.decode("utf-8", "replace") if content is not None and show else ""
    return f"{owner}:{group} {mode:04o}\n{text}"


def make_directory(path, entry):
    """Create a directory. Missing parents get the same owner and mode."""
    parent = os.path.dirname(os.path.abspath(path))
    if not os.path.isdir(parent):
        make_directory(parent, entry)
    if not os.path.isdir(path):
        os.mkdir(path, 0o700)
    set_permissions(path, entry)


def write(module, file, content):
    """Replace a file atomically. Fail the module if the `validate` command rejects the content."""
    path = file["path"]
    with tempfile.TemporaryDirectory(prefix=".ansible-", dir=os.path.dirname(path)) as temp_dir:
        temp_path = os.path.join(temp_dir, os.path.basename(path))
        with open(temp_path, "wb") as stream:
            stream.write(content)
            set_permissions(temp_path, file)
            stream.flush()
            os.fsync(stream.fileno())
        if file["validate"]:
            code, out, err = module.run_command(file["validate"] % shlex.quote(temp_path))
            if code:
                module.fail_json(msg=f"failed to validate {path}", stdout=out, stderr=err)
        os.replace(temp_path, path)


def set_permissions(path, file):
    shutil.chown(path, file["owner"], file["group"])
    os.chmod(path, int(file["mode"], 8))


if __name__ == "__main__":
    main()
