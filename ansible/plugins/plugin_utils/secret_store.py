"""The cluster's certificate directory on the controller, whose files may be encrypted with Ansible Vault.

Teams keep that directory in Git, so a secret that was encrypted must never come back as plaintext. Its predecessor
usually shows how to encrypt it, but that may have been deleted. Two more things therefore remember the encryption: a
marker in `MARKER_DIR` for each kind of secret, which nothing here deletes, and Git's history of the directory.
"""

import hashlib
import subprocess
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from ansible.errors import AnsibleError
from ansible.parsing.vault import VaultLib, is_encrypted, parse_vaulttext_envelope

from paxos_twisted.security.ca import write_atomically
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.credential_files import ISSUE_LOG_FILE, REVOCATION_FILE
from paxos_twisted.security.cutoffs import CUTOFF_FILE

AUTHORITY_FILES: Final = ("ca.crt", "ca.key", ISSUE_LOG_FILE, REVOCATION_FILE, CUTOFF_FILE)
SECRET_PATTERNS: Final = ("*.key", "*-password")

MARKER_DIR: Final = ".encrypted"
MARKER_TEXT: Final = b"The playbooks encrypt new secrets like this file.\n"

PASSWORD_HINT: Final = "pass the right password with --ask-vault-pass or --vault-password-file"


class Kind(StrEnum):
    """Secrets that share their encryption. A kind without a precedent follows the first one that has any.

    The CA key may have a password that few operators know. If the nodes' keys inherited it at a renewal, the others
    could no longer deploy. It therefore comes after them.
    """

    KEYS = "keys"
    CA = "ca"
    PASSWORDS = "passwords"

    @classmethod
    def of(cls, name: str) -> Kind | None:
        """Return the kind of a file in the directory, or None if it is no secret."""
        if name.endswith(".key"):
            return cls.CA if name == "ca.key" else cls.KEYS
        return cls.PASSWORDS if name.endswith("-password") else None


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
        """The files for which there is no password. That is an error only if something needs one of them."""
        self._vault = vault
        patterns = *AUTHORITY_FILES, "*.crt", *SECRET_PATTERNS
        for path in sorted({path for pattern in patterns for path in directory.glob(pattern) if path.is_file()}):
            data = self.contents[path.name] = path.read_bytes()
            if not is_encrypted(data):
                continue
            if decrypted := self._decrypt(data):
                self.contents[path.name], self.encryptions[path.name] = decrypted
            else:
                self.locked.append(path.name)

    def _decrypt(self, data: bytes) -> tuple[bytes, Encryption] | None:
        if not is_encrypted(data):  # A marker may be damaged.
            return None
        try:
            plaintext, _, secret = self._vault.decrypt_and_get_vault_id(data)
        except AnsibleError:
            return None
        return bytes(plaintext), Encryption(secret, vault_id=parse_vaulttext_envelope(data)[3])

    def require_unlocked(self, names: Iterable[str]) -> None:
        """Raise `IdentityError` if one of these files cannot be decrypted."""
        if locked := sorted(set(names).intersection(self.locked)):
            raise IdentityError(
                f"{self.directory}/ has files that Ansible Vault cannot decrypt ({', '.join(locked)}); {PASSWORD_HINT}"
            )

    def save(self, files: Mapping[Path, bytes], passwords: Mapping[Path, bytes], *, is_dry_run: bool) -> None:
        """Write files of the directory, and passwords anywhere, each encrypted as its precedent was.

        Raises:
            IdentityError: A password for that is missing. Nothing has been written.
        """
        self.require_unlocked(path.name for path in files)
        kinds = {path: Kind.of(path.name) for path in files} | dict.fromkeys(passwords, Kind.PASSWORDS)
        precedents = {kind: self._find_encryption(kind) for kind in set(kinds.values()) if kind}
        if is_dry_run:
            return
        # The certificates come last. After an interruption, the next run then issues a missing one again.
        for path, data in sorted({**files, **passwords}.items(), key=lambda file: file[0].suffix == ".crt"):
            kind = kinds[path]
            encryption = self.encryptions.get(path.name) or (precedents[kind] if kind else None)
            if path.parent == self.directory:
                self.contents[path.name] = data
                self.encryptions |= {path.name: encryption} if encryption else {}
            stored = self._vault.encrypt(data, encryption.secret, encryption.vault_id) if encryption else data
            path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(path.resolve(), stored, 0o600 if kind else 0o644)

    def _list(self, kind: Kind) -> list[str]:
        return [name for name in self.contents if Kind.of(name) is kind]

    def _find_own_encryption(self, kind: Kind) -> Encryption | None:
        # A service's key may have a password that the other operators lack, so the keys that all of them need go first.
        names = sorted(self._list(kind), key=lambda name: not name.startswith(("node-", "operator.")))
        return next((self.encryptions[name] for name in names if name in self.encryptions), None)

    def _find_encryption(self, wanted: Kind) -> Encryption | None:
        """Return how to encrypt a new secret, or None if it follows plaintext or has no precedent."""
        for kind in dict.fromkeys((wanted, *Kind)):
            if encryption := self._find_own_encryption(kind):
                return encryption
            self.require_unlocked(self._list(kind))
            marker = self.directory / MARKER_DIR / kind
            if marker.exists():
                return self._require_decryptable(
                    marker.read_bytes(),
                    f"{marker} shows that the secrets were encrypted with Ansible Vault; {PASSWORD_HINT}. To store "
                    f"new secrets unencrypted, delete {marker.parent}",
                )
            if self._list(kind):
                return None
            if is_encrypted(committed := self._read_last_committed(kind)):
                return self._require_decryptable(
                    committed,
                    f"Git shows that the secrets in {self.directory} were encrypted with Ansible Vault; "
                    f"{PASSWORD_HINT}. If it is lost, choose another cluster_cert_dir",
                )
        return None

    def _require_decryptable(self, data: bytes, problem: str) -> Encryption:
        if len(data.splitlines()) == 1 and is_encrypted(data) and self._vault.secrets:
            # This marker was written without the password, so only the vault ID can select one.
            vault_id = parse_vaulttext_envelope(data)[3]
            return Encryption(dict(self._vault.secrets).get(vault_id, self._vault.secrets[0][1]), vault_id)
        if not (decrypted := self._decrypt(data)):
            raise IdentityError(problem)
        return decrypted[1]

    def _read_last_committed(self, kind: Kind) -> bytes:
        """Return the last secret of a kind that was committed in the directory, which may be gone, or empty bytes."""
        directory = self.directory.resolve()
        existing = next(path for path in (directory, *directory.parents) if path.is_dir())
        prefix = directory.relative_to(existing)

        def run_git(*arguments: str) -> bytes:
            return subprocess.run(["git", "-C", existing, *arguments], capture_output=True, check=True).stdout

        with suppress(OSError, subprocess.CalledProcessError):  # There is no Git, or no repository.
            options = "--format=", "--raw", "--no-abbrev", "--no-renames", "--no-show-signature", "--diff-filter=AM"
            paths = [f":(glob){prefix / pattern}" for pattern in SECRET_PATTERNS]
            for line in run_git("log", *options, "--", *paths).decode(errors="replace").splitlines():
                fields, _, path = line.partition("\t")  # The modes, the old and new objects and the status.
                if Kind.of(Path(path.strip('"')).name) is kind:
                    return run_git("cat-file", "blob", fields.split()[3])
        return b""

    def mark_encryption(self, *, is_dry_run: bool) -> list[Path]:
        """Write the markers that are missing, or that have another password than their secrets, and return them."""
        markers = []
        # With a random salt, two operators who write the same marker would get a conflict in Git.
        salt = hashlib.sha256(self.contents["ca.crt"]).digest() if "ca.crt" in self.contents else None
        for kind in Kind:
            marker = self.directory / MARKER_DIR / kind
            if encryption := self._find_own_encryption(kind):
                if marker.exists() and self._decrypt(marker.read_bytes()) == (MARKER_TEXT, encryption):
                    continue
                data = self._vault.encrypt(MARKER_TEXT, encryption.secret, encryption.vault_id, salt=salt)
            elif not marker.exists() and (locked := [name for name in self._list(kind) if name in self.locked]):
                data = self.contents[locked[0]].splitlines(keepends=True)[0]  # Only the header, with the vault ID.
            else:
                continue
            markers.append(marker)
            if not is_dry_run:
                marker.parent.mkdir(exist_ok=True)
                write_atomically(marker, data, 0o644)
        return markers
