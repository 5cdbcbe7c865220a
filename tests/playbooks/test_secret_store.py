"""Encryption outlasts the files that had it, and destroy.yml deletes only the secrets that the playbooks created."""

import shutil
import subprocess
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from paxos_twisted.security import ca
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.credential_files import read_cutoffs, read_revoked_nodes
from tests.playbooks.test_inventory_checks import load_module
from tests.playbooks.test_playbooks import ANSIBLE

vault = pytest.importorskip("ansible.parsing.vault")

from ansible_collections.paxos.twisted.plugins.plugin_utils.secret_store import SecretStore  # noqa: E402 - it needs Ansible
from ansible_collections.paxos.twisted.plugins.plugin_utils.services import parse_services  # noqa: E402

pytestmark = pytest.mark.ansible

TEAM = vault.VaultLib([("team", vault.VaultSecret(b"the password"))])
WRONG = vault.VaultLib([("team", vault.VaultSecret(b"a typing error"))])
NONE = vault.VaultLib([])
NEW_SECRETS = "ca.key", "node-1.key", "shop.key", "grafana-admin-password"


@pytest.fixture
def certs(tmp_path):
    ca.issue_certificates(tmp_path / "secrets", "lab", {1: []})
    return tmp_path / "secrets"


def encrypt(directory, pattern="*.key", library=TEAM):
    for path in directory.glob(pattern):
        path.write_bytes(library.encrypt(path.read_bytes(), library.secrets[0][1], library.secrets[0][0]))


def write_secrets(directory, library, names=NEW_SECRETS):
    SecretStore(directory, library).save({directory / name: b"secret" for name in names}, {}, is_dry_run=False)
    return [(directory / name).read_bytes() for name in names]


def load_action(name):
    return load_module(ANSIBLE / f"plugins/action/{name}.py")


@pytest.mark.parametrize("evidence", ["marker", "marker without a password", "Git", "Git after the deletion"])
def test_secrets_are_encrypted_again_after_all_were_deleted(certs, evidence):
    git = "git", "-C", certs.parent, "-c", "user.name=Ann", "-c", "user.email=ann@example.com"
    encrypt(certs)
    if evidence.startswith("marker"):
        SecretStore(certs, TEAM if evidence == "marker" else NONE).mark_encryption(is_dry_run=False)
        for path in certs.glob("[!.]*"):
            path.unlink()
    else:
        for command in ["init"], ["add", "."], ["commit", "-m", "Add the secrets"]:
            subprocess.run([*git, *command], check=True, capture_output=True)
        shutil.rmtree(certs)
        if evidence != "Git":
            subprocess.run([*git, "commit", "-am", "Delete the secrets"], check=True, capture_output=True)
    for library in [NONE] if evidence == "marker without a password" else [NONE, WRONG]:
        with pytest.raises(IdentityError, match="pass the right password"):
            write_secrets(certs, library)
        assert not list(certs.glob("[!.]*"))
    for data in write_secrets(certs, TEAM):
        assert data.startswith(b"$ANSIBLE_VAULT;1.2;AES256;team\n")
        assert TEAM.decrypt(data) == b"secret"


def test_deleting_the_markers_ends_the_encryption(certs):
    encrypt(certs)
    SecretStore(certs, TEAM).mark_encryption(is_dry_run=False)
    for path in certs.glob("*.key"):
        path.write_bytes(TEAM.decrypt(path.read_bytes()))
    with pytest.raises(IdentityError, match=f"delete {certs}/.encrypted"):
        write_secrets(certs, NONE)
    shutil.rmtree(certs / ".encrypted")
    assert set(write_secrets(certs, TEAM)) == {b"secret"}


def test_password_that_alone_was_encrypted_stays_so(certs):
    (certs / "grafana-admin-password").write_text("old")
    encrypt(certs, "*-password")
    SecretStore(certs, TEAM).mark_encryption(is_dry_run=False)
    (certs / "grafana-admin-password").unlink()
    assert [vault.is_encrypted(data) for data in write_secrets(certs, TEAM)] == [False, False, False, True]


def test_markers_are_the_same_for_all_operators_and_follow_a_new_password(certs):
    encrypt(certs)
    other = shutil.copytree(certs, certs.with_name("other"))
    for directory in certs, other:
        assert SecretStore(directory, TEAM).mark_encryption(is_dry_run=False)
        assert not SecretStore(directory, TEAM).mark_encryption(is_dry_run=False)
    assert (certs / ".encrypted/keys").read_bytes() == (other / ".encrypted/keys").read_bytes()
    for path in certs.glob("*.key"):
        path.write_bytes(TEAM.decrypt(path.read_bytes()))
    encrypt(certs, library=WRONG)
    SecretStore(certs, WRONG).mark_encryption(is_dry_run=False)
    assert WRONG.decrypt((certs / ".encrypted/keys").read_bytes())


def test_only_the_playbooks_secrets_are_deleted(certs):
    ca.issue_certificates(certs, "lab", {2: []}, ["shop", "ann"])
    for name in "shop.token", "ca.key.bak", "node-9.key", "grafana-admin-password", "ca.revoked":
        (certs / name).write_text("node-7\n")
    own = load_action("paxos_retire_secrets").list_own_files(SecretStore(certs, NONE), ["shop"])
    kept = {path.name for path in certs.iterdir()} - set(own)
    assert kept == {"ann.crt", "ann.key", "shop.token", "ca.key.bak", "node-9.key", "grafana-admin-password"}


def test_supplied_ca_is_kept_with_its_revocations(tmp_path):
    key = ec.generate_private_key(ec.SECP256R1())
    name = ca._make_x509_name("Company")
    builder = ca._make_builder(name, name, key.public_key(), "https://example.com", [], 9)
    certificate = builder.add_extension(x509.BasicConstraints(True, 0), True).sign(key, hashes.SHA256())
    (tmp_path / "ca.crt").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    ca._write_key(tmp_path / "ca.key", key)
    (tmp_path / "ca.revoked").write_text("node-7\n")
    ca.issue_certificates(tmp_path, "lab", {1: []})
    own = load_action("paxos_retire_secrets").list_own_files(SecretStore(tmp_path, NONE), [])
    assert sorted(own) == ["node-1.crt", "node-1.key", "operator.crt", "operator.key"]


def test_revocations_are_only_ever_added(certs):
    def add(**options):
        store = SecretStore(certs, NONE)
        options = {"cutoffs": [], "revoked_nodes": [], "members": [1]} | options
        files, added = load_action("paxos_revocations").find_additions(store, options)
        store.save(files, {}, is_dry_run=False)
        return added

    (certs / "ca.revoked").write_text("node-7")
    found = ["ann revoked 5\nnode-1 deleted 3\n", "ann deleted 9\nnode-4 deleted 6\n"]
    assert add(cutoffs=found, revoked_nodes=["node-8\n"]) == {"ann", "node-1", "node-4", "node-8"}
    assert add(cutoffs=found[:1]) == set()
    assert read_revoked_nodes(certs) == {"4", "7", "8"}
    assert read_cutoffs(Path(certs, "ca.cutoffs"))["ann"] == (9, (), True)


@pytest.mark.parametrize(
    ("entries", "message"),
    [
        *(([name], "is reserved") for name in ("operator", "prometheus", "ca", "node-1")),
        *(([name], "no valid name") for name in ("Shop", "../shop", "", "a b")),
        ([False], "put it in quotes"),
        (["shop", {"name": "shop"}], "listed twice"),
        ([{"shop": ["all"]}], "must be a name"),
        ([{"name": "shop", "permission": ["all"]}], "must be a name"),
        ([{"name": "shop", "permissions": "all"}], "must be a list"),
    ],
)
def test_invalid_service_is_refused(entries, message):
    with pytest.raises(ValueError, match=message):
        parse_services(entries)
