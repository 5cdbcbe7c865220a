"""Configuration of the etcd port."""

import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted.config.config import ConfigError, make_config, parse
from paxos_twisted.config.effective import render_effective

TEXT = make_config(0, ports=[(1, 2, 3)], application="etcd", extra_config='tls_extra_names: [lb.example, "::1"]')


def test_address_and_names_round_trip() -> None:
    config = parse(render_effective(parse(TEXT)))
    assert (str(config.nodes[0].etcd), config.tls_extra_names) == ("127.0.0.1:3", ("lb.example", "::1"))


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("application: etcd", "application: kv", "requires application etcd"),
        ("127.0.0.1:3", "127.0.0.1:2", "already used"),
        ("127.0.0.1:3", "0.0.0.0:3", "wildcard"),
        ("lb.example", "a/b", "neither a host name nor"),
        ("lb.example", "7", "expected a string"),
    ],
)
def test_invalid_value_is_rejected(old: str, new: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        parse(TEXT.replace(old, new))


@pytest.mark.integration
def test_only_the_etcd_port_needs_the_extra(tmp_path: Path) -> None:
    (tmp_path / "cluster.yml").write_text(TEXT)
    source = (
        "import sys; sys.modules.update(ngh2=None, google=None); import paxos_twisted.server.service; "
        "from paxos_twisted.server.options import main; main()"
    )
    command = [sys.executable, "-c", source, "--config", str(tmp_path / "cluster.yml"), "--node-id", "1"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 2
    assert "needs the etcd extra" in result.stderr
