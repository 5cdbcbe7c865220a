"""Tests of `-` as the output file of `paxossim`."""

import pytest
from click.testing import CliRunner

from paxos_twisted_lab.simulator.main import cli


@pytest.mark.stage("checks")
@pytest.mark.parametrize(("command", "start"), [("skeleton", '"""'), ("record", "<!doctype html>")])
def test_dash_is_standard_output(tmp_path, monkeypatch, command, start):
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(cli, [command, "-"])
    assert result.stdout.startswith(start)
    assert "Wrote standard output" not in result.stdout
    assert result.stderr.startswith("Wrote standard output")
    assert not list(tmp_path.iterdir())
