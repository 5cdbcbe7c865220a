"""Only a new cluster or an explicit request creates a CA, and no certificate is replaced without a word."""

import shutil
from pathlib import Path

import pytest

from paxos_twisted.security.tls_contexts import load_credentials
from tests.cli.test_config_commands import invoke


@pytest.fixture
def config(tmp_path):
    path = tmp_path / "cluster.yml"
    assert invoke("config", "generate", "--out", path).exit_code == 0
    assert invoke("-c", path, "cert", "issue", "ann").exit_code == 0
    return path


def read_tree(directory: Path):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


def remove(config, patterns):
    certs = config.with_name("certs")
    for pattern in patterns.split():
        for path in certs.glob(pattern):
            path.unlink()
    if patterns == "*":
        certs.rmdir()


@pytest.mark.parametrize("command", ["renew", "issue", "issue ben"])
@pytest.mark.parametrize("missing", ["*", "ca.*", "ca.crt ca.key", "ca.crt", "ca.* node-* operator.*"])
def test_maintenance_does_not_create_a_ca(config, command, missing):
    remove(config, missing)
    before = read_tree(config.parent)
    result = invoke("-c", config, "cert", *command.split())
    assert result.exit_code == 1
    assert "ca.crt does not exist" in result.stderr
    assert read_tree(config.parent) == before, "even an empty certs/ would hide the files next to cluster.yml"


def test_ca_is_created_on_request_but_never_replaced(config):
    remove(config, "*")
    assert "created a new CA" in invoke("-c", config, "cert", "issue", "--new-ca").stderr
    load_credentials(config.with_name("certs") / "node-1.crt")
    before = read_tree(config.parent)
    result = invoke("-c", config, "cert", "issue", "--new-ca")
    assert (result.exit_code, read_tree(config.parent)) == (1, before)


@pytest.mark.parametrize("command", ["-c {}/cluster.yml cert issue --new-ca", "config generate --out {}/other.yml"])
def test_credentials_of_a_missing_ca_are_not_overwritten(config, command):
    remove(config, "ca.*")
    before = read_tree(config.parent)
    result = invoke(*command.format(config.parent).split())
    assert "ann.crt" in result.stderr
    assert (result.exit_code, read_tree(config.parent)) == (1, before)


def test_replaced_certificates_are_named(config):
    output = invoke("-c", config, "cert", "renew", "ben").stderr
    assert output == "issued: ben\nreplaced: node-1, node-2, node-3, ann, operator\n"
    result = invoke("config", "generate", "--hosts", "192.0.2.1", "--out", config.with_name("other.yml"))
    assert "replaced: node-1, node-2, node-3" in result.stderr


def test_interrupted_renewal_is_not_reported_as_up_to_date(config):
    certs = config.with_name("certs")
    shutil.copy(certs / "operator.key", certs / "ann.key")
    result = invoke("-c", config, "cert", "issue")
    assert result.exit_code == 1
    assert "ann.key does not match" in result.stderr
    assert invoke("-c", config, "cert", "renew").exit_code == 0
    assert invoke("-c", config, "cert", "issue").exit_code == 0


def test_files_next_to_the_configuration_are_listed(config):
    for name in "ca.crt", "ann.crt", "ann.key":
        shutil.copy(config.with_name("certs") / name, config.parent)
    remove(config, "*")
    assert "user ann" in invoke("-c", config, "cert", "list").stdout
