"""An Ansible action that tidies the certificate directory on the controller when its cluster is destroyed.

It records that the secrets are encrypted, so that their successors will be. It deletes them only on request, and then
only the files that the playbooks have created. Those do not include a CA that the operator has supplied, nor its
revocations.

Options:

    directory  The certificate directory.
    remove     Whether to delete the secrets.
    services   The value of cluster_services.

The result has these keys:

    removed  The names of the files that have been deleted, or in check mode would be.
    kept     The names of the entries that remain in the directory.
"""

import re
from contextlib import suppress
from pathlib import Path
from typing import Any

from ansible.errors import AnsibleActionFail
from ansible_collections.paxos.twisted.plugins.plugin_utils.secret_store import AUTHORITY_FILES, SecretStore
from ansible_collections.paxos.twisted.plugins.plugin_utils.services import BUILT_IN_USERS, parse_services

from ansible.plugins.action import ActionBase
from paxos_twisted.common.principal import NODE
from paxos_twisted.common.text_input import decode_text
from paxos_twisted.security.certificates import parse_trust_anchors
from paxos_twisted.security.credential_files import ISSUE_LOG_FILE

OPTIONS = {
    "directory": {"type": "path", "required": True},
    "remove": {"type": "bool", "default": False},
    "services": {"type": "list", "elements": "raw", "default": []},
}

GRAFANA_PASSWORD_FILE = "grafana-admin-password"
GENERATED_PASSWORD = re.compile(rb"[0-9a-f]{32}\s*")
GENERATED_TRUST_DOMAIN = re.compile(r"(?!ca-[0-9a-f]{16}$).+-[0-9a-f]{16}")
"""The name of a CA that we have created. One without a name gets a derived one, which starts with "ca"."""

CLIENT_LINKS = (*AUTHORITY_FILES, "operator.crt", "operator.key")


def list_own_files(store: SecretStore, services: list[str]) -> list[str]:
    """Return the files that the playbooks have created, in an order in which an interrupted removal can be repeated.

    Raises:
        IdentityError: A file that tells cannot be decrypted or parsed.
    """
    store.require_unlocked(["ca.crt", ISSUE_LOG_FILE, GRAFANA_PASSWORD_FILE])
    issue_log = decode_text(store.contents.get(ISSUE_LOG_FILE, b""), ISSUE_LOG_FILE)
    issued = {line.partition(" ")[0] for line in issue_log.splitlines()}
    owners = [name for name in sorted(issued) if name.startswith(f"{NODE}-") or name in (*BUILT_IN_USERS, *services)]
    names = [f"{owner}.{suffix}" for owner in owners for suffix in ("key", "crt")]
    if GENERATED_PASSWORD.fullmatch(store.contents.get(GRAFANA_PASSWORD_FILE, b"")):
        names.append(GRAFANA_PASSWORD_FILE)
    if "ca.crt" in store.contents:
        anchors = parse_trust_anchors(store.directory / "ca.crt", store.contents["ca.crt"])
        if all(GENERATED_TRUST_DOMAIN.fullmatch(anchor.trust_domain) for anchor in anchors):
            # The key goes before the revocations, so that they never are missing from a CA that can still be used.
            names += [*AUTHORITY_FILES[1:], "ca.crt"]
    client = [f"client/certs/{name}" for name in CLIENT_LINKS if (store.directory / "client/certs" / name).is_symlink()]
    client += ["client/cluster.yml"] if (store.directory / "client/cluster.yml").is_file() else []
    return client + [name for name in names if name in store.contents and not (store.directory / name).is_symlink()]


def list_remaining(directory: Path, removed: list[str]) -> list[str]:
    """Return the entries of the directory apart from `removed`. Only the client's directories are expanded."""
    expanded = "client", "client/certs"
    paths = [path for name in (".", *expanded) if (directory / name).is_dir() for path in (directory / name).iterdir()]
    return sorted({str(path.relative_to(directory)) for path in paths} - {*removed, *expanded})


class ActionModule(ActionBase):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for action plugins."""

    _requires_connection = False

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        """Mark the encryption, and delete the secrets if that is requested."""
        super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        directory = Path(options["directory"])
        is_dry_run = self._task.check_mode
        try:
            store = SecretStore(directory, self._loader._vault)
            removed = []
            if options["remove"]:
                removed = list_own_files(store, [entry["name"] for entry in parse_services(options["services"] or [])])
            markers = store.mark_encryption(is_dry_run=is_dry_run)
            if removed and not is_dry_run:
                for name in removed:
                    (directory / name).unlink()
                for name in "client/certs", "client", ".":
                    with suppress(OSError):  # It has other files.
                        (directory / name).rmdir()
            kept = list_remaining(directory, removed)
        except (ValueError, OSError) as error:
            raise AnsibleActionFail(f"The controller's secrets cannot be processed: {error}.") from None
        return {"changed": bool(removed or markers), "removed": removed, "kept": kept}
