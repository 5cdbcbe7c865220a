"""An Ansible action that adds a cluster's revocations to the CA's files on the controller. It removes none.

Options:

    directory      The certificate directory. Nothing happens if it has no CA.
    cutoffs        Texts in the format of ca.cutoffs.
    revoked_nodes  Texts in the format of ca.revoked.
    members        The IDs of the inventory's nodes.

In the result, `added` names the users and nodes whose entries are new or have changed.
"""

import re
from pathlib import Path
from typing import Any

from ansible.errors import AnsibleActionFail
from ansible_collections.paxos.twisted.plugins.plugin_utils.secret_store import SecretStore

from ansible.plugins.action import ActionBase
from paxos_twisted.common.principal import NODE
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.credential_files import REVOCATION_FILE
from paxos_twisted.security.cutoffs import CUTOFF_FILE, Cutoff, format_cutoffs, merge_cutoffs, parse_cutoffs

OPTIONS = {
    "directory": {"type": "path", "required": True},
    "cutoffs": {"type": "list", "elements": "str", "default": []},
    "revoked_nodes": {"type": "list", "elements": "str", "default": []},
    "members": {"type": "list", "elements": "int", "default": []},
}

NODE_NAME = re.compile(rf"{NODE}-[1-9]\d*")


def parse(data: bytes, source: object) -> dict[str, Cutoff]:
    """Parse the contents of a ca.cutoffs, or raise `IdentityError`."""
    try:
        return parse_cutoffs(data, str(source))
    except ValueError as error:
        raise IdentityError(str(error)) from None


def find_additions(store: SecretStore, options: dict[str, Any]) -> tuple[dict[Path, bytes], set[str]]:
    """Return the new contents of the files that must change, and the names that cause it."""
    found = [entry for text in options["cutoffs"] for entry in parse(text.encode(), "a host's ca.cutoffs").items()]
    nodes = set(NODE_NAME.findall(" ".join(options["revoked_nodes"])))
    # Clients elsewhere know only ca.revoked. It would also reject the new certificate of a member that has a revoked
    # ID, as one may after a restore.
    members = {f"{NODE}-{node}" for node in options["members"]}
    nodes |= {name for name, _ in found if NODE_NAME.fullmatch(name)} - members
    files: dict[Path, bytes] = {}
    added: set[str] = set()
    if found:
        store.require_unlocked([CUTOFF_FILE])
        known = parse(store.contents.get(CUTOFF_FILE, b""), store.directory / CUTOFF_FILE)
        merged = merge_cutoffs([*known.items(), *found])
        if added := {name for name, cutoff in merged.items() if cutoff != known.get(name)}:
            files[store.directory / CUTOFF_FILE] = format_cutoffs(merged).encode()
    text = store.contents.get(REVOCATION_FILE, b"")
    if new_nodes := nodes.difference(NODE_NAME.findall(text.decode("ascii", "replace"))):
        lines = [*text.splitlines(), *map(str.encode, sorted(new_nodes))]
        files[store.directory / REVOCATION_FILE] = b"\n".join(lines) + b"\n"
    return files, added | new_nodes


class ActionModule(ActionBase):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for action plugins."""

    _requires_connection = False

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        """Merge the revocations into the files."""
        super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        try:
            store = SecretStore(Path(options["directory"]), self._loader._vault)
            files, added = find_additions(store, options) if "ca.crt" in store.contents else ({}, set())
            store.save(files, {}, is_dry_run=self._task.check_mode)
        except (IdentityError, OSError) as error:
            raise AnsibleActionFail(f"The revocations cannot be saved: {error}. No data was removed.") from None
        return {"changed": bool(files), "added": sorted(added)}
