"""An Ansible action that opens the cluster's certificate directory on the controller, and creates missing secrets.

Teams keep that directory in Git and encrypt its files with Ansible Vault. A file may also be damaged, for example by a
merge. If it replaced a working key, the nodes would keep running and could never start again.

The playbooks therefore install nothing from the directory itself. This action decrypts it into a private copy, issues
certificates there, and loads every identity with the node's own code. Only then does it save the new files, encrypted
like the others. The copy keeps only the keys of `nodes` and `users`, and is deleted when the playbook ends in any way.

Options:

    directory      The certificate directory.
    copy           The `path` of an earlier result, which is brought up to date for the hosts that still use it.
    cluster        The cluster's name. With this option, missing, expiring and revoked certificates are issued.
    nodes          A list of the nodes, each with its `id` and the host `names` for its certificate.
    users          The built-in users who need a certificate.
    services       The value of cluster_services.
    renew          Whether to reissue all of these certificates.
    may_create_ca  Whether to create the CA if the directory has none. The default is false.
    password_file  A file, anywhere on the controller, in which to generate a password unless it exists.

The result has these keys:

    path       The private copy.
    encrypted  The names of the files that are encrypted in `directory`.
    replaced   The names of the certificates in `directory` that have been replaced, or in check mode would be.
    issued     The nodes and users that have got a new certificate.
    services   The services, each with its `name` and its `permissions`, which may be null.
    unlisted   The other users that have a certificate in `directory`. Their files are left alone.
"""

import os
import secrets
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from ansible.constants import DEFAULT_LOCAL_TMP
from ansible.errors import AnsibleActionFail
from ansible_collections.paxos.twisted.plugins.plugin_utils.secret_store import AUTHORITY_FILES, SecretStore
from ansible_collections.paxos.twisted.plugins.plugin_utils.services import BUILT_IN_USERS, parse_services

from ansible.plugins.action import ActionBase
from paxos_twisted.common.principal import NODE, USER
from paxos_twisted.security.ca import MissingAuthorityError, issue_certificates, write_atomically
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.credential_files import ISSUE_LOG_FILE, REVOCATION_FILE, read_issue_times
from paxos_twisted.security.cutoffs import CUTOFF_FILE, is_revoked
from paxos_twisted.security.tls_contexts import load_credentials

OPTIONS = {
    "directory": {"type": "path", "required": True},
    "copy": {"type": "path"},
    "cluster": {"type": "str"},
    "nodes": {"type": "list", "elements": "dict", "default": []},
    "users": {"type": "list", "elements": "str", "default": []},
    "services": {"type": "list", "elements": "raw", "default": []},
    "renew": {"type": "bool", "default": False},
    "may_create_ca": {"type": "bool", "default": False},
    "password_file": {"type": "path"},
}

PASSWORD_BYTES = 16


def check_identity(directory: Path, kind: str, name: str) -> Path:
    """Load an identity as its program will, and return the path of its certificate.

    Raises:
        IdentityError: It is unusable, revoked or someone else's.
    """
    file = directory / (f"{NODE}-{name}.crt" if kind == NODE else f"{name}.crt")
    credentials = load_credentials(file)
    if (credentials.principal.kind, credentials.principal.name) != (kind, name):
        raise IdentityError(f"{file} identifies {credentials.principal}, not {kind} {name}")
    if kind == NODE and name in credentials.revoked:
        raise IdentityError(
            f"{directory / REVOCATION_FILE} revokes node {name}, which is still in the inventory. A revoked ID cannot "
            "be used again with the same CA, so choose another paxosnode_id"
        )
    if is_revoked(credentials.principal, credentials.cutoffs):
        raise IdentityError(
            f"{directory / CUTOFF_FILE} revokes {file}. Run renew.yml. If that has failed in the same way, the "
            "revocation is dated ahead of this machine's clock; correct the clock, or wait"
        )
    return file


def describe_problem(error: Exception, store: SecretStore, copy: Path) -> str:
    """Explain an error in the private copy in terms of the operator's own files."""
    problem = str(error).replace(str(copy), str(store.directory))
    try:
        store.require_unlocked(store.locked if any(f"/{name} " in problem for name in store.locked) else ())
    except IdentityError as cause:
        problem = str(cause)
    if isinstance(error, MissingAuthorityError):
        problem += ". Restore that directory. Only deploy.yml creates a CA, when it runs on all nodes"
    return f"The controller's secrets are unusable: {problem}. No host was changed."


def make_private_directory() -> Path:
    """Create a directory that lasts as long as the playbook.

    Ansible deletes its temporary directory only if it exits by itself, and not if its terminal closes or a CI job is
    canceled. A separate process therefore waits for it, too.
    """
    directory = tempfile.mkdtemp(prefix="secrets-", dir=DEFAULT_LOCAL_TMP)
    playbook_pid = os.getppid()  # Actions run in workers.
    script = '(while kill -0 "$1"; do sleep 1; done; rm -rf "$2") </dev/null >/dev/null 2>&1 &'
    subprocess.run(["sh", "-c", script, "sh", str(playbook_pid), directory], start_new_session=True, check=True)
    return Path(directory)


def fill_copy(copy: Path, store: SecretStore, users: list[str]) -> None:
    """Copy the files of the CA, the nodes and these users. Any other certificate would be reissued with them."""
    for name, data in store.contents.items():
        if name in AUTHORITY_FILES or name.startswith(f"{NODE}-") or Path(name).stem in users:
            write_atomically(copy / name, data, 0o600)


class ActionModule(ActionBase):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for action plugins."""

    _requires_connection = False

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        """Make the private copy, and create the secrets that are missing."""
        super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        try:
            services = parse_services(options["services"] or [])
        except ValueError as error:
            raise AnsibleActionFail(f"cluster_services is invalid: {error}. No host was changed.") from None
        service_names = [service["name"] for service in services]
        copy = Path(options["copy"]) if options["copy"] else make_private_directory()
        # No public attribute holds the vault passwords. pyproject.toml pins the minor version of Ansible.
        store = SecretStore(Path(options["directory"]), self._loader._vault)
        existing = set(store.contents)
        identities = [(NODE, str(node["id"])) for node in options["nodes"]]
        identities += [(USER, user) for user in options["users"]]
        # Only a service's own team may know the password of its key. That must not block the other certificates.
        locked_services = [name for name in service_names if f"{name}.key" in store.locked]
        open_services = [name for name in service_names if name not in locked_services]
        others = {Path(name).stem for name in existing if name.endswith(".crt") and not name.startswith(f"{NODE}-")}
        others -= {*BUILT_IN_USERS, *service_names}
        needed_keys = set()
        try:
            fill_copy(copy, store, [*options["users"], *open_services])
            issued = self._issue(copy, options, open_services) if options["cluster"] else []
            needed_keys = {check_identity(copy, kind, name).with_suffix(".key") for kind, name in identities}
            for name in open_services if options["cluster"] else ():
                check_identity(copy, USER, name)
            # The list is only advice, so it does not make the password of the issue log necessary.
            unlisted = [] if ISSUE_LOG_FILE in store.locked else [n for n in others if read_issue_times(copy, n)]
            is_changed = self._save(store, copy, options)
        except (IdentityError, OSError) as error:
            raise AnsibleActionFail(describe_problem(error, store, copy)) from None
        finally:
            for key in set(copy.glob("*.key")) - needed_keys:
                key.unlink()
        return {
            "changed": is_changed,
            "path": str(copy),
            "encrypted": sorted([*store.encryptions, *store.locked]),
            "replaced": [f"{name}.crt" for name in issued if f"{name}.crt" in existing],
            "issued": issued,
            "services": services,
            "locked_services": locked_services,
            "unlisted": sorted(unlisted),
        }

    def _issue(self, copy: Path, options: dict[str, Any], services: list[str]) -> list[str]:
        nodes = {int(node["id"]): node["names"] for node in options["nodes"]}
        return issue_certificates(
            copy,
            options["cluster"],
            nodes,
            [*options["users"], *services],
            force=options["renew"],
            may_create_ca=options["may_create_ca"],
        )

    def _save(self, store: SecretStore, copy: Path, options: dict[str, Any]) -> bool:
        """Save the new secrets, except in check mode, and return whether anything changes."""
        files = {
            store.directory / path.name: data
            for path in copy.iterdir()
            if (data := path.read_bytes()) != store.contents.get(path.name)
        }
        passwords = {}
        if options["password_file"] and not os.path.exists(options["password_file"]):
            passwords[Path(options["password_file"])] = f"{secrets.token_hex(PASSWORD_BYTES)}\n".encode()
        store.save(files, passwords, is_dry_run=self._task.check_mode)
        # A playbook that only reads the secrets must leave the directory as it is.
        may_write = (options["cluster"] or passwords) and os.access(store.directory, os.W_OK)
        markers = store.mark_encryption(is_dry_run=self._task.check_mode) if may_write else []
        return bool(files or passwords or markers)
