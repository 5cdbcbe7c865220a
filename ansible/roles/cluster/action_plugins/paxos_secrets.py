"""An Ansible action that opens the cluster's certificate directory on the controller, and creates missing secrets.

Teams keep that directory in Git and encrypt its files with Ansible Vault. A file may also be damaged, for example by a
merge. If it replaced a working key, the nodes would keep running and could never start again.

The playbooks therefore install nothing from the directory itself. This action decrypts it into a private copy, issues
certificates there, and loads every identity with the node's own code. Only then does it save the new files, encrypted
like the others. The copy keeps only the requested identities, and is deleted when the playbook ends in any way.

Options:

    directory      The certificate directory.
    cluster        The cluster's name. With this option, missing and expiring certificates are issued.
    nodes          A list of the nodes, each with its `id` and the host `names` for its certificate.
    users          The users who need a certificate.
    renew          Whether to reissue all certificates.
    may_create_ca  Whether to create the CA if the directory has none. The default is false.
    password_file  A file, anywhere on the controller, in which to generate a password unless it exists.

The result has these keys:

    path       The private copy.
    encrypted  The names of the files that are encrypted in `directory`.
    replaced   The names of the certificates in `directory` that have been replaced, or in check mode would be.
"""

import os
import secrets
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ansible.constants import DEFAULT_LOCAL_TMP
from ansible.errors import AnsibleActionFail, AnsibleError
from ansible.parsing.vault import VaultLib, is_encrypted, parse_vaulttext_envelope
from ansible.plugins.action import ActionBase

# The code must come from this checkout, even if the controller's environment has another version.
sys.path.insert(0, str(Path(__file__).resolve().parents[4]))

from paxos_twisted.common.principal import NODE, USER
from paxos_twisted.security.ca import MissingAuthorityError, issue_certificates, write_atomically
from paxos_twisted.security.identity import REVOCATION_FILE, IdentityError, load_credentials

OPTIONS = {
    "directory": {"type": "path", "required": True},
    "cluster": {"type": "str"},
    "nodes": {"type": "list", "elements": "dict", "default": []},
    "users": {"type": "list", "elements": "str", "default": []},
    "renew": {"type": "bool", "default": False},
    "may_create_ca": {"type": "bool", "default": False},
    "password_file": {"type": "path"},
}

FILE_PATTERNS = ("ca.*", "*.crt", "*.key")
PASSWORD_BYTES = 16


@dataclass(frozen=True)
class Encryption:
    """How a file was encrypted."""

    secret: Any
    vault_id: str


class SecretStore:
    """A certificate directory in which any file may be encrypted."""

    def __init__(self, directory: Path, vault: VaultLib) -> None:
        self.directory = directory
        self.contents: dict[str, bytes] = {}
        self.encryptions: dict[str, Encryption] = {}
        self.locked: list[str] = []
        """The files for which there is no password. A team may keep that of the CA key from some operators."""
        self._vault = vault
        for path in sorted({path for pattern in FILE_PATTERNS for path in directory.glob(pattern)}):
            self.contents[path.name] = self._read(path)

    def _read(self, path: Path) -> bytes:
        data = path.read_bytes()
        if not is_encrypted(data):
            return data
        try:
            plaintext, _, secret = self._vault.decrypt_and_get_vault_id(data)
        except AnsibleError:
            self.locked.append(path.name)  # That is an error only if something needs the file.
            return data
        self.encryptions[path.name] = Encryption(secret, vault_id=parse_vaulttext_envelope(data)[3])
        return bytes(plaintext)

    def write(self, path: Path, data: bytes, *, is_secret: bool) -> None:
        """Write a file. It is encrypted if its predecessor was, and a secret also if the other keys are."""
        encryption = self.encryptions.get(path.name)
        if is_secret and not encryption:
            encryption = self._find_encryption_of_keys()
        if encryption:
            data = self._vault.encrypt(data, encryption.secret, encryption.vault_id)
            self.encryptions[path.name] = encryption
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path.resolve(), data, 0o600 if is_secret else 0o644)

    def _find_encryption_of_keys(self) -> Encryption | None:
        # The CA key may have a password that few operators know. If the nodes' keys inherited it at a renewal, the
        # others could no longer deploy. It therefore serves as the model only if there is no other key.
        names = [name for name in self.contents if name.endswith(".key") and name != "ca.key"] or ["ca.key"]
        return next((self.encryptions[name] for name in names if name in self.encryptions), None)

    def save_changes(self, copy: Path) -> None:
        """Write the files that differ in `copy`.

        Raises:
            IdentityError: One of them could not be decrypted, and thus cannot be encrypted as before.
        """
        names = self.list_changes(copy)
        if locked := sorted(set(names).intersection(self.locked)):
            raise IdentityError(f"{self.directory / locked[0]} must be rewritten")
        # The certificates come last. After an interruption, the next run then issues a missing one again.
        for name in sorted(names, key=lambda name: name.endswith(".crt")):
            self.write(self.directory / name, (copy / name).read_bytes(), is_secret=name.endswith(".key"))

    def list_changes(self, copy: Path) -> list[str]:
        """Return the names of the files that differ in `copy`."""
        return [path.name for path in copy.iterdir() if path.read_bytes() != self.contents.get(path.name)]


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
        raise IdentityError(f"{directory / REVOCATION_FILE} revokes node {name}, which is still in the inventory")
    return file


def describe_problem(error: Exception, store: SecretStore, copy: Path) -> str:
    """Explain an error in the private copy in terms of the operator's own files."""
    problem = str(error).replace(str(copy), str(store.directory))
    if any(f"{store.directory / name} " in problem for name in store.locked):
        problem = (
            f"{store.directory}/ has files that Ansible Vault cannot decrypt ({', '.join(store.locked)}); "
            "pass the right password with --ask-vault-pass or --vault-password-file"
        )
    elif isinstance(error, MissingAuthorityError):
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


class ActionModule(ActionBase):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for action plugins."""

    _requires_connection = False

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        """Make the private copy, and create the secrets that are missing."""
        super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        directory = Path(options["directory"])
        copy = make_private_directory()
        # No public attribute holds the vault passwords. pyproject.toml pins the minor version of Ansible.
        store = SecretStore(directory, self._loader._vault)
        identities = [(NODE, str(node["id"])) for node in options["nodes"]]
        identities += [(USER, user) for user in options["users"]]
        needed_keys = set()
        try:
            for name, data in store.contents.items():
                write_atomically(copy / name, data, 0o600)
            issued = self._issue(copy, options) if options["cluster"] else []
            needed_keys = {check_identity(copy, kind, name).with_suffix(".key") for kind, name in identities}
            is_changed = self._save(store, copy, options["password_file"])
        except (IdentityError, OSError) as error:
            raise AnsibleActionFail(describe_problem(error, store, copy)) from None
        finally:
            for key in set(copy.glob("*.key")) - needed_keys:
                key.unlink()
        return {
            "changed": is_changed,
            "path": str(copy),
            "encrypted": sorted([*store.encryptions, *store.locked]),
            "replaced": [f"{name}.crt" for name in issued if f"{name}.crt" in store.contents],
        }

    def _issue(self, copy: Path, options: dict[str, Any]) -> list[str]:
        nodes = {int(node["id"]): node["names"] for node in options["nodes"]}
        return issue_certificates(
            copy,
            options["cluster"],
            nodes,
            options["users"],
            force=options["renew"],
            may_create_ca=options["may_create_ca"],
        )

    def _save(self, store: SecretStore, copy: Path, password_file: str | None) -> bool:
        """Save the new secrets, except in check mode, and return whether there are any."""
        needs_password = password_file is not None and not os.path.exists(password_file)
        if not self._task.check_mode:
            store.save_changes(copy)
            if password_file and needs_password:
                store.write(Path(password_file), f"{secrets.token_hex(PASSWORD_BYTES)}\n".encode(), is_secret=True)
        return needs_password or bool(store.list_changes(copy))
