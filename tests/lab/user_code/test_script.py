"""Tests of how the commands read role files and experiments."""

import os
import subprocess
import sys
from pathlib import Path
from threading import Thread

import pytest
from click.testing import CliRunner

from paxos_twisted_lab.commands.main import cli as paxoscluster
from paxos_twisted_lab.simulator.main import cli as paxossim

SOLUTION = (Path(__file__).parents[1] / "roles" / "solution.py").read_text()


@pytest.mark.parametrize(
    ("command", "arguments"), [(paxoscluster, ["experiment", "FILE"]), (paxossim, ["--roles", "FILE", "replay", "1"])]
)
@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"x = 1\ndef f(:\n", "mine.py, line 2: SyntaxError"),
        (b"\xef\xbb\xbfx = 1\r\ny = z\r\n", "mine.py, line 2: NameError: name 'z' is not defined\n    y = z"),
        (b"x = " + b"[" * 5000, "mine.py, line 1: SyntaxError"),
        ("x = 1\n".encode("utf-16"), "mine.py:1: not UTF-8 text"),
        (b"#" * 2**21, "mine.py: file exceeds the limit"),
        (b"import sys\nsys.exit(0)\n", "mine.py, line 2: SystemExit: 0"),
    ],
    ids=["syntax", "exception", "nesting", "utf-16", "huge", "exit"],
)
def test_unusable_script_is_a_usage_error(tmp_path, command, arguments, data, message):
    path = tmp_path / "mine.py"
    path.write_bytes(data)
    result = CliRunner().invoke(command, [str(path) if word == "FILE" else word for word in arguments])
    assert result.exit_code == 2, result.exception
    assert message in result.stderr


@pytest.mark.integration
@pytest.mark.parametrize(
    ("source", "status", "message"),
    [(SOLUTION, 0, "all invariants held"), ("def f(:\n", 2, "line 1: SyntaxError")],
    ids=["correct", "syntax"],
)
def test_roles_are_read_from_a_named_pipe(tmp_path, source, status, message):
    pipe = tmp_path / "roles.py"
    os.mkfifo(pipe)
    Thread(target=pipe.write_text, args=[source], daemon=True).start()
    command = [sys.executable, "-m", "paxos_twisted_lab.simulator.main", "--roles", pipe, "replay", "1"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == status, result.stderr
    assert message in result.stdout + result.stderr


def test_cluster_refuses_roles_that_its_nodes_could_not_read_again(tmp_path):
    os.mkfifo(tmp_path / "roles.py")
    result = CliRunner().invoke(paxoscluster, ["up", "--dir", f"{tmp_path}/c", "--roles", f"{tmp_path}/roles.py"])
    assert result.exit_code == 2
    assert "requires a regular file" in result.stderr
