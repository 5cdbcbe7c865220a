"""Ansible module: give a machine many files in one round trip. The module copy needs two and an upload for each."""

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
  - Writes the files that are wrong, in their order. Each appears whole, and with its owner and mode, or not at all.
  - Stops at the first one that fails. A later one may need it.
author: Paxos-Twisted
options:
  files:
    description: Files and folders. Playbooks use roles/cluster/tasks/files.yml, which says what the keys mean.
    type: list
    elements: dict
    default: []
  absent:
    description: Files to remove, and folders with all that is in them. Of a link only the link goes.
    type: list
    elements: path
    default: []
"""

RETURN = r"""
paths:
  description: What was changed.
  returned: always
  type: list
handlers:
  description: The handlers that the changed files name.
  returned: always
  type: list
"""

EXAMPLES = r"""
- name: Remove the configuration
  paxos_files:
    absent: [/etc/paxosnode]
"""

FILE = {
    "path": {"type": "path", "required": True},
    "base64": {"type": "str", "no_log": True},
    "owner": {"type": "str", "default": "root"},
    "group": {"type": "str", "default": "root"},
    "mode": {"type": "str", "required": True},
    "validate": {"type": "str"},
    "notify": {"type": "str"},
}


def main():
    module = AnsibleModule(
        argument_spec={
            "files": {"type": "list", "elements": "dict", "options": FILE, "default": []},
            "absent": {"type": "list", "elements": "path", "default": []},
        },
        supports_check_mode=True,
    )
    paths, handlers, diff = [], [], []
    try:
        for file in module.params["files"]:
            path = file["path"]
            content = None if file["base64"] is None else base64.b64decode(file["base64"])
            before = found(path, content is None)
            after = (file["owner"], file["group"], int(file["mode"], 8), content)
            if before == after:
                continue
            if not module.check_mode:
                make_folder(path, file) if content is None else write(module, file, content)
            paths.append(path)
            if file["notify"] and file["notify"] not in handlers:
                handlers.append(file["notify"])
            if module._diff:
                shown = {"before": describe(path, before), "after": describe(path, after)}
                diff.append(dict(shown, before_header=path, after_header=path))
        for path in filter(os.path.lexists, module.params["absent"]):
            if not module.check_mode:
                shutil.rmtree(path) if stat.S_ISDIR(os.lstat(path).st_mode) else os.unlink(path)
            paths.append(path)
            diff.append({"prepared": f"{path} is removed"})
    except (OSError, LookupError) as error:
        module.fail_json(msg=f"{path}: {error}", changed=bool(paths), paths=paths)
    module.exit_json(changed=bool(paths), paths=paths, handlers=handlers, diff=diff)


def found(path, is_folder):
    """Owner, group, mode and content. None if there is no such file, or if its owner has no name.

    A link to a folder counts as that folder: it may lead to another disk. A link to a file is replaced.
    """
    try:
        about = os.stat(path) if is_folder else os.lstat(path)
        if not (stat.S_ISDIR if is_folder else stat.S_ISREG)(about.st_mode):
            return None
        names = pwd.getpwuid(about.st_uid).pw_name, grp.getgrgid(about.st_gid).gr_name
        if is_folder:
            return (*names, stat.S_IMODE(about.st_mode), None)
        with open(path, "rb") as file:
            return (*names, stat.S_IMODE(about.st_mode), file.read())
    except (OSError, KeyError):
        return None


def describe(path, state):
    """For --diff."""
    if state is None:
        return ""
    owner, group, mode, content = state
    text = "" if content is None or "/certs/" in path else content.decode("utf-8", "replace")
    return f"{owner}:{group} {mode:04o}\n{text}"


def make_folder(path, folder):
    """Folders above it that are missing get the same owner and mode."""
    above = os.path.dirname(os.path.abspath(path))
    if not os.path.isdir(above):
        make_folder(above, folder)
    if not os.path.isdir(path):
        os.mkdir(path, 0o700)
    give(path, folder)


def write(module, file, content):
    """The module ends here if the command `validate` refuses the content."""
    path = file["path"]
    with tempfile.TemporaryDirectory(prefix=".ansible-", dir=os.path.dirname(path)) as aside:
        new = os.path.join(aside, os.path.basename(path))
        with open(new, "wb") as stream:
            stream.write(content)
            give(new, file)
            stream.flush()
            os.fsync(stream.fileno())
        if file["validate"]:
            code, out, err = module.run_command(file["validate"] % shlex.quote(new))
            if code:
                module.fail_json(msg=f"failed to validate {path}", stdout=out, stderr=err)
        os.replace(new, path)


def give(path, file):
    shutil.chown(path, file["owner"], file["group"])
    os.chmod(path, int(file["mode"], 8))


if __name__ == "__main__":
    main()
