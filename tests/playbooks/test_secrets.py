"""The playbooks decrypt and check the certificate directory, and never leave a decrypted key behind."""

import json
import shutil
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.tls_contexts import load_credentials
from tests.playbooks.test_playbooks import find_program, run

pytestmark = pytest.mark.ansible


@dataclass
class Controller:
    """A controller with the certificates of a cluster of two nodes."""

    directory: Path

    @property
    def certs(self) -> Path:
        return self.directory / "certs"

    @property
    def vault_option(self) -> str:
        return f"--vault-id=team@{self.directory}/password"

    def read_files(self) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in self.certs.iterdir() if path.is_file()}

    def run_vault(self, command: str, pattern: str) -> None:
        run(find_program("ansible-vault"), command, self.vault_option, *map(str, self.certs.glob(pattern)), code=0)

    def play(self, *options: str, code: int = 0, **arguments: Any) -> str:
        """Run the action, keep its private copy as `installed`, and return the output."""
        nodes = [{"id": node, "names": []} for node in (1, 2)]
        arguments = {"directory": str(self.certs), "cluster": "lab", "nodes": nodes, "users": ["operator"]} | arguments
        tasks = [
            {"paxos.twisted.paxos_secrets": arguments, "register": "secrets"},
            {"command": f"cp -rT {{{{ secrets.path }}}} {self.directory}/installed"},
            {"shell": f"kill -KILL $(cat {self.directory}/pid)", "when": code == -signal.SIGKILL},
        ]
        playbook = self.directory / "play.yml"
        playbook.write_text(json.dumps([{"hosts": "localhost", "tasks": tasks}]))
        record_pid = "sh", "-c", f'echo $$ > {self.directory}/pid; exec "$@" >{self.directory}/output 2>&1', "sh"
        run(*record_pid, find_program("ansible-playbook"), "-vvv", str(playbook), *options, code=code)
        return " ".join((self.directory / "output").read_text().split())


@pytest.fixture
def controller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Controller:
    monkeypatch.setenv("ANSIBLE_LOCAL_TEMP", str(tmp_path / "temporary"))
    (tmp_path / "password").write_text("a vault password\n")
    issue_certificates(tmp_path / "certs", "lab", {1: [], 2: []})
    return Controller(tmp_path)


@pytest.mark.parametrize("pattern", ["*.key", "*"])
def test_renewal_keeps_the_secrets_encrypted(controller: Controller, pattern: str) -> None:
    old_key = (controller.certs / "node-1.key").read_bytes()
    controller.run_vault("encrypt", pattern)
    password_file = controller.certs / "new-password"
    users = ["operator", "prometheus"]
    output = controller.play(controller.vault_option, renew=True, users=users, password_file=str(password_file))

    assert "PRIVATE KEY" not in output
    assert list((controller.directory / "temporary").iterdir()) == []
    for path in [*controller.certs.glob("*.key"), password_file]:
        assert path.read_text().startswith("$ANSIBLE_VAULT;1.2;AES256;team\n")
    assert (controller.certs / "node-1.crt").read_text().startswith("$ANSIBLE_VAULT") == (pattern == "*")
    with pytest.raises(IdentityError, match="is encrypted with Ansible Vault"):
        load_credentials(controller.certs / "operator.crt")

    controller.run_vault("decrypt", "*.key")
    installed = controller.directory / "installed"
    load_credentials(installed / "node-1.crt")
    assert (installed / "node-1.key").read_bytes() == (controller.certs / "node-1.key").read_bytes() != old_key


@pytest.mark.parametrize(("options", "renew"), [((), False), (("--check",), True)], ids=["valid", "check mode"])
def test_files_are_not_rewritten(controller: Controller, options: tuple[str, ...], renew: bool) -> None:
    """Encrypting a file again would give another ciphertext, and thus a change to commit."""
    controller.run_vault("encrypt", "*")
    for path in controller.certs.iterdir():
        path.chmod(0o644)  # Git does not keep modes.
    before = controller.read_files()
    controller.play(controller.vault_option, *options, renew=renew)
    assert controller.read_files() == before


def test_killed_playbook_leaves_no_decrypted_key(controller: Controller) -> None:
    controller.run_vault("encrypt", "*.key")
    controller.play(controller.vault_option, code=-signal.SIGKILL)
    keys = {path.name for path in (controller.directory / "installed").glob("*.key")}
    assert keys == {"node-1.key", "node-2.key", "operator.key"}
    deadline = time.monotonic() + 60
    while list((controller.directory / "temporary").glob("*/secrets-*")):
        assert time.monotonic() < deadline
        time.sleep(0.1)


@pytest.mark.parametrize("name", ["ca.key", "ca.dates"])
def test_password_of_the_ca_is_needed_only_to_issue(controller: Controller, name: str) -> None:
    controller.run_vault("encrypt", name)
    before = controller.read_files()
    controller.play()
    assert "pass the right password" in controller.play(renew=True, code=2)
    assert controller.read_files() == before


def test_renewal_does_not_make_the_password_of_the_ca_necessary(controller: Controller) -> None:
    controller.run_vault("encrypt", "ca.key")
    users = ["operator", "prometheus"]
    controller.play(controller.vault_option, renew=True, users=users)
    controller.play(users=users)


def test_keys_are_encrypted_like_that_of_the_ca_if_there_is_no_other(controller: Controller) -> None:
    controller.run_vault("encrypt", "ca.key")
    for name in "node-1", "node-2", "operator":
        (controller.certs / f"{name}.key").unlink()
    controller.play(controller.vault_option)
    assert (controller.certs / "node-1.key").read_text().startswith("$ANSIBLE_VAULT")


def swap_identities(controller: Controller) -> None:
    for suffix in "crt", "key":
        shutil.copy(controller.certs / f"node-2.{suffix}", controller.certs / f"node-1.{suffix}")


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda controller: controller.run_vault("encrypt", "node-2.key"), "pass the right password"),
        (lambda controller: (controller.certs / "node-2.key").write_text(""), "node-2.key is corrupt"),
        (lambda controller: (controller.certs / "operator.crt").write_text("<<<<<<<"), "is not a PEM certificate"),
        (
            lambda controller: shutil.copy(controller.certs / "node-1.key", controller.certs / "operator.key"),
            "operator.key does not match",
        ),
        (lambda controller: (controller.certs / "ca.revoked").write_text("<<<<<<<"), "ca.revoked:1: each line"),
        (lambda controller: (controller.certs / "ca.revoked").write_text("node-2\n"), "revokes node 2"),
        (lambda controller: (controller.certs / "ca.cutoffs").write_text("<<<<<<<"), "ca.cutoffs:1: expected"),
        (
            lambda controller: (controller.certs / "ca.cutoffs").write_text(f"operator revoked {1 << 45}\n"),
            "dated ahead of this machine's clock",
        ),
        (swap_identities, "node-1.crt identifies node 2"),
    ],
    ids=["no password", "empty key", "conflict", "wrong key", "bad list", "revoked", "bad cutoffs", "future", "swap"],
)
def test_unusable_file_is_refused(controller: Controller, damage: Callable[[Controller], object], message: str) -> None:
    damage(controller)
    before = controller.read_files()
    output = controller.play(users=["operator", "prometheus"], code=2)
    assert message in output
    assert f"secrets are unusable: {controller.certs}/" in output
    assert controller.read_files() == before


def test_services_are_issued_and_renewed_until_they_leave_the_list(controller: Controller) -> None:
    issue_certificates(controller.certs, "lab", {}, ["former"])
    (controller.certs / "company.crt").write_text("not ours")
    controller.run_vault("encrypt", "*.key")
    before = controller.read_files()
    output = controller.play(controller.vault_option, renew=True, services=[{"name": "shop", "permissions": ["all"]}])
    after = controller.read_files()
    assert after["shop.key"].startswith(b"$ANSIBLE_VAULT")
    assert not (controller.directory / "installed/shop.key").exists()
    assert [name for name in ("former.crt", "former.key", "company.crt") if after[name] != before[name]] == []
    assert "unlisted: - former" in output
    controller.play(controller.vault_option, renew=True, services=["shop"])
    assert controller.read_files()["shop.crt"] != after["shop.crt"]


def test_password_of_a_service_neither_spreads_nor_blocks_the_others(controller: Controller) -> None:
    controller.run_vault("encrypt", "*.key")
    controller.play(controller.vault_option, services=["api"])
    (controller.directory / "api-password").write_text("the service's own\n")
    own = f"api@{controller.directory}/api-password"
    key = controller.certs / "api.key"
    run(find_program("ansible-vault"), "rekey", controller.vault_option, f"--new-vault-id={own}", str(key), code=0)
    nodes = [{"id": node, "names": []} for node in (1, 2, 3)]
    controller.play(controller.vault_option, f"--vault-id={own}", nodes=nodes, services=["api"])
    assert (controller.certs / "node-3.key").read_text().startswith("$ANSIBLE_VAULT;1.2;AES256;team\n")
    before = controller.read_files()
    assert "locked_services: - api" in controller.play(controller.vault_option, renew=True, services=["api"])
    after = controller.read_files()
    assert (after["api.crt"], after["node-1.crt"] != before["node-1.crt"]) == (before["api.crt"], True)


def test_revoked_certificate_is_replaced(controller: Controller) -> None:
    issued_ms = load_credentials(controller.certs / "operator.crt").principal.issued_ms
    (controller.certs / "ca.cutoffs").write_text(f"operator revoked {issued_ms}\n")
    assert "replaced: - operator.crt " in controller.play()
    assert load_credentials(controller.certs / "operator.crt").principal.issued_ms > issued_ms


def test_new_password_is_refused_while_the_keys_are_locked(controller: Controller) -> None:
    controller.run_vault("encrypt", "*.key")
    password_file = controller.certs / "grafana-admin-password"
    output = controller.play(cluster=None, nodes=[], users=[], password_file=str(password_file), code=2)
    assert "pass the right password" in output
    assert not password_file.exists()
