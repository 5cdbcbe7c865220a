"""Tests that the mistakes of a new user are answered with what to type instead."""

import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted.common.extras import describe_installation


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("paxoscluster start", "paxoscluster up"),
        ("paxoscluster stop", "paxoscluster down"),
        ("paxoscluster up --nodes 4", "-f 2"),
        ("paxoscluster up --app kv", "'--application'"),
        ("paxoscluster up -engine epaxos", "'--engine'"),
        ("paxoscluster partition 3", "paxosctl fault"),
        ("paxoscluster chat -loss 5%", "0.05"),
        ("chatclient -loss 5%", "0.05"),
        ("paxosctl kill leader", "paxoscluster kill"),
        ("paxosctl config generate --app=kv", "'--application'"),
        ("kvclient set a b", "'put'"),
        ("bankclient --bench 500", "--bench -n 500"),
        ("bankclient -bench", "'--bench'"),
        ("paxosnode 1", "--node-id 1"),
        ("paxosnode cluster.yml", "--config cluster.yml"),
        ("paxossim roles.py", "--roles roles.py"),
        ("paxosclient add visits", "counter.py"),
    ],
)
@pytest.mark.stage("checks")
def test_error_names_the_right_spelling(typed: str, advice: str) -> None:
    program, *arguments = typed.split()
    command = [Path(sys.executable).with_name(program), *arguments]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 2
    assert advice in result.stderr


@pytest.mark.parametrize(("marker", "advice"), [("uv-receipt.toml", "uv tool install"), ("pipx_metadata.json", "pipx")])
def test_missing_extra_is_installed_with_the_same_tool(
    marker: str, advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / marker).touch()
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    assert f"run: {advice}" in describe_installation("etcd")
