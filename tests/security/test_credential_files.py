"""Credential files give the same result however an editor has saved them, or an error that names the cause."""

import codecs
import os
from pathlib import Path

import pytest

from paxos_twisted.security.ca import check_key_pairs, issue_certificates, list_certificates
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.credential_files import read_issue_times
from paxos_twisted.security.identity import load_client_identity
from paxos_twisted.security.tls_contexts import load_credentials


@pytest.fixture
def certs(tmp_path, monkeypatch):
    monkeypatch.delenv("PAXOS_IDENTITY", raising=False)
    monkeypatch.delenv("PAXOS_TOKEN", raising=False)
    issue_certificates(tmp_path, "demo", {})
    (tmp_path / "ann.token").touch(0o600)
    (tmp_path / "ann.token").write_text("ann:secret\n")
    (tmp_path / "ca.revoked").write_text("node-4\nnode-5\n")
    (tmp_path / "ca.cutoffs").write_text("ben revoked 5\n")
    return tmp_path


@pytest.mark.parametrize(
    "edit",
    [
        lambda data: codecs.BOM_UTF8 + data.replace(b"\n", b"\r\n"),
        lambda data: b"\n" + data.replace(b"\n", b" \n") + b"\n",
        bytes.rstrip,
    ],
    ids=["Windows", "spaces", "no final newline"],
)
def test_edited_directory_means_the_same(certs, edit):
    (issued_ms,) = read_issue_times(certs, "operator")
    for file in certs.iterdir():
        file.write_bytes(edit(file.read_bytes()))
    for name in "operator.crt", "ann.token":
        credentials = load_credentials(certs / name)
        assert (credentials.revoked, list(credentials.cutoffs)) == ({"4", "5"}, ["ben"])
    assert credentials.token == "ann:secret"
    assert issue_certificates(certs, "demo", {}, ["ben"]) == ["ben"]
    check_key_pairs(certs)
    assert [each.name for each in list_certificates(certs)] == ["ca", "ben", "operator"]
    assert read_issue_times(certs, "operator") == [issued_ms]
    assert len(read_issue_times(certs, "ben")) == 1


@pytest.mark.parametrize("name", ["ca.revoked", "ca.cutoffs"])
def test_broken_link_does_not_hide_revocations(certs, name):
    (certs / name).unlink()
    (certs / name).symlink_to("unmounted")
    with pytest.raises(IdentityError, match=f"{name}: cannot be read"):
        load_credentials(certs / "operator.crt")


def test_damaged_issue_log_is_not_skipped(certs):
    (certs / "ca.dates").write_text("ann 5\nann six\n")
    with pytest.raises(IdentityError, match=r"ca\.dates:2: expected a name"):
        read_issue_times(certs, "ann")


@pytest.mark.parametrize("name", ["ann.token", "ca.crt", "ca.revoked", "ca.cutoffs"])
def test_wrong_file_is_refused(certs, name):
    (certs / name).write_text((certs / name).read_text(), "utf-16")
    with pytest.raises(IdentityError, match=f"{name}.* UTF-8"):
        load_credentials(certs / "ann.token")
    os.truncate(certs / name, 5 * 1024 * 1024)
    with pytest.raises(IdentityError, match=f"{name}: file exceeds the limit"):
        load_credentials(certs / "ann.token")


def test_home_directory_is_expanded(certs, monkeypatch):
    monkeypatch.setenv("HOME", str(certs))
    assert load_client_identity(Path("~")).user == "operator"
    monkeypatch.setenv("PAXOS_IDENTITY", "~/ann.token")
    assert load_client_identity(certs).token == "ann:secret"
