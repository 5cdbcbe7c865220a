"""Nodes, tools, clients and discovery read cluster.yml alike, however it was saved."""

import json
import os
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from paxos_twisted.cli import main
from paxos_twisted.common.text_input import FileError
from paxos_twisted.config.config import ConfigError, load
from paxos_twisted.config.discovery import discover_config, find_config, peek_application
from paxos_twisted.server.options import Options
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cluster_file import read_cluster_file

CLEAN = """\
cluster: shop
application: kv
security: plaintext
http_anonymous_read: true
nodes:
  - {id: 1, address: "127.0.0.1:7101", data_dir: data/1}
"""

VARIANTS = {
    "a byte order mark": "\ufeff" + CLEAN,
    "CRLF": CLEAN.replace("\n", "\r\n"),
    "CR": CLEAN.replace("\n", "\r"),
    "True": CLEAN.replace("true", "True"),
    "TRUE": CLEAN.replace("true", "TRUE"),
    "trailing tabs": CLEAN.replace("\n", " \t\n"),
    "blank lines with tabs": CLEAN.replace("\n", "\n\t\n"),
    "tabs after colons": CLEAN.replace(": ", ":\t"),
    "tabs before comments": CLEAN.replace("\n", "\t# note\n\t# another\n"),
    "JSON with tabs": json.dumps(yaml.safe_load(CLEAN), indent="\t"),
    "a value on the next line": CLEAN.replace("application: kv", "application:\n  kv"),
}


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text.encode())
    return path


@contextmanager
def piped(text):
    reader, writer = os.pipe()
    os.write(writer, text.encode())
    os.close(writer)
    try:
        yield f"/dev/fd/{reader}"
    finally:
        os.close(reader)


def read_everywhere(path):
    config = load(path)
    return config.shared, config.nodes, config.http_anonymous_read, read_cluster_file(path), peek_application(path)


@pytest.mark.parametrize("text", VARIANTS.values(), ids=VARIANTS)
def test_ordinary_variant_means_the_same(tmp_path, text):
    path = tmp_path / "cluster.yml"
    assert read_everywhere(write(path, text)) == read_everywhere(write(path, CLEAN))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (CLEAN.replace("  - ", "\t- "), ":6: a tab is used for indentation"),
        (CLEAN.replace(": shop", ":\N{NO-BREAK SPACE}shop"), "line 1 has a no-break space"),
        ('{"name": "another program"}', "not a cluster configuration"),
        (CLEAN + "#" * 300_000, "exceeds the limit"),
        ("cluster: " + "[" * 100_000, "nested more than 16 levels"),
    ],
    ids=["indented with a tab", "copied from a web page", "another program's file", "too large", "too deep"],
)
def test_node_and_client_name_the_same_cause(tmp_path, text, message):
    path = write(tmp_path / "cluster.yml", text)
    with pytest.raises(ConfigError, match=message) as node_error:
        load(path)
    with pytest.raises(FileError) as client_error:
        read_cluster_file(path)
    assert str(node_error.value) == str(client_error.value)


def test_check_as_another_path_has_the_same_limit():
    result = CliRunner().invoke(main.cli, ["config", "check", "/dev/zero", "--as", "cluster.yml"])
    assert result.exit_code == 2
    assert "exceeds the limit" in result.output


def test_node_reads_a_pipe_once_and_keeps_its_data_in_the_working_directory(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with piped(CLEAN) as path, pytest.raises(SystemExit) as raised:
        Options().parseOptions(["--config", path, "--port", "7101", "--check"])
    assert raised.value.code == 0
    assert str(tmp_path / "data/1") in capsys.readouterr().out


def test_client_reads_a_pipe_once():
    options = ClientSettings()
    with piped(CLEAN) as path:
        options.update({"config": Path(path)})
        assert options.resolve_target("kv").cluster == "shop"
        assert options.identity is None


def test_tilde_is_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    write(tmp_path / "home/etc/cluster.yml", CLEAN.replace("data/1", "~/data"))
    path = find_config(environ={"PAXOS_CONFIG": "~/etc/cluster.yml"})
    assert load(path).nodes[0].data_dir == tmp_path / "home/data"


def test_data_in_a_directory_named_tilde_is_not_abandoned(tmp_path):
    (tmp_path / "~/data").mkdir(parents=True)
    with pytest.raises(ConfigError, match=r'to keep using that, write "\./~/data"'):
        load(write(tmp_path / "cluster.yml", CLEAN.replace("data/1", "~/data")))
    config = load(write(tmp_path / "cluster.yml", CLEAN.replace("data/1", "./~/data")))
    assert config.nodes[0].data_dir == tmp_path / "~/data"


def test_typo_does_not_select_another_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PAXOS_CLUSTER_DIR", raising=False)
    write(tmp_path / "cluster.yml", CLEAN.replace("application: kv", "application kv"))
    write(tmp_path / "clusters/local/cluster.yml", CLEAN)
    assert discover_config("kv") == Path("cluster.yml")
